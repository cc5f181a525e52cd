//! The log driver `gelf`: each line is a JSON message of the Graylog Extended Log Format 1.1.

use std::io::{self, Read};

use chrono::{DateTime, SecondsFormat};
use flate2::{
    Compression,
    bufread::{GzEncoder, ZlibEncoder},
};
use proto::model::{Gelf, GelfCompression, LogAddress};
use ring::rand::{SystemRandom, generate};
use serde_json::{Value, json};

use super::{connection::Connection, severity};
use crate::{ContainerRecord, LogLine, logging::hostname};

/// The largest datagram in bytes, which needs no fragments on common paths.
const DATAGRAM: usize = 1420;
/// A chunk begins with these bytes, the id of its message, its number and the number of chunks.
const CHUNK_MAGIC: [u8; 2] = [0x1e, 0x0f];
const CHUNK_HEADER: usize = 12;
const MAX_CHUNKS: u8 = 128;

/// Sends the lines of one container to a GELF server.
pub(super) struct Client {
    server: Gelf,
    /// Fields that are the same for all lines.
    fields: Value,
    connection: Connection,
}

impl Client {
    pub fn new(server: Gelf, record: &ContainerRecord) -> Self {
        let created = i64::try_from(record.created_at).ok().and_then(DateTime::from_timestamp_millis);
        // The same field names as Docker's.
        let mut fields = json!({
            "version": "1.1",
            "host": hostname(),
            "_container_id": record.id,
            "_container_name": record.name,
            "_image_id": record.image_id,
            "_image_name": record.image,
            "_command": record.command.join(" "),
            "_tag": record.logging.tag,
            "_created": created.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true),
        });
        for (key, value) in &record.logging.attributes {
            fields[format!("_{}", key.strip_prefix('_').unwrap_or(key))] = value.as_str().into();
        }
        Self { connection: Connection::new(server.address.clone()), server, fields }
    }

    pub async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        // Servers refuse an empty message.
        if line.data.is_empty() {
            return Ok(());
        }
        let mut fields = self.fields.clone();
        fields["short_message"] = String::from_utf8_lossy(&line.data).into();
        fields["timestamp"] = ((line.at / 1_000_000) as f64 / 1000.0).into();
        fields["level"] = severity(line).into();
        let mut message = serde_json::to_vec(&fields)?;
        if !matches!(self.server.address, LogAddress::Udp(..)) {
            message.push(0);
            return self.connection.send(&message, &[]).await;
        }
        let id = generate(&SystemRandom::new()).map_err(|_| io::Error::other("no random numbers"))?.expose();
        let Some(datagrams) = datagrams(compress(&self.server, message)?, id) else {
            tracing::warn!(
                "a log line with its labels and variables is too large for GELF over UDP; not sent"
            );
            return Ok(());
        };
        for datagram in datagrams {
            self.connection.send(&datagram, &[]).await?;
        }
        Ok(())
    }
}

fn compress(server: &Gelf, message: Vec<u8>) -> io::Result<Vec<u8>> {
    let (level, mut packed) = (Compression::new(server.level), Vec::new());
    match server.compression {
        GelfCompression::Gzip => GzEncoder::new(&message[..], level).read_to_end(&mut packed)?,
        GelfCompression::Zlib => ZlibEncoder::new(&message[..], level).read_to_end(&mut packed)?,
        GelfCompression::None => return Ok(message),
    };
    Ok(packed)
}

/// The message itself if it fits into a datagram, else its chunks; none if they would be too many.
fn datagrams(message: Vec<u8>, id: [u8; 8]) -> Option<Vec<Vec<u8>>> {
    if message.len() <= DATAGRAM {
        return Some(vec![message]);
    }
    let chunks = message.chunks(DATAGRAM - CHUNK_HEADER);
    let count = u8::try_from(chunks.len()).ok().filter(|count| *count <= MAX_CHUNKS)?;
    Some(
        (0..count)
            .zip(chunks)
            .map(|(n, chunk)| [&CHUNK_MAGIC[..], &id, &[n, count], chunk].concat())
            .collect(),
    )
}
