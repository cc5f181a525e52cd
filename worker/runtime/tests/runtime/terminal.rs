//! Terminals of containers and of further processes.

use std::time::Duration;

use runtime::{AttachOptions, ExecIo, Output, Runtime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    exec,
    lab::{Lab, skip},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_one() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let mut config = lab.sh("tty; stty size; sleep 1000");
    config.spec.tty = true;
    let id = lab.run(config).await;
    lab.until_logged(&id, "/dev/pts/0").await;

    let mut request = exec(&["sh"]);
    request.tty = Some((30, 100));
    let session = lab.runtime.exec(&id, request).await.unwrap();
    let ExecIo::Terminal(mut terminal) = session.io else { panic!("pipes") };
    terminal.write_all(b"tty; stty size\n").await.unwrap();
    let mut seen = read_until(&mut terminal, "30 100").await;
    terminal.resizer().unwrap().resize(40, 120).unwrap();
    terminal.write_all(b"stty size; exit 9\n").await.unwrap();
    seen += &read_until(&mut terminal, "40 120").await;
    assert!(seen.contains("/dev/pts/"), "{seen}");
    let mut rest = String::new();
    terminal.read_to_string(&mut rest).await.unwrap();
    assert_eq!(session.exit.await.unwrap(), 9);

    let mut request = exec(&["sh"]);
    request.tty = Some((1, 1));
    request.dir = "/does/not/exist".to_owned();
    let error = lab.runtime.exec(&id, request).await.unwrap_err();
    assert!(error.to_string().contains("/does/not/exist"), "{error}");
    lab.runtime.delete(&id, true).await.unwrap();
}

async fn read_until(terminal: &mut (impl AsyncReadExt + Unpin), wanted: &str) -> String {
    let mut seen = String::new();
    let reading = async {
        let mut chunk = [0; 1024];
        while !seen.contains(wanted) {
            let count = terminal.read(&mut chunk).await.unwrap();
            assert!(count > 0, "ended after {seen:?}");
            seen += &String::from_utf8_lossy(&chunk[..count]);
        }
    };
    tokio::time::timeout(Duration::from_secs(10), reading).await.expect(wanted);
    seen
}

/// Each resize is a connection to the shim that is closed at once. The shim may find that out by sending output, before it has
/// read the size.
#[tokio::test(flavor = "multi_thread")]
async fn no_resize_is_lost_while_the_program_prints() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let mut config = lab.sh("yes & while true; do stty size; done");
    config.spec.tty = true;
    let id = lab.run(config).await;
    let attached = lab.runtime.attach(&id, AttachOptions::default()).await;
    let mut attached = attached.await.unwrap().unwrap();
    for cols in 100..300 {
        let wanted = format!("24 {cols}");
        let printed = async {
            let mut seen = Vec::new();
            while !String::from_utf8_lossy(&seen).contains(&wanted) {
                let Some(Output::Stdout(more)) = attached.output.next().await.unwrap() else {
                    panic!("it has ended")
                };
                seen = [&seen[seen.len().saturating_sub(wanted.len())..], &more].concat();
            }
        };
        let printed = tokio::time::timeout(Duration::from_secs(60), printed);
        let (resized, printed) = tokio::join!(lab.runtime.resize(&id, 24, cols), printed);
        resized.unwrap();
        printed.expect(&wanted);
    }
    lab.runtime.delete(&id, true).await.unwrap();
}
