//! Tests of users' requests while there is no leader.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use manager::bootstrap::InitOptions;
use proto::pb;

use crate::support::Host;

#[tokio::test(flavor = "multi_thread")]
async fn changes_asked_for_between_two_leaders_are_carried_out_once() {
    let mut first = Host::init(InitOptions::default()).await;
    let (mut second, third) = (Host::join(&mut first).await, Host::join(&mut first).await);
    let over = Arc::new(AtomicBool::new(false));
    let users: Vec<_> = (0..8)
        .map(|user| {
            let host = if user % 2 == 0 { &second } else { &third };
            let (mut control, over) = (host.control.clone(), over.clone());
            tokio::spawn(async move {
                let mut made = Vec::new();
                while !over.load(Ordering::Relaxed) {
                    let name = format!("config{user}-{}", made.len());
                    let spec = pb::FileSpec { name: name.clone(), data: vec![7], ..Default::default() };
                    let asked = control.create_config(pb::CreateFileRequest { spec: Some(spec) }).await;
                    assert!(asked.is_ok(), "{name}: {asked:?}");
                    made.push(name);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                made
            })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(500)).await;
    first.manager.shutdown().await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    over.store(true, Ordering::Relaxed);
    let mut made = Vec::new();
    for user in users {
        made.extend(user.await.unwrap());
    }
    made.sort();
    let configs = second.control.list_configs(pb::ListFilesRequest::default()).await.unwrap().into_inner();
    let mut there: Vec<String> = configs.configs.into_iter().map(|c| c.spec.unwrap().name).collect();
    there.sort();
    println!("{} configs made", made.len());
    assert_eq!(there, made);
    second.manager.shutdown().await;
    third.manager.shutdown().await;
}
