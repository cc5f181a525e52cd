//! Changes single fields of BuildKit's messages, and leaves those that we do not know as they are. Pure.

use std::net::IpAddr;

use prost::encoding::{
    DecodeContext, WireType, bytes, decode_key, decode_varint, encode_key, encode_varint, skip_field, string,
};
use proto::error::ApiError;

const SOLVE_EXPORTER_TYPE: u32 = 3;
const SOLVE_SESSION: u32 = 5;
const SOLVE_EXPORTERS: u32 = 13;
const EXPORTER_TYPE: u32 = 1;
const LIST_WORKERS_RECORDS: u32 = 1;
const WORKER_LABELS: u32 = 2;
const ENTRY_KEY: u32 = 1;
const ENTRY_VALUE: u32 = 2;

const SNAPSHOTTER_LABEL: &[u8] = b"org.mobyproject.buildkit.worker.snapshotter";
const HOST_GATEWAY_LABEL: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";

/// A request to build.
pub struct Solve {
    pub request: Vec<u8>,
    pub session: String,
    /// The indexes of the exporters that were dockerd's own.
    pub loaded_exporters: Vec<usize>,
}

impl Solve {
    /// Asks for an archive wherever the request asks for an image in dockerd's store.
    pub fn edit(request: &[u8]) -> Result<Self, ApiError> {
        let as_archive = |kind: &[u8]| Ok(if kind == b"moby" { b"docker".to_vec() } else { kind.to_vec() });
        let mut were_changed = Vec::new();
        let listed = replace(request, SOLVE_EXPORTERS, |exporter| {
            let edited = replace(exporter, EXPORTER_TYPE, as_archive)?;
            were_changed.push(edited != exporter);
            Ok(edited)
        })?;
        // Older clients have a single one, and newer ones repeat their first in its field.
        let request = replace(&listed, SOLVE_EXPORTER_TYPE, as_archive)?;
        if were_changed.is_empty() {
            were_changed.push(request != listed);
        }
        let mut session = String::new();
        replace(&request, SOLVE_SESSION, |id| {
            session = String::from_utf8_lossy(id).into_owned();
            Ok(Vec::new())
        })?;
        let loaded_exporters =
            (0..).zip(were_changed).filter_map(|(index, is_ours)| is_ours.then_some(index)).collect();
        Ok(Self { request, session, loaded_exporters })
    }
}

/// Gives the workers the label from which buildx takes `host-gateway`. By their label for the snapshotter it would take our image
/// store for containerd's, which has other ids and pushes by itself.
pub fn as_dockerds_workers(workers: &[u8], host_gateway: Option<IpAddr>) -> Result<Vec<u8>, ApiError> {
    let rename =
        |key: &[u8]| Ok(if key == SNAPSHOTTER_LABEL { b"snapshotter".to_vec() } else { key.to_vec() });
    replace(workers, LIST_WORKERS_RECORDS, |worker| {
        let mut worker = replace(worker, WORKER_LABELS, |label| replace(label, ENTRY_KEY, rename))?;
        if let Some(addr) = host_gateway {
            let mut label = Vec::new();
            string::encode(ENTRY_KEY, &HOST_GATEWAY_LABEL.to_owned(), &mut label);
            string::encode(ENTRY_VALUE, &addr.to_string(), &mut label);
            bytes::encode(WORKER_LABELS, &label, &mut worker);
        }
        Ok(worker)
    })
}

/// Replaces the content of each string or message with this field number.
fn replace(
    mut rest: &[u8],
    field: u32,
    mut edit: impl FnMut(&[u8]) -> Result<Vec<u8>, ApiError>,
) -> Result<Vec<u8>, ApiError> {
    let invalid = |error| ApiError::invalid(format!("a message for BuildKit is not valid: {error}"));
    let mut edited = Vec::with_capacity(rest.len());
    while !rest.is_empty() {
        let start = rest;
        let (number, kind) = decode_key(&mut rest).map_err(invalid)?;
        let value = rest;
        skip_field(kind, number, &mut rest, DecodeContext::default()).map_err(invalid)?;
        if (number, kind) == (field, WireType::LengthDelimited) {
            let mut content = value.get(..value.len() - rest.len()).unwrap_or_default();
            decode_varint(&mut content).map_err(invalid)?;
            let content = edit(content)?;
            encode_key(number, kind, &mut edited);
            encode_varint(content.len() as u64, &mut edited);
            edited.extend(content);
        } else {
            edited.extend(start.get(..start.len() - rest.len()).unwrap_or_default());
        }
    }
    Ok(edited)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn solve_gets_an_archive_in_place_of_dockerds_exporter_and_keeps_the_rest() {
        let solve =
            Solve::edit(b"\x2a\x02id\x58\x01\x6a\x07\x0a\x05local\x6a\x08\x0a\x04moby\x12\x00").unwrap();
        assert_eq!(solve.request, b"\x2a\x02id\x58\x01\x6a\x07\x0a\x05local\x6a\x0a\x0a\x06docker\x12\x00");
        assert_eq!((solve.session.as_str(), solve.loaded_exporters), ("id", vec![1]));
        assert_eq!(Solve::edit(b"\x1a\x04moby").unwrap().loaded_exporters, [0]);
        assert!(Solve::edit(b"\x6a\x07\x0a").is_err());
    }
}
