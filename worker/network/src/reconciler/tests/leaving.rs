//! Requests that are still on their way when a membership ends or is suspended.

use kernel::{FakeKernel, Scope};

use super::*;

#[tokio::test]
async fn sandbox_requested_before_leaving_is_not_made_afterwards() {
    let (dir, kernel) = (tempfile::tempdir().unwrap(), Arc::new(FakeKernel::new()));
    let config = plain_config(dir.path());
    let namespaces = Scope { netns_dir: Some(config.netns_dir.clone()), ..Scope::default() };
    let reconciler = Reconciler::start(config, kernel.clone(), CancellationToken::new());
    let task: WorkloadId = id("web1");
    let sandbox = world("a").local.sandboxes[&task].clone();
    let request = SandboxRequest { workload: sandbox.workload, networks: sandbox.networks, guest: None };

    // The loop shares this thread, so it finds both requests at once.
    let (made, _) = tokio::join!(biased; reconciler.ensure(request), reconciler.stand_alone(Vec::new()));

    assert_eq!(reconciler.status().borrow().failed, []);
    assert!(kernel.observe(&namespaces).unwrap().netns.is_empty());
    assert!(matches!(made, Err(NetworkError::NoSwarm(_))), "{made:?}");
}

#[tokio::test]
async fn request_for_a_local_container_outlives_a_suspension() {
    let dir = tempfile::tempdir().unwrap();
    let reconciler =
        Reconciler::start(plain_config(dir.path()), Arc::new(FakeKernel::new()), CancellationToken::new());
    let container = World::new().container("solo", &[], 2, 0);

    let removed = reconciler.remove(container);
    reconciler.suspend().await;

    removed.await.unwrap();
}
