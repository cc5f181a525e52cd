//! Reads JSON as Go's `encoding/json` does: a field's name may have any case, and null stands for the zero value of any type.
//!
//! Docker, its registries and its plugins read that way, so files and answers that work with them rely on it. Nix's image builders
//! write `user` for `User`, and docker-py sends a service's mode in lower case.

mod error;
mod fold;

use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::error::Error;
use self::fold::Folded;

/// # Errors
/// It is no JSON, or a value has a wrong type.
pub fn from_slice<T: DeserializeOwned>(text: impl AsRef<[u8]>) -> Result<T, Error> {
    from_value(serde_json::from_slice(text.as_ref())?)
}

/// # Errors
/// A value has a wrong type.
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(Folded(value))
}

/// Spells an object's keys like these fields, for code that looks into the JSON itself.
pub fn respell(object: &mut Value, fields: &[&str]) {
    if let Value::Object(entries) = object {
        *entries = fold::renamed(std::mem::take(entries), fields).into_iter().collect();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Config {
        user: String,
        retries: u32,
        env: Vec<String>,
        volumes: BTreeMap<String, Config>,
        parent: Option<Box<Config>>,
    }

    #[test]
    fn fields_have_any_case_and_keys_of_maps_keep_theirs() {
        let read: Config =
            super::from_slice(r#"{"user":"a","VOLUMES":{"/A":{"uSer":"b"},"/a":{}}}"#).unwrap();
        assert_eq!((read.user.as_str(), read.volumes["/A"].user.as_str(), read.volumes.len()), ("a", "b", 2));
    }

    #[test]
    fn error_names_the_way_to_the_value() {
        for (text, start) in [
            (r#"{"volumes":{"/a":{"Env":["a",7]}}}"#, "Volumes./a.Env[1]: invalid type: integer `7`"),
            (r#"{"Parent":["a"]}"#, "Parent: invalid type: sequence"),
            ("true", "invalid type: boolean"),
        ] {
            let error = super::from_slice::<Config>(text).unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[test]
    fn null_is_the_zero_value() {
        let text = r#"{"User":null,"Retries":null,"Env":[null],"Volumes":{"/a":null},"Parent":null}"#;
        let volumes = [("/a".to_owned(), Config::default())].into();
        let wanted = Config { env: vec![String::new()], volumes, ..Config::default() };
        assert_eq!(super::from_slice::<Config>(text).unwrap(), wanted);
    }
}
