//! The log driver `fluentd`: each line is an event in the message mode of Fluentd's forward protocol, in MessagePack.

use std::{collections::BTreeMap, io};

use proto::model::{ContainerId, Fluentd};

use super::{
    connection::Connection,
    split_lines::{Part, SplitLines},
};
use crate::{ContainerRecord, LogLine};

const NANOS: u64 = 1_000_000_000;

/// Sends the lines of one container to Fluentd.
pub(super) struct Client {
    server: Fluentd,
    tag: String,
    /// Fields that are the same for all lines.
    fields: BTreeMap<String, String>,
    split: SplitLines,
    connection: Connection,
}

impl Client {
    pub fn new(server: Fluentd, record: &ContainerRecord) -> Self {
        let mut fields = BTreeMap::from([
            ("container_id".to_owned(), record.id.to_string()),
            ("container_name".to_owned(), format!("/{}", record.name)),
        ]);
        fields.extend(record.logging.attributes.clone());
        let connection = Connection::new(server.address.clone());
        Self { server, tag: record.logging.tag.clone(), fields, split: SplitLines::default(), connection }
    }

    pub async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        let part = self.split.part(line);
        let chunk = if self.server.request_ack { ContainerId::random().to_string() } else { String::new() };
        let event = self.event(line, part.as_ref(), &chunk);
        // The answer is `{"ack": chunk}`.
        self.connection.send(&event, chunk.as_bytes()).await?;
        self.split.note_sent(line, part);
        Ok(())
    }

    /// `[tag, time, record, options]`, with the fields of dockerd's records.
    fn event(&self, line: &LogLine, part: Option<&Part>, chunk: &str) -> Vec<u8> {
        let mut record =
            BTreeMap::from([("source", line.stream.as_str().as_bytes()), ("log", &line.data[..])]);
        record.extend(self.fields.iter().map(|(key, value)| (key.as_str(), value.as_bytes())));
        let ordinal = part.map(|part| part.ordinal.to_string()).unwrap_or_default();
        if let Some(part) = part {
            let fields = [
                ("partial_message", "true"),
                ("partial_id", part.id.as_str()),
                ("partial_ordinal", ordinal.as_str()),
                ("partial_last", if line.partial { "false" } else { "true" }),
            ];
            record.extend(fields.map(|(key, value)| (key, value.as_bytes())));
        }
        let mut event = vec![ARRAY_OF_4];
        string(&mut event, self.tag.as_bytes());
        if self.server.sub_second {
            event.extend(EVENT_TIME);
            event.extend(word(line.at / NANOS));
            event.extend(word(line.at % NANOS));
        } else {
            event.push(UINT_32);
            event.extend(word(line.at / NANOS));
        }
        map(&mut event, &record);
        map(&mut event, &(!chunk.is_empty()).then_some(("chunk", chunk.as_bytes())).into_iter().collect());
        event
    }
}

// MessagePack's markers. Its forms with 32 bits serve for all lengths.
const ARRAY_OF_4: u8 = 0x94;
const UINT_32: u8 = 0xce;
const STR_32: u8 = 0xdb;
const MAP_32: u8 = 0xdf;
/// An extension of eight bytes and type 0: seconds and nanoseconds.
const EVENT_TIME: [u8; 2] = [0xd7, 0];

fn word(number: impl TryInto<u32>) -> [u8; 4] {
    number.try_into().unwrap_or(u32::MAX).to_be_bytes()
}

fn string(to: &mut Vec<u8>, bytes: &[u8]) {
    to.push(STR_32);
    to.extend(word(bytes.len()));
    to.extend(bytes);
}

fn map(to: &mut Vec<u8>, pairs: &BTreeMap<&str, &[u8]>) {
    to.push(MAP_32);
    to.extend(word(pairs.len()));
    for (key, value) in pairs {
        string(to, key.as_bytes());
        string(to, value);
    }
}
