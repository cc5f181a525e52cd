//! Tests of tasks whose secrets are removed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use proto::model::{FileReference, FileSpec, Meta, Millis, Secret, SecretId, TaskState, UpdateConfig};

use super::{
    fixture::{add_service, edit_service, must, report, service},
    world::World,
};
use crate::store::command::Command;

#[test]
fn a_task_that_waits_for_a_removed_secret_is_replaced_and_one_that_has_it_is_not() {
    let mut world = World::new(&["n1"]);
    let spec = FileSpec { name: "key".into(), ..FileSpec::default() };
    let key = Secret { id: SecretId::random(), meta: Meta::default(), spec };
    must(&mut world.state, vec![Command::CreateSecret(Box::new(key.clone()))], world.now);
    let mut web = service(&world.state, "web", 3, &["app"], &[]);
    let (name, target) = ("key".into(), "key".into());
    let reference = FileReference { id: Some(key.id.clone()), name, target, uid: 0, gid: 0, mode: 0o444 };
    web.spec.task.container.secrets = vec![reference];
    web.spec.update =
        Some(UpdateConfig { parallelism: 1, delay: Millis::secs(3600), ..UpdateConfig::default() });
    let id = add_service(&mut world.state, web, world.now);
    world.settle();
    // One task runs, the others are still pulling their image. The update begins with one of those.
    let running = world.live(&id).remove(0);
    report(&mut world.state, &running, TaskState::Running, world.now);
    edit_service(&mut world.state, &id, world.now, |spec| spec.task.container.secrets.clear());
    world.settle();
    let with_key = |world: &World| -> Vec<_> {
        let live = world.live(&id).into_iter();
        live.filter(|task| !task.spec.container.secrets.is_empty()).map(|task| task.id.clone()).collect()
    };
    assert_eq!(with_key(&world).len(), 2);

    must(&mut world.state, vec![Command::RemoveSecret(key.id)], world.now);
    world.settle();
    assert_eq!(with_key(&world), [running.id.clone()]);
    assert_eq!(world.live(&id).len(), 3);
}
