//! The same measurement with virtual IPs translated at the tasks' sockets.

use std::sync::Arc;

use ebpf::sockets::{BpfPaths, Sockets};
use network::reconciler::Translator;

/// Attaches the programs to an empty cgroup; none if the kernel does not support them.
pub fn measured<T>(measure: impl FnOnce(Translator) -> T) -> Option<T> {
    if skip::unless(&[skip::Need::SocketPrograms]) {
        return None;
    }
    let dir = tempfile::tempdir().unwrap();
    let group = skip::group::hierarchy()?.join(format!("rn-bench{}", dir.path().file_name()?.display()));
    let paths = BpfPaths { group, pins: dir.path().join("bpf") };
    let found = measure(Translator::Sockets(Arc::new(Sockets::open(paths.clone()).unwrap())));
    paths.clear().unwrap();
    Some(found)
}
