//! `build --secret`.

use std::{collections::BTreeMap, os::unix::ffi::OsStringExt};

use docker_api::{file::Data, image::auth};

use crate::{exit::Failure, parse::csv};

/// They travel in a header, twice in base64.
const MAX_TOTAL_BYTES: usize = 100 << 10;

pub fn header(specs: &[String]) -> Result<String, Failure> {
    let read = |spec: &String| read(spec).map_err(|why| Failure::local(format!("--secret {spec}: {why}")));
    let secrets: BTreeMap<String, Data> = specs.iter().map(read).collect::<Result<_, _>>()?;
    if secrets.values().map(|data| data.0.len()).sum::<usize>() > MAX_TOTAL_BYTES {
        return Err(Failure::local(format!("the secrets of a build have {MAX_TOTAL_BYTES} bytes at most")));
    }
    Ok(auth::encode(&secrets))
}

/// As in buildx, a bare id names a variable if there is one, and else a file.
fn read(spec: &str) -> Result<(String, Data), String> {
    let options: BTreeMap<String, Option<String>> = csv::pairs(spec)?.into_iter().collect();
    if let Some(key) =
        options.keys().find(|key| !["id", "type", "src", "source", "env"].contains(&key.as_str()))
    {
        return Err(format!("unknown key {key:?}"));
    }
    let get = |key: &str| options.get(key)?.as_deref();
    let id = get("id").ok_or("it needs an id")?;
    let source = get("src").or(get("source"));
    let is_variable =
        get("type") == Some("env") || (source.or(get("type")).is_none() && std::env::var_os(id).is_some());
    let content = match get("env").or(is_variable.then(|| source.unwrap_or(id))) {
        Some(name) => {
            std::env::var_os(name).ok_or_else(|| format!("the variable {name} is not set"))?.into_vec()
        }
        None => std::fs::read(source.unwrap_or(id)).map_err(|error| error.to_string())?,
    };
    Ok((id.to_owned(), Data(content)))
}
