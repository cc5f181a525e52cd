//! Compiles the `.proto` files with protox, so that a builder needs no protoc binary.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = ["objects", "control", "dispatcher", "ca", "raft", "store", "local"]
        .map(|n| format!("rn/v1/{n}.proto"));
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let set = protox::compile(&files, ["."])?;
    // The descriptor set lets a test check that every RPC has a row in the role table.
    let out = PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    // A build script may write in place: cargo reruns it if it fails.
    #[allow(clippy::disallowed_methods)]
    std::fs::write(out, prost_encode(&set))?;
    const RPC: &str = "#[cfg(feature = \"rpc\")]";
    // Otherwise every command of a log entry would take as many kilobytes as the largest kind.
    let large = [
        "init_cluster",
        "create_node",
        "create_network",
        "create_service",
        "set_service_spec",
        "create_task",
        "attach",
        "report_node",
        "create_move",
    ];
    let boxed = large.map(|kind| format!(".rn.v1.Command.kind.{kind}"));
    boxed
        .iter()
        .fold(tonic_prost_build::configure(), |builder, field| builder.boxed(field))
        .boxed(".rn.v1.Service.previous_spec")
        .emit_rerun_if_changed(false)
        .btree_map(".")
        .codec_path("crate::codec::Codec")
        .client_mod_attribute(".", RPC)
        .server_mod_attribute(".", RPC)
        .compile_fds(set)?;
    Ok(())
}

fn prost_encode(set: &impl prost::Message) -> Vec<u8> {
    set.encode_to_vec()
}
