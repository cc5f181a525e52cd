//! The progress of an image push, one value per line.

use proto::model::{PushProgress, PushStep};
use serde_json::{Value, json};

/// The end has one line for users and one for programs.
pub fn progress(progress: PushProgress) -> Vec<Value> {
    match progress {
        PushProgress::Started { repository } => {
            vec![json!({"status": format!("The push refers to repository [{repository}]")})]
        }
        PushProgress::Layer { id, step } => vec![layer(&id, step)],
        PushProgress::Done { tag, digest, size } => vec![
            json!({"status": format!("{tag}: digest: {digest} size: {size}")}),
            json!({"progressDetail": {}, "aux": {"Tag": tag, "Digest": digest, "Size": size}}),
        ],
    }
}

fn layer(id: &str, step: PushStep) -> Value {
    let (words, detail) = match step {
        PushStep::Preparing => ("Preparing", json!({})),
        PushStep::Exists => ("Layer already exists", json!({})),
        PushStep::Pushing { current, total } => ("Pushing", json!({"current": current, "total": total})),
        PushStep::Pushed => ("Pushed", json!({})),
    };
    json!({"status": words, "progressDetail": detail, "id": id})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_dockers() {
        let lines = progress(PushProgress::Started { repository: "reg/x".into() });
        assert_eq!(lines[0]["status"], "The push refers to repository [reg/x]");
        let line = layer("abc", PushStep::Pushing { current: 1, total: 2 });
        assert_eq!((&line["id"], &line["progressDetail"]["total"]), (&json!("abc"), &json!(2)));
        let lines = progress(PushProgress::Done { tag: "1".into(), digest: "sha256:d".into(), size: 7 });
        assert_eq!(lines[0]["status"], "1: digest: sha256:d size: 7");
        assert_eq!(lines[1]["aux"]["Tag"], "1");
    }
}
