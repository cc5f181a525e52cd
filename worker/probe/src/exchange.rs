//! Requests and answers between probers. A request is repeated until it is answered, but carried out once.

use std::{
    cell::RefCell,
    collections::HashMap,
    net::TcpStream,
    time::{Duration, Instant},
};

use gossip::Gossip;
use proto::model::NodeId;
use tokio::{sync::oneshot, time::timeout};

use super::message::{Message, Request, RequestId, Sent};

const REPEAT: Duration = Duration::from_millis(250);
const ATTEMPTS: u32 = 8;
/// How long an answer, and its connection, is kept for the node that has asked.
const MEMORY: Duration = Duration::from_secs(3);
/// With so many kept, further requests are ignored.
const SERVED: usize = 1024;

/// Why there is no verdict.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Undecided {
    #[error("it does not answer")]
    Silent,
    #[error("it cannot send probes: {0}")]
    Sender(String),
    #[error("cannot receive probes: {0}")]
    Receiver(String),
    #[error("the results change from one probe to the next")]
    Changing,
    #[error("the probes took too long")]
    Slow,
}

struct Served {
    at: Instant,
    answer: Option<Result<Sent, String>>,
    /// Closing it would discard what is still on its way.
    _connection: Option<TcpStream>,
}

pub(crate) struct Exchange {
    pub gossip: Gossip,
    waiting: RefCell<HashMap<(NodeId, RequestId), oneshot::Sender<Result<Sent, String>>>>,
    served: RefCell<HashMap<(NodeId, RequestId), Served>>,
}

impl Exchange {
    pub fn new(gossip: Gossip) -> Self {
        Self { gossip, waiting: RefCell::default(), served: RefCell::default() }
    }

    fn tell(&self, node: &NodeId, message: &Message) {
        if let Ok(message) = serde_json::to_value(message) {
            self.gossip.tell_prober(node.clone(), message);
        }
    }

    pub async fn ask(&self, node: &NodeId, request: Request) -> Result<Sent, Undecided> {
        let (id, (reply, mut answer)) = (rand::random(), oneshot::channel());
        self.waiting.borrow_mut().insert((node.clone(), id), reply);
        let message = Message::Request(id, request);
        for _ in 0..ATTEMPTS {
            self.tell(node, &message);
            if let Ok(answer) = timeout(REPEAT, &mut answer).await {
                return answer.map_err(|_| Undecided::Silent)?.map_err(Undecided::Sender);
            }
        }
        Err(Undecided::Silent)
    }

    /// Takes a message. Returns it if it is a new request.
    pub fn receive(&self, node: &NodeId, message: serde_json::Value) -> Option<(RequestId, Request)> {
        match serde_json::from_value(message).ok()? {
            Message::Answer(id, answer) => {
                _ = self.waiting.borrow_mut().remove(&(node.clone(), id))?.send(answer);
            }
            Message::Request(id, request) => {
                let (mut served, key) = (self.served.borrow_mut(), (node.clone(), id));
                if let Some(earlier) = served.get(&key) {
                    self.tell(node, &Message::Answer(id, earlier.answer.clone()?));
                } else if served.len() < SERVED {
                    served.insert(key, Served { at: Instant::now(), answer: None, _connection: None });
                    return Some((id, request));
                }
            }
        }
        None
    }

    pub fn answer(&self, node: NodeId, id: RequestId, result: Result<(Sent, Option<TcpStream>), String>) {
        let (answer, _connection) = match result {
            Ok((sent, connection)) => (Ok(sent), connection),
            Err(error) => (Err(error), None),
        };
        self.tell(&node, &Message::Answer(id, answer.clone()));
        self.served
            .borrow_mut()
            .insert((node, id), Served { at: Instant::now(), answer: Some(answer), _connection });
    }

    /// Forgets what nobody waits for any more.
    pub fn expire(&self) {
        self.waiting.borrow_mut().retain(|_, reply| !reply.is_closed());
        self.served.borrow_mut().retain(|_, served| served.at.elapsed() < MEMORY);
    }
}
