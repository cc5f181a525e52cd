//! Which shards are to be pulled, and from whom. Pure.
//!
//! A reply has up to 65 kB, and would seldom cross a lossy path whole. So the puller asks for it piece by piece, which also keeps
//! the queue of a thin line short.

use std::{collections::BTreeMap, net::SocketAddr, time::Instant};

use proto::model::NodeId;
use rand::seq::IteratorRandom;

use super::{
    message::{Cursor, Message, Stamp},
    pace::Pace,
    shard::{CELLS, Scope, Shard},
};
use crate::{record::Seq, transport::Origin};

/// Pulls at a time: those of one scope.
const WINDOW: usize = CELLS as usize;
/// Requests for one piece.
const TRIES: u32 = 8;
/// Seven datagrams.
const PIECE_BYTES: usize = 7800;
/// chitchat's largest message.
pub(super) const REPLY_BYTES: usize = 65_507;

/// Stands for whatever a node has of a shard.
pub(super) const ANY_VERSION: Seq = Seq::MAX;

/// When a version is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    AtOnce,
    /// When a push has had the time to bring it.
    AfterPush,
}

/// A node has a version that this one lacks.
pub(super) struct Missing {
    pub(super) shard: Shard,
    pub(super) owner: NodeId,
    pub(super) addr: SocketAddr,
    pub(super) version: Seq,
    pub(super) urgency: Urgency,
}

/// What is kept of a [`Missing`] until it has arrived.
struct Want {
    addr: SocketAddr,
    version: Seq,
    urgency: Urgency,
    since: Instant,
    /// The last pull that began before this was known, whose reply may be too old.
    after: u64,
}

impl Want {
    fn due(&self, pace: Pace) -> Instant {
        match self.urgency {
            Urgency::AtOnce => self.since,
            Urgency::AfterPush => self.since + pace.patience(),
        }
    }

    /// Only its owner's reply ends it, and only if that was asked for late enough.
    fn outlasts(&self, owner: &NodeId, source: &Origin, pull: u64) -> bool {
        *owner != source.node || self.after >= pull
    }
}

struct Pull {
    id: u64,
    tries: u32,
    began: Instant,
    /// None while the next request is due.
    asked_at: Option<Instant>,
    reply: Option<Reply>,
}

impl Pull {
    fn retry_at(&self, pace: Pace) -> Instant {
        self.asked_at.map_or(self.began, |at| at + pace.backoff(pace.pull_timeout(), self.tries - 1))
    }
}

/// What has arrived of a reply.
struct Reply {
    source: NodeId,
    addr: SocketAddr,
    id: u64,
    bytes: Vec<u8>,
}

pub(super) enum Request {
    /// The owner of a wanted version is asked, and every second time any other member, since the owner may be dead.
    Begin {
        id: u64,
        shard: Shard,
        owner: SocketAddr,
        prefers_other: bool,
    },
    More {
        at: Cursor,
        from: SocketAddr,
    },
}

#[derive(Default)]
pub(super) struct Pulls {
    wanted: BTreeMap<Shard, BTreeMap<NodeId, Want>>,
    open: BTreeMap<Shard, Pull>,
    /// All pulls of the shards that are still wanted. A slow owner answers when others have long ended them, and may be the only
    /// one who has the version.
    begun: BTreeMap<u64, Shard>,
    last_id: u64,
    next: Option<Instant>,
}

impl Pulls {
    /// Pulls a shard until the node's state has this version, or the node itself has replied.
    pub(super) fn want(&mut self, missing: Missing, pace: Pace, now: Instant) {
        let Missing { shard, owner, addr, version, urgency } = missing;
        let wants = self.wanted.entry(shard).or_default();
        let mut want = Want { addr, version, urgency, since: now, after: self.last_id };
        if let Some(earlier) = wants.get(&owner) {
            if earlier.urgency <= urgency {
                (want.urgency, want.since) = (earlier.urgency, earlier.since);
            }
            if earlier.version >= version {
                (want.version, want.after) = (earlier.version, earlier.after);
            }
        }
        self.next = self.next.into_iter().chain([want.due(pace)]).min();
        wants.insert(owner, want);
    }

    pub(super) fn is_wanted(&self, scope: &Scope, owner: &NodeId) -> bool {
        self.wanted.get(&Shard::of(scope, owner)).is_some_and(|wants| wants.contains_key(owner))
    }

    pub(super) fn arrived(&mut self, stamp: &Stamp) {
        if let Some(wants) = self.wanted.get_mut(&Shard::of(&stamp.scope, &stamp.owner))
            && wants.get(&stamp.owner).is_some_and(|want| want.version <= stamp.version)
        {
            wants.remove(&stamp.owner);
        }
    }

    pub(super) fn close(&mut self, scope: &Scope) {
        self.wanted.retain(|shard, _| shard.scope != *scope);
        self.open.retain(|shard, _| shard.scope != *scope);
        self.begun.retain(|_, shard| shard.scope != *scope);
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// A live node is asked until it answers.
    pub(super) fn due(
        &mut self,
        is_alive: impl Fn(&NodeId) -> bool,
        pace: Pace,
        now: Instant,
    ) -> Vec<Request> {
        if self.next.is_none_or(|at| at > now) {
            return Vec::new();
        }
        for (shard, pull) in
            self.open.extract_if(.., |_, pull| pull.tries >= TRIES && pull.retry_at(pace) <= now)
        {
            self.wanted
                .entry(shard)
                .or_default()
                .retain(|node, want| want.due(pace) > pull.began || is_alive(node));
        }
        self.wanted.retain(|_, wants| !wants.is_empty());
        self.open.retain(|shard, pull| pull.reply.is_some() || self.wanted.contains_key(shard));
        self.begun.retain(|_, shard| self.wanted.contains_key(shard));
        for (shard, wants) in &self.wanted {
            if self.open.len() < WINDOW
                && !self.open.contains_key(shard)
                && wants.values().any(|want| want.due(pace) <= now)
            {
                self.last_id += 1;
                self.begun.insert(self.last_id, shard.clone());
                self.open.insert(
                    shard.clone(),
                    Pull { id: self.last_id, tries: 0, began: now, asked_at: None, reply: None },
                );
            }
        }
        let mut requests = Vec::new();
        for (shard, pull) in self.open.iter_mut().filter(|(_, pull)| pull.retry_at(pace) <= now) {
            let id = pull.id;
            let wants = self
                .wanted
                .get(shard)
                .into_iter()
                .flat_map(BTreeMap::values)
                .filter(|want| want.due(pace) <= now);
            if let Some(reply) = &pull.reply {
                let at = Cursor { pull: id, reply: reply.id, offset: reply.bytes.len() };
                requests.push(Request::More { at, from: reply.addr });
            } else if let Some(want) = wants.choose(&mut rand::rng()) {
                let prefers_other = pull.tries % 2 == 1;
                requests.push(Request::Begin { id, shard: shard.clone(), owner: want.addr, prefers_other });
            }
            pull.asked_at = Some(now);
            pull.tries += 1;
        }
        self.schedule(pace);
        requests
    }

    pub(super) fn schedule(&mut self, pace: Pace) {
        let waiting = self
            .wanted
            .iter()
            .filter(|(shard, _)| self.open.len() < WINDOW && !self.open.contains_key(shard));
        let due = waiting.flat_map(|(_, wants)| wants.values()).map(|want| want.due(pace));
        self.next = due.chain(self.open.values().map(|pull| pull.retry_at(pace))).min();
    }

    /// Returns the reply if this was its last piece.
    pub(super) fn receive(
        &mut self,
        origin: &Origin,
        piece: Message,
        is_alive: impl Fn(&NodeId) -> bool,
        pace: Pace,
        now: Instant,
    ) -> Option<(Shard, Vec<u8>)> {
        let Message::Piece { at, total, bytes } = piece else { return None };
        let Some((shard, pull)) = self.open.iter_mut().find(|(_, pull)| pull.id == at.pull) else {
            let is_whole = at.offset == 0 && bytes.len() >= total;
            let shard = self.begun.get(&at.pull).filter(|_| is_whole)?.clone();
            self.wanted.get_mut(&shard)?.retain(|node, want| want.outlasts(node, origin, at.pull));
            return Some((shard, bytes));
        };
        if pull.reply.is_none() && at.offset == 0 {
            pull.reply = Some(Reply {
                source: origin.node.clone(),
                addr: origin.addr,
                id: at.reply,
                bytes: Vec::new(),
            });
        }
        let is_next = |reply: &&mut Reply| {
            reply.source == origin.node && reply.id == at.reply && reply.bytes.len() == at.offset
        };
        let reply = pull.reply.as_mut().filter(is_next)?;
        let is_last = bytes.is_empty() || at.offset + bytes.len() >= total.min(REPLY_BYTES);
        reply.bytes.extend(bytes);
        (pull.tries, pull.asked_at) = (0, None);
        self.next = Some(now);
        if !is_last {
            return None;
        }
        let shard = shard.clone();
        let pull = self.open.remove(&shard)?;
        let wants = self.wanted.entry(shard.clone()).or_default();
        if wants.contains_key(&origin.node) {
            wants.retain(|node, want| want.outlasts(node, origin, pull.id));
        } else {
            // Of an owner that does not answer, what another member has is all that there is.
            wants.retain(|node, want| want.due(pace) > pull.began || is_alive(node));
        }
        for want in wants.values_mut() {
            (want.urgency, want.since) = (Urgency::AfterPush, now);
        }
        Some((shard, pull.reply?.bytes))
    }
}

/// This node's replies to others' pulls, for as long as they may ask for more.
#[derive(Default)]
pub(super) struct Replies {
    kept: BTreeMap<u64, (Vec<u8>, Instant)>,
    last_id: u64,
}

impl Replies {
    /// Returns its first piece.
    pub(super) fn add(&mut self, pull: u64, reply: Vec<u8>, end: Instant) -> Message {
        self.last_id += 1;
        let first = piece(&reply, Cursor { pull, reply: self.last_id, offset: 0 });
        if reply.len() > PIECE_BYTES {
            self.kept.insert(self.last_id, (reply, end));
        }
        first
    }

    pub(super) fn more(&mut self, at: Cursor, new_end: Instant) -> Option<Message> {
        let (reply, end) = self.kept.get_mut(&at.reply)?;
        *end = new_end;
        Some(piece(reply, at))
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.kept.retain(|_, (_, end)| *end > now);
    }
}

fn piece(reply: &[u8], at: Cursor) -> Message {
    let rest = reply.get(at.offset..).unwrap_or_default();
    Message::Piece { at, total: reply.len(), bytes: rest[..rest.len().min(PIECE_BYTES)].to_vec() }
}
