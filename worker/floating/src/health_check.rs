//! Asks an address as a client would. Where a hook moves it, nothing else tells whether a silent holder still serves.

use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use proto::model::Port;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::Platform;

/// It leaves room for one lost packet, which TCP repeats after a second. It is also the pause between checks.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Nothing listens there, but a machine that has the address refuses the connection.
const DISCARD_PORT: Port = 9;

/// It goes on until it is dropped.
pub struct HealthCheck {
    pub ports: Vec<Port>,
    answered: watch::Receiver<Option<usize>>,
}

impl HealthCheck {
    pub fn start(platform: Arc<dyn Platform>, addr: IpAddr, ports: Vec<Port>) -> Self {
        let (report, answered) = watch::channel(None);
        let asked = ports.clone();
        tokio::spawn(async move {
            while report.send(Some(count_answers(&*platform, addr, &asked).await)).is_ok() {
                sleep(CONNECT_TIMEOUT).await;
            }
        });
        Self { ports, answered }
    }

    /// How many ports have answered the last check.
    pub fn answered(&self) -> Option<usize> {
        *self.answered.borrow()
    }
}

async fn count_answers(platform: &dyn Platform, addr: IpAddr, ports: &[Port]) -> usize {
    let connect = |port: &Port| timeout(CONNECT_TIMEOUT, platform.connect(SocketAddr::new(addr, *port)));
    if ports.is_empty() {
        let result = connect(&DISCARD_PORT).await;
        return matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused).into();
    }
    let results = JoinSet::from_iter(ports.iter().map(connect)).join_all().await;
    results.iter().filter(|result| matches!(result, Ok(Ok(())))).count()
}
