//! The progress of an image push, one value per line.

use serde_json::{Value, json};

/// The state of a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Checking whether the registry has it.
    Preparing,
    /// The registry already has it.
    Exists,
    /// It is being uploaded.
    Pushing {
        /// Bytes sent.
        current: u64,
        /// Total bytes.
        total: u64,
    },
    /// It is uploaded.
    Pushed,
}

/// The first line.
pub fn refers_to(repository: &str) -> Value {
    json!({"status": format!("The push refers to repository [{repository}]")})
}

/// The progress of a layer.
pub fn layer(id: &str, step: Step) -> Value {
    let (words, detail) = match step {
        Step::Preparing => ("Preparing", json!({})),
        Step::Exists => ("Layer already exists", json!({})),
        Step::Pushing { current, total } => ("Pushing", json!({"current": current, "total": total})),
        Step::Pushed => ("Pushed", json!({})),
    };
    json!({"status": words, "progressDetail": detail, "id": id})
}

/// The last lines: one for users, one for programs.
pub fn done(tag: &str, digest: &str, size: u64) -> Vec<Value> {
    vec![
        json!({"status": format!("{tag}: digest: {digest} size: {size}")}),
        json!({"progressDetail": {}, "aux": {"Tag": tag, "Digest": digest, "Size": size}}),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_dockers() {
        assert_eq!(refers_to("reg/x")["status"], "The push refers to repository [reg/x]");
        let line = layer("abc", Step::Pushing { current: 1, total: 2 });
        assert_eq!((&line["id"], &line["progressDetail"]["total"]), (&json!("abc"), &json!(2)));
        let lines = done("1", "sha256:d", 7);
        assert_eq!(lines[0]["status"], "1: digest: sha256:d size: 7");
        assert_eq!(lines[1]["aux"]["Tag"], "1");
    }
}
