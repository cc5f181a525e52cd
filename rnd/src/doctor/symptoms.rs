//! Tries published ports, and traces the connections that fail.

use diagnosis::{
    Call, Directory, Mention, PortProbe, SilentPort, Subject, Symptoms, facts::NodeFacts,
    trace::facts::Outcome,
};
use futures::future::join_all;
use proto::model::{Protocol, WorkloadId};

use crate::trace::{ConnectQuery, Tracer};

/// Further silent ports are reported without the place at which their connections end.
const MAX_TRACED_PORTS: usize = 16;

pub async fn follow(tracer: &Tracer<'_>, nodes: &[NodeFacts]) -> Symptoms {
    let calls = diagnosis::suspicious_calls(nodes, tracer.directory);
    let mentions = diagnosis::doubtful_mentions(nodes, tracer.directory);
    let (calls, mentions, ports) = tokio::join!(
        join_all(calls.into_iter().map(|call| trace_call(tracer, nodes, call))),
        join_all(mentions.into_iter().map(|mention| trace_mention(tracer, mention))),
        silent_ports(tracer, nodes)
    );
    Symptoms { calls, ports, mentions }
}

/// What the nodes' counts say by themselves.
pub fn known(directory: &Directory, nodes: &[NodeFacts]) -> Symptoms {
    Symptoms { calls: diagnosis::suspicious_calls(nodes, directory), ..Symptoms::default() }
}

async fn trace_call(tracer: &Tracer<'_>, nodes: &[NodeFacts], call: Call) -> Call {
    let node = nodes.get(call.node).and_then(|facts| facts.id.clone());
    let source = match &call.failing.caller {
        Subject::Service(name) => {
            tracer.directory.task_on(name, node.as_ref()).map(|task| WorkloadId::from(&task.id))
        }
        _ => call.failing.container.as_ref().map(WorkloadId::from),
    };
    let Some(source) = source else { return call };
    let seen = tracer.workload(call.failing.caller.name().into(), source, node, call.failing.target()).await;
    Call { seen: seen.ok(), ..call }
}

async fn trace_mention(tracer: &Tracer<'_>, mention: Mention) -> Mention {
    let Mention { caller, node, target, .. } = &mention;
    let Some(task) = tracer.directory.task_on(caller, node.as_ref()) else { return mention };
    let seen =
        tracer.workload(caller.clone(), WorkloadId::from(&task.id), node.clone(), target.clone()).await;
    Mention { seen: seen.ok(), ..mention }
}

async fn silent_ports(tracer: &Tracer<'_>, nodes: &[NodeFacts]) -> Vec<SilentPort> {
    let probes =
        diagnosis::port_probes(nodes, tracer.directory).into_iter().map(|probe| try_ports(tracer, probe));
    let silent = join_all(probes).await.into_iter().flatten().enumerate();
    let traced = silent.map(|(index, silent)| async move {
        if index >= MAX_TRACED_PORTS {
            return silent;
        }
        let seen = tracer.published(silent.node.clone(), silent.port.port, Protocol::Tcp, None, None).await;
        SilentPort { seen: seen.ok(), ..silent }
    });
    join_all(traced.collect::<Vec<_>>()).await
}

async fn try_ports(tracer: &Tracer<'_>, PortProbe { node, client, ports }: PortProbe) -> Vec<SilentPort> {
    let to = ports.iter().map(|(_, to)| *to).collect();
    let query = ConnectQuery { workload: None, to, protocol: Protocol::Tcp, source_ports: Vec::new() };
    // The client has just answered for its facts. If it does not now, the next run tells.
    let attempts = tracer.ask(client.as_ref(), &query).await.unwrap_or_default();
    let failed = ports.into_iter().zip(attempts).filter(|(_, attempt)| attempt.outcome != Outcome::Answered);
    failed.map(|((port, _), _)| SilentPort { node: node.clone(), port, seen: None }).collect()
}
