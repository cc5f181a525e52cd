//! `service scale`.

use clap::Args;
use docker_api::service::spec::{Mode, Replicated, ReplicatedJob, ServiceSpec};

use super::{Edit, WaitFlags, change, progress, read_back};
use crate::{api::Client, exit::Failure, output};

/// Flags of `service scale`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  rnctl service scale web=10 db=2")]
pub struct ScaleArgs {
    /// Services, each with its new number of tasks: SERVICE=N
    #[arg(value_name = "SERVICE=REPLICAS", required = true, value_parser = target)]
    targets: Vec<(String, u64)>,
    #[command(flatten)]
    pub wait: WaitFlags,
}

fn target(text: &str) -> Result<(String, u64), String> {
    let (name, replicas) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .ok_or_else(|| format!("invalid scale specifier {text:?}: write SERVICE=REPLICAS"))?;
    let replicas = replicas.parse().map_err(|_| format!("invalid number of replicas {replicas:?}"))?;
    Ok((name.to_owned(), replicas))
}

/// Runs `service scale`.
pub async fn run(rn: &Client, args: ScaleArgs) -> Result<(), Failure> {
    let (mut scaled, mut failures) = (Vec::new(), Vec::new());
    for (key, replicas) in &args.targets {
        let changed = change(rn, key, None, |service| match &service.spec.mode {
            Mode { replicated: Some(_), .. } => {
                let replicated = Some(Replicated { replicas: Some(*replicas) });
                let mode = Mode { replicated, ..Mode::default() };
                Ok(Edit::Spec(Box::new(ServiceSpec { mode, ..service.spec.clone() })))
            }
            // Any change of a job starts another run.
            Mode { replicated_job: Some(job), .. } => {
                let job = ReplicatedJob { total_completions: Some(*replicas), ..*job };
                let mode = Mode { replicated_job: Some(job), ..Mode::default() };
                Ok(Edit::Spec(Box::new(ServiceSpec { mode, ..service.spec.clone() })))
            }
            _ => Err(Failure::local(format!(
                "{key}: scale can only be used with replicated or replicated-job mode"
            ))
            .with_help("a global service has one task on each active node that its constraints allow")),
        });
        match changed.await {
            Ok(service) => {
                output::line(&format!("{key} scaled to {replicas}"));
                if !args.wait.detach {
                    scaled.push(read_back(rn, &service.id.clone(), Some(service)).await?);
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    for service in &scaled {
        if scaled.len() > 1 && !args.wait.quiet {
            output::line(&service.after.spec.name);
        }
        progress::wait(rn, service, args.wait.quiet).await?;
    }
    Failure::all(failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets() {
        assert_eq!(target("web=10"), Ok(("web".into(), 10)));
        for bad in ["web", "web=", "=3", "web=-1", "web=x"] {
            assert!(target(bad).is_err(), "{bad}");
        }
    }
}
