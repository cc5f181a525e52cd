//! `swarm ca`.

use std::{path::PathBuf, time::Duration};

use docker_api::{
    node::DockerNode,
    swarm::{self, CaConfig, Swarm},
    system::SystemInfo,
};
use proto::model::{ConditionCode, ConditionKind, Level, Millis};

use super::{Rotate, change, fetch, settings::nanos};
use crate::{
    api::Client,
    exit::Failure,
    output,
    parse::{
        external_ca::{ExternalCa, external_ca},
        units,
    },
};

/// How often the progress of a rotation is checked.
const PERIOD: Duration = Duration::from_millis(250);

/// Flags of `swarm ca`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Replace the root CA, by a new one or that in --ca-cert and --ca-key, and after it the tokens and the nodes' shared keys
    #[arg(long)]
    rotate: bool,
    /// Certificate of the next root CA, PEM
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<PathBuf>,
    /// Key of the next root CA, PEM; without it, an external CA must sign
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    /// Lifetime of new node certificates [default: 2160h]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    cert_expiry: Option<Millis>,
    /// Exit immediately instead of waiting until all nodes have new certificates
    #[arg(short, long)]
    detach: bool,
    /// Do not show the progress
    #[arg(short, long)]
    quiet: bool,
    /// External CA that signs node certificates for this root: protocol=cfssl,url=URL; may be repeated, tried in order
    #[arg(long, value_name = "SPEC", value_parser = external_ca)]
    external_ca: Vec<ExternalCa>,
}

/// Prints the root certificate, or rotates it and prints the new one.
pub async fn run(rn: &Client, args: Args) -> Result<(), Failure> {
    let mut swarm = fetch(rn).await?;
    if !args.rotate {
        let given = [
            ("ca-cert", args.ca_cert.is_some()),
            ("ca-key", args.ca_key.is_some()),
            ("cert-expiry", args.cert_expiry.is_some()),
            ("external-ca", !args.external_ca.is_empty()),
        ];
        if let Some((flag, _)) = given.iter().find(|(_, given)| *given) {
            return Err(Failure::local(format!(
                "`--{flag}` flag requires the `--rotate` flag to update the CA"
            )));
        }
        output::line(swarm.info.tls_info.trust_root.trim_end());
        return Ok(());
    }
    if !args.external_ca.is_empty() && args.ca_cert.is_none() {
        return Err(Failure::local(
            "rotating to an external CA requires the `--ca-cert` flag to specify the external CA's cert",
        )
        .with_help("to add an external CA for the current root CA: rnctl swarm update --external-ca"));
    }
    let ca = &mut swarm.info.spec.ca_config;
    ca.signing_ca_cert = read(args.ca_cert)?;
    ca.signing_ca_key = read(args.ca_key)?;
    let root = ca.signing_ca_cert.clone();
    set_external(ca, &args.external_ca, &root)?;
    ca.force_rotate += 1;
    if let Some(expiry) = args.cert_expiry {
        ca.node_cert_expiry = nanos("--cert-expiry", expiry)?;
    }
    change(rn, &swarm, Rotate::Nothing).await?;
    if args.detach {
        return Ok(());
    }
    let mut said = String::new();
    loop {
        swarm = fetch(rn).await?;
        if !swarm.info.root_rotation_in_progress {
            break;
        }
        let nodes: Vec<DockerNode> = rn.get(&["nodes"]).json().await?;
        let text = progress(&nodes, &swarm);
        if text != said && !args.quiet {
            output::error_line(&text);
        }
        said = text;
        tokio::time::sleep(PERIOD).await;
    }
    output::line(swarm.info.tls_info.trust_root.trim_end());
    if !args.quiet {
        warn_of_what_stays(rn, &swarm).await?;
    }
    Ok(())
}

/// How far a rotation is, and whom it waits for.
fn progress(nodes: &[DockerNode], swarm: &Swarm) -> String {
    let is_renewing_keys = swarm.info.rn.as_ref().is_some_and(|rn| rn.renewing_keys);
    let is_awaited = |node: &&DockerNode| {
        if is_renewing_keys { node.manager_status.is_some() } else { !has_moved(node, swarm) }
    };
    let down = nodes.iter().filter(is_awaited).filter(|node| node.status.state == "down");
    let down: Vec<&str> = down.map(|node| node.description.hostname.as_str()).collect();
    let step = if is_renewing_keys {
        "replacing the keys of gossip, overlays and WireGuard".to_owned()
    } else {
        let moved = nodes.iter().filter(|node| has_moved(node, swarm)).count();
        format!("rotated TLS certificates: {moved}/{} nodes", nodes.len())
    };
    if down.is_empty() {
        return step + &obstacle(nodes);
    }
    format!("{step}; waiting for what is down, until it is started or removed: {}", down.join(", "))
}

/// Names the secrets that the rotation has not replaced.
async fn warn_of_what_stays(rn: &Client, swarm: &Swarm) -> Result<(), Failure> {
    let info: SystemInfo = rn.get(&["info"]).json().await?;
    if info.swarm.rn.and_then(|rn| rn.level).is_some_and(|level| Level(level) < Level::KEY_RENEWAL) {
        output::error_line(&format!(
            "WARNING: below cluster level {}, the keys of gossip, overlays and WireGuard stay. If a disk or a backup \
             was lost, upgrade all nodes, run 'rnctl swarm raise-level', and rotate again.",
            Level::KEY_RENEWAL
        ));
    }
    if swarm.info.spec.encryption_config.auto_lock_managers {
        output::error_line("The unlock key stays. To replace it too: rnctl swarm unlock-key --rotate");
    }
    Ok(())
}

/// Whether a node has a certificate of the current issuer.
fn has_moved(node: &DockerNode, swarm: &Swarm) -> bool {
    node.description.tls_info.cert_issuer_public_key == swarm.info.tls_info.cert_issuer_public_key
}

/// Why some node cannot get a certificate; appended to the progress.
pub(super) fn obstacle(nodes: &[DockerNode]) -> String {
    let mut conditions = nodes.iter().flat_map(|node| &node.rn).flat_map(|rn| &rn.conditions);
    // By the kind, since older daemons send no code.
    let found =
        conditions.find(|c| ConditionKind::from(&*c.kind).code() == ConditionCode::CertificateNotIssued);
    let Some(found) = found else { return String::new() };
    let advice = found.advice().map(|line| format!("\n{line}")).unwrap_or_default();
    format!(": {}{advice}", found.message)
}

/// Sets the external CAs, if any are given. `root` is their root certificate if another flag gives it; then the `cacert` of
/// each is only used to verify its server.
pub(super) fn set_external(ca: &mut CaConfig, typed: &[ExternalCa], root: &str) -> Result<(), Failure> {
    let mut cas = Vec::new();
    for ExternalCa { url, options, ca_cert } in typed.iter().cloned() {
        let own = read(ca_cert)?;
        let ca_cert = match (root.trim(), own.trim()) {
            ("", _) => own.clone(),
            (root, own) if own.is_empty() || own == root => root.to_owned(),
            (root, own) => format!("{root}\n{own}\n"),
        };
        cas.push(swarm::ExternalCa { protocol: "cfssl".into(), url, options, ca_cert });
    }
    if !cas.is_empty() {
        ca.external_cas = cas;
    }
    Ok(())
}

pub(super) fn read(path: Option<PathBuf>) -> Result<String, Failure> {
    let Some(path) = path else { return Ok(String::new()) };
    std::fs::read_to_string(&path).map_err(|e| Failure::local(format!("cannot read {}: {e}", path.display())))
}
