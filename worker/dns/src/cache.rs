//! Caches answers of upstream servers for as long as their TTLs allow. Pure.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{DNSClass, RData, RecordType},
};

/// Longest time to keep an answer.
const LONGEST: Duration = Duration::from_secs(3600);
/// Longest time to keep a negative answer (RFC 2308 section 5 allows hours, but names in a cluster change quickly).
const LONGEST_NEGATIVE: Duration = Duration::from_secs(30);

/// The bits of a question that change its answer (RFC 4035 section 3.2, RFC 6840 section 5.7).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Dnssec {
    /// DO: the client wants signatures.
    pub records: bool,
    /// AD: it wants to know whether the server has validated the answer.
    pub authentic_data: bool,
    /// CD: it validates by itself, so the server must not hold anything back.
    pub checking_disabled: bool,
}

impl Dnssec {
    /// The bits of a request.
    pub fn of(request: &Message) -> Self {
        Self {
            records: request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
            authentic_data: request.metadata.authentic_data,
            checking_disabled: request.metadata.checking_disabled,
        }
    }
}

/// Identifies a question.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Key {
    /// Lower case, without a trailing dot.
    pub name: String,
    /// Record type.
    pub kind: RecordType,
    /// Record class.
    pub class: DNSClass,
    /// What it asks of DNSSEC.
    pub dnssec: Dnssec,
    /// The servers that were asked, since containers with their own servers may get other answers.
    pub servers: Vec<std::net::SocketAddr>,
    /// The network namespace from which they were asked, if not the host's. The same address may be another server there.
    pub inside: Option<std::path::PathBuf>,
}

struct Entry {
    message: Message,
    stored: Instant,
    life: Duration,
}

/// A cache of limited size.
pub struct Cache {
    entries: HashMap<Key, Entry>,
    capacity: usize,
}

impl Cache {
    /// A cache for this many answers.
    pub fn new(capacity: usize) -> Self {
        Self { entries: HashMap::new(), capacity }
    }

    /// A valid answer, with its TTLs reduced by its age.
    pub fn get(&self, key: &Key, now: Instant) -> Option<Message> {
        let entry = self.entries.get(key)?;
        let age = now.saturating_duration_since(entry.stored);
        if age >= entry.life {
            return None;
        }
        let mut message = entry.message.clone();
        let seconds = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        for record in
            message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals)
        {
            record.ttl = record.ttl.saturating_sub(seconds);
        }
        Some(message)
    }

    /// Stores an answer if that is allowed.
    pub fn put(&mut self, key: Key, message: &Message, now: Instant) {
        let Some(life) = life(message) else { return };
        if self.entries.len() >= self.capacity {
            self.entries.retain(|_, e| now.saturating_duration_since(e.stored) < e.life);
        }
        if self.entries.len() >= self.capacity {
            // Still full of valid answers: drop the oldest tenth.
            let mut ages: Vec<Instant> = self.entries.values().map(|e| e.stored).collect();
            ages.sort_unstable();
            let limit = ages[ages.len() / 10];
            self.entries.retain(|_, e| e.stored > limit);
        }
        self.entries.insert(key, Entry { message: message.clone(), stored: now, life });
    }
}

fn life(message: &Message) -> Option<Duration> {
    let seconds = |ttl: u32| Duration::from_secs(ttl.into());
    match message.metadata.response_code {
        _ if message.metadata.truncation => None,
        ResponseCode::NoError if !message.answers.is_empty() => {
            message.answers.iter().map(|r| r.ttl).min().map(|ttl| seconds(ttl).min(LONGEST))
        }
        // A negative answer lives as long as the SOA record in the authority section says (RFC 2308 section 5). Without one
        // it is not cached.
        ResponseCode::NoError | ResponseCode::NXDomain => {
            message.authorities.iter().find_map(|r| match &r.data {
                RData::SOA(soa) => Some(seconds(r.ttl.min(soa.minimum)).min(LONGEST_NEGATIVE)),
                _ => None,
            })
        }
        _ => None,
    }
    .filter(|life| !life.is_zero())
}
