//! Parses JSON from clients and from daemons.

use proto::error::ApiError;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Parses the body of a request. As in Docker, null counts as absent, field names may have any case, and unknown fields are
/// ignored.
///
/// # Errors
/// It is not valid JSON, or a value has a wrong type; the error says where.
pub fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Err(ApiError::invalid("invalid JSON: got EOF while reading request body"));
    }
    let mut value: Value =
        serde_json::from_slice(body).map_err(|error| ApiError::invalid(format!("invalid JSON: {error}")))?;
    if !value.is_object() {
        return Err(ApiError::invalid("invalid JSON: an object is expected"));
    }
    drop_nulls(&mut value);
    typed(value)
}

/// The same for a body that [`read`] has left as it was.
pub(crate) fn typed<T: DeserializeOwned>(body: Value) -> Result<T, ApiError> {
    go_json::from_value(body).map_err(misfit)
}

fn misfit(error: go_json::Error) -> ApiError {
    ApiError::invalid(format!("invalid JSON: {error}"))
}

/// An image's configuration, with its keys as Docker spells them.
pub(crate) fn image_document(text: &str) -> Value {
    const CONFIG: [&str; 14] = [
        "User",
        "ExposedPorts",
        "Env",
        "Entrypoint",
        "Cmd",
        "Volumes",
        "WorkingDir",
        "Labels",
        "StopSignal",
        "Healthcheck",
        "OnBuild",
        "Shell",
        "ArgsEscaped",
        "StopTimeout",
    ];
    let mut document: Value = serde_json::from_str(text).unwrap_or_default();
    go_json::respell(
        &mut document,
        &["config", "created", "author", "architecture", "os", "variant", "history", "rootfs"],
    );
    if let Some(config) = document.get_mut("config") {
        go_json::respell(config, &CONFIG);
    }
    document
}

/// Parses the answer of a daemon, an object or a list. Null counts as absent, and unknown fields are ignored: the daemon may
/// be newer, or Docker's.
///
/// # Errors
/// It is not valid JSON, or a value has a wrong type; the error says where.
pub fn answer<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let mut value: Value = serde_json::from_slice(body).map_err(|error| format!("invalid JSON: {error}"))?;
    drop_nulls(&mut value);
    go_json::from_value(value).map_err(|error| error.to_string())
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(values) => values.iter_mut().for_each(drop_nulls),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Whether Go would omit this value (`omitempty`); for `skip_serializing_if`.
pub(crate) fn empty<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The fields of an object.
pub(crate) fn fields_of(object: Value) -> Map<String, Value> {
    match object {
        Value::Object(fields) => fields,
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => Map::new(),
    }
}

/// Whether a value was set by the user. Clients also send the fields that they do not use, with empty values.
pub(crate) fn means_something(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(on) => *on,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => !values.is_empty(),
        Value::Object(fields) => fields.values().any(means_something),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Thing {
        name: String,
        parts: Vec<Thing>,
    }

    #[test]
    fn null_is_as_good_as_absent() {
        let thing: Thing = read(br#"{"Name":null,"Parts":[{"Name":"a","Parts":null}],"More":1}"#).unwrap();
        assert_eq!(thing.parts, [Thing { name: "a".into(), parts: vec![] }]);
    }

    #[test]
    fn the_case_of_a_fields_name_does_not_matter() {
        let thing: Thing = read(br#"{"name":"a","PARTS":[{"nAME":"b"}]}"#).unwrap();
        assert_eq!((thing.name.as_str(), thing.parts[0].name.as_str()), ("a", "b"));
        for both in [r#"{"name":"a","Name":"b"}"#, r#"{"Name":"b","name":"a"}"#] {
            assert_eq!(read::<Thing>(both.as_bytes()).unwrap().name, "b", "{both}");
        }
        let labels: crate::service::spec::ServiceSpec = read(br#"{"labels":{"a":"1","A":"2"}}"#).unwrap();
        assert_eq!(labels.labels.len(), 2, "keys of maps are data");
    }

    #[test]
    fn what_is_wrong_is_named() {
        let error = read::<Thing>(br#"{"Parts":[{"Name":7}]}"#).unwrap_err();
        assert!(error.message.starts_with("invalid JSON: Parts[0].Name: invalid type"), "{error}");
        for bad in ["", " ", "[]", "7", "{", "nul", "{\"Name\":\"a\"} x"] {
            let error = read::<Thing>(bad.as_bytes()).unwrap_err();
            assert!(error.message.starts_with("invalid JSON: "), "{bad}: {error}");
        }
        let deep = "{\"Parts\":[".repeat(500);
        assert!(read::<Thing>(deep.as_bytes()).is_err());
    }
}
