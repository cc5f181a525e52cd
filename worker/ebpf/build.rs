//! Compiles the eBPF programs with clang, which RocksDB's bindings need anyway.

use std::{env, error::Error, fs, path::PathBuf, process::Command};

/// Files that determine the layout of the pinned maps.
const MAPS: [&str; 2] = ["bpf/kernel.h", "bpf/maps.h"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=bpf");
    println!("cargo:rerun-if-env-changed=CLANG");
    compile("translate")?;
    compile("mesh")?;
    compile("connections")?;
    let mut digest = 0xcbf2_9ce4_8422_2325_u64; // FNV-1a
    for file in MAPS {
        for byte in fs::read(file)? {
            digest = (digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    println!("cargo:rustc-env=RN_MAPS={digest:016x}");
    Ok(())
}

fn compile(name: &str) -> Result<(), Box<dyn Error>> {
    let clang = env::var("CLANG").unwrap_or_else(|_| "clang".into());
    let object = PathBuf::from(env::var("OUT_DIR")?).join(format!("{name}.o"));
    let mut command = Command::new(&clang);
    // Debug information describes the maps (BTF); without paths of this machine.
    command.args(["-O2", "-g", "-Wall", "-Werror", "-fdebug-compilation-dir=.", "-target", "bpf"]);
    command.args(["-c", &format!("bpf/{name}.bpf.c"), "-o"]).arg(&object);
    let status = command.status().map_err(|error| {
        format!("{clang}: {error}; install it (Debian: apt install clang), or name one in CLANG")
    })?;
    if !status.success() {
        return Err(format!("{command:?}: {status}; clang must know the target bpf").into());
    }
    Ok(())
}
