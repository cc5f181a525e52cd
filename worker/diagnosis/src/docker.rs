//! What has moved to rn in a takeover, and was started in Docker again.

use proto::model::ConditionCode::StartedInDocker;

use crate::{Directory, NodeRef, Subject, facts::DockerFacts, finding::Findings};

pub(crate) fn check(node: &NodeRef, docker: &DockerFacts, swarm: &Directory, findings: &mut Findings) {
    let has_moved = |name: &&String| swarm.services.iter().any(|service| service.spec.name == **name);
    let services = docker.services.iter().filter(has_moved).cloned().map(Subject::Service);
    let containers = docker.containers.iter().cloned().map(Subject::Container);
    for subject in services.chain(containers) {
        findings
            .about(StartedInDocker, subject, "it has moved to rn, and was started in Docker too".into())
            .on(node);
    }
}
