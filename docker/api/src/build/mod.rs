//! `docker build`: requests and Dockerfiles. The daemon handles the files and runs the steps.
//!
//! This is Docker's classic builder without BuildKit, which `docker-compose`, the SDKs and `DOCKER_BUILDKIT=0 docker build`
//! use.

pub mod dockerfile;
pub mod expand;
pub mod ignore;
pub mod request;

use serde_json::{Value, json};

/// A line of the build's output.
pub fn stream_line(text: &str) -> Value {
    json!({ "stream": text })
}

/// The error that ended a build; `code` is the exit code of its command.
pub fn failed(message: &str, code: Option<i32>) -> Value {
    let mut detail = json!({ "message": message });
    if let Some(code) = code {
        detail["code"] = code.into();
    }
    json!({"errorDetail": detail, "error": message})
}
