//! Files of containers: `/containers/{id}/archive` and `/changes`.

use base64::{Engine, engine::general_purpose::STANDARD};
use proto::model::{Change, ChangeKind, PathStat};
use serde_json::{Value, json};

use crate::time::rfc3339_nanos;

/// The header that describes the file at a path.
pub const STAT_HEADER: &str = "X-Docker-Container-Path-Stat";

/// The value of [`STAT_HEADER`].
pub fn stat_header(stat: &PathStat) -> String {
    let stat = json!({
        "name": stat.name, "size": stat.size, "mode": go_mode(stat.mode),
        "mtime": rfc3339_nanos(stat.modified_nanos), "linkTarget": stat.link_target,
    });
    STANDARD.encode(stat.to_string())
}

/// Converts a `st_mode` to Go's `os.FileMode`.
fn go_mode(mode: u32) -> u32 {
    // The bits of `stat(2)`, and those of Go.
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,
        0o120_000 => 1 << 27,
        0o060_000 => 1 << 26,
        0o020_000 => 1 << 26 | 1 << 21,
        0o010_000 => 1 << 25,
        0o140_000 => 1 << 24,
        _ => 0,
    };
    let bit = |ours: u32, gos: u32| if mode & ours == 0 { 0 } else { gos };
    kind | bit(0o4000, 1 << 23) | bit(0o2000, 1 << 22) | bit(0o1000, 1 << 20) | mode & 0o777
}

/// The answer to `GET /containers/{id}/changes`.
pub fn changes(changes: &[Change]) -> Value {
    let number = |kind| match kind {
        ChangeKind::Modified => 0,
        ChangeKind::Added => 1,
        ChangeKind::Deleted => 2,
    };
    let all: Vec<Value> =
        changes.iter().map(|c| json!({"Path": c.path.to_string_lossy(), "Kind": number(c.kind)})).collect();
    if all.is_empty() { Value::Null } else { all.into() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn modes_are_gos() {
        assert_eq!(go_mode(0o040_755), 0x8000_01ed);
        assert_eq!(go_mode(0o104_755), 1 << 23 | 0o755);
        assert_eq!(go_mode(0o120_777), 1 << 27 | 0o777);
        assert_eq!(go_mode(0o041_777), 1 << 31 | 1 << 20 | 0o777);
        assert_eq!(go_mode(0o020_666), 1 << 26 | 1 << 21 | 0o666);
    }

    #[test]
    fn a_header_is_json_in_base64() {
        let stat = PathStat { name: "passwd".into(), size: 3, mode: 0o100_644, ..PathStat::default() };
        let json: Value = serde_json::from_slice(&STANDARD.decode(stat_header(&stat)).unwrap()).unwrap();
        assert_eq!(
            (&json["name"], &json["mode"], &json["linkTarget"]),
            (&json!("passwd"), &json!(420), &json!(""))
        );
        assert_eq!(changes(&[]), Value::Null);
        let one = changes(&[Change { path: "/a".into(), kind: ChangeKind::Deleted }]);
        assert_eq!(one, json!([{"Path": "/a", "Kind": 2}]));
    }
}
