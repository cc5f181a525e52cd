//! Loads and merges compose files.

use std::path::{Component, Path, PathBuf};

use proto::parse::words::{self, Hash};
use serde_json::{Map, Value};

use crate::{
    budget::{Budget, Size},
    document::{Compose, External, FileObject, Service},
    env_file,
    error::{Cause, Error},
    interpolate::{self, Environment},
    merge,
    options::{self, LeftOut},
    port, schema, yaml,
};

/// How files are loaded.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The environment variables.
    pub environment: &'a Environment,
    /// The base of relative paths: the directory of the first file. Absolute.
    pub folder: &'a Path,
    /// Whether variables are replaced.
    pub interpolates: bool,
    /// Reads the text of a file that a compose file refers to; its error is a whole sentence.
    pub read: &'a dyn Fn(&Path) -> Result<String, String>,
}

/// The result of loading.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    /// The merged file.
    pub compose: Compose,
    /// Warnings about old forms and options without effect.
    pub warnings: Vec<String>,
    /// Options that stacks ignore.
    pub left_out: LeftOut,
}

/// Loads and merges files, each given with its name.
///
/// # Errors
/// Names the file and the problem.
pub fn load(files: &[(String, String)], settings: &Settings<'_>) -> Result<Loaded, Error> {
    let mut merged: Option<Compose> = None;
    let (mut warnings, mut left_out) = (Vec::new(), LeftOut::default());
    let mut budget = Budget::default();
    for (name, text) in files {
        let compose = next(text, merged.take(), settings, &mut budget, &mut warnings, &mut left_out);
        merged = Some(compose.map_err(|cause| cause.of(name))?);
    }
    let compose = merged.ok_or_else(|| Cause::Whole("no files specified".into()).of("compose file"))?;
    Ok(Loaded { compose, warnings, left_out })
}

/// Loads a file and merges it into the earlier ones.
fn next(
    text: &str,
    before: Option<Compose>,
    settings: &Settings<'_>,
    budget: &mut Budget,
    warnings: &mut Vec<String>,
    left_out: &mut LeftOut,
) -> Result<Compose, Cause> {
    let file = yaml::read(text, budget)?;
    left_out.add(&file);
    let compose = one(file, settings, budget, warnings)?;
    let Some(base) = before else { return Ok(compose) };
    if base.version != compose.version {
        let (first, second) = (&base.version, &compose.version);
        let what = format!("version mismatched between two composefiles : {first} and {second}");
        return Err(Cause::Whole(what));
    }
    merge::over(base, compose).map_err(|e| Cause::Whole(format!("cannot be merged: {e}")))
}

fn one(
    mut file: Map<String, Value>,
    settings: &Settings<'_>,
    budget: &mut Budget,
    warnings: &mut Vec<String>,
) -> Result<Compose, Cause> {
    options::refuse_forbidden(&file)?;
    if settings.interpolates {
        file = interpolate::file(file, settings.environment, budget)?;
    }
    let (version, minor) = schema::version(&file)?;
    schema::check(&file, minor)?;
    pay_for_long_forms(&file, budget)?;
    warn_of_addresses(&file, warnings);
    let mut compose: Compose = serde_path_to_error::deserialize(Value::Object(file)).map_err(|error| {
        let path = error.path().to_string();
        Cause::At { path, what: error.into_inner().to_string() }
    })?;
    compose.version = version;
    for (name, service) in &mut compose.services {
        resolve_service(name, service, settings, budget)?;
    }
    for (name, network) in &mut compose.networks {
        let since = (minor, 5);
        resolve_external("network", name, &mut network.name, &mut network.external, since, warnings)?;
    }
    for (name, volume) in &mut compose.volumes {
        let conflicts = [
            ("driver", !volume.driver.is_empty()),
            ("driver_opts", !volume.driver_opts.is_empty()),
            ("labels", !volume.labels.is_empty()),
        ];
        if let Some((option, _)) = conflicts.iter().find(|(_, is_set)| volume.external.external && *is_set) {
            return Err(Cause::Whole(format!(
                "conflicting parameters \"external\" and {option:?} specified for volume {name:?}"
            )));
        }
        resolve_external("volume", name, &mut volume.name, &mut volume.external, (minor, 4), warnings)?;
    }
    for (kind, objects) in [("secret", &mut compose.secrets), ("config", &mut compose.configs)] {
        for (name, object) in objects {
            resolve_file(kind, name, object, minor, settings, warnings)?;
        }
    }
    Ok(compose)
}

/// Pays for what short forms become: a service gets all fields, a range all its ports, a command its words.
fn pay_for_long_forms(file: &Map<String, Value>, budget: &mut Budget) -> Result<(), Cause> {
    const SERVICE: usize = 50;
    const PORT: usize = 5;
    for (name, service) in file.get("services").and_then(Value::as_object).into_iter().flatten() {
        let mut spend = |key: &str, values: usize| {
            budget
                .spend(Size::values(values))
                .map_err(|what| Cause::at(format!("services.{name}{key}"), what))
        };
        spend("", SERVICE)?;
        for text in
            service.get("ports").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
        {
            spend(".ports", port::short(text).map_or(0, |(ports, _)| ports.len() * PORT))?;
        }
        for key in ["command", "entrypoint"] {
            let line = service.get(key).and_then(Value::as_str).unwrap_or_default();
            spend(&format!(".{key}"), words::split(line, Hash::Comment).map_or(0, |words| words.len()))?;
        }
    }
    Ok(())
}

/// Warns about published ports with an address: services publish on all addresses.
fn warn_of_addresses(file: &Map<String, Value>, warnings: &mut Vec<String>) {
    let services = file.get("services").and_then(Value::as_object);
    let ports = services.into_iter().flatten().filter_map(|(_, service)| service.get("ports")?.as_array());
    for text in ports.flatten().filter_map(Value::as_str) {
        if port::short(text).is_ok_and(|(_, has_address)| has_address) {
            warnings.push(format!("ignoring IP-address ({text}) service will listen on all addresses"));
        }
    }
}

/// Determines the name of an external object.
fn resolve_external(
    kind: &str,
    key: &str,
    name: &mut String,
    external: &mut External,
    (version, since): (u8, u8),
    warnings: &mut Vec<String>,
) -> Result<(), Cause> {
    if !external.external {
        return Ok(());
    }
    if external.name.is_empty() {
        if name.is_empty() {
            key.clone_into(name);
        }
        return Ok(());
    }
    if !name.is_empty() {
        return Err(Cause::Whole(format!(
            "{kind} {key}: {kind}.external.name and {kind}.name conflict; only use {kind}.name"
        )));
    }
    if version >= since {
        warnings.push(format!("{kind} {key}: {kind}.external.name is deprecated in favor of {kind}.name"));
    }
    *name = std::mem::take(&mut external.name);
    Ok(())
}

fn resolve_file(
    kind: &str,
    key: &str,
    object: &mut FileObject,
    version: u8,
    settings: &Settings<'_>,
    warnings: &mut Vec<String>,
) -> Result<(), Cause> {
    if object.external.external {
        return resolve_external(kind, key, &mut object.name, &mut object.external, (version, 5), warnings);
    }
    if !object.driver.is_empty() {
        if !object.file.is_empty() {
            return Err(Cause::Whole(format!(
                "{kind} {key}: {kind}.driver and {kind}.file conflict; only use {kind}.driver"
            )));
        }
        return Ok(());
    }
    if object.file.is_empty() {
        let what = "needs a file, or external: true if it already exists";
        return Err(Cause::at(format!("{kind}s.{key}"), what));
    }
    object.file = absolute(settings.folder, &object.file);
    Ok(())
}

fn resolve_service(
    name: &str,
    service: &mut Service,
    settings: &Settings<'_>,
    budget: &mut Budget,
) -> Result<(), Cause> {
    let mut environment = std::collections::BTreeMap::new();
    for file in &service.env_file {
        let refused = |what| Cause::at(format!("services.{name}.env_file"), what);
        let path = absolute(settings.folder, file);
        let text = (settings.read)(Path::new(&path)).map_err(refused)?;
        budget.spend(Size::of(&text)).map_err(refused)?;
        let variables = env_file::read(&text).map_err(|what| refused(format!("{path}: {what}")))?;
        let has_value = |(name, value): &(String, Option<String>)| {
            value.is_some() || settings.environment.contains_key(name)
        };
        environment.extend(variables.into_iter().filter(has_value));
    }
    environment.append(&mut service.environment);
    for (variable, value) in &mut environment {
        // As in Docker: a variable without a value gets it from the client's environment.
        if let Some(own) =
            settings.environment.get(variable).filter(|_| value.as_deref().unwrap_or_default().is_empty())
        {
            budget
                .spend(Size::of(own))
                .map_err(|what| Cause::at(format!("services.{name}.environment"), what))?;
            *value = Some(own.clone());
        }
    }
    service.environment = environment;
    for (k, volume) in service.volumes.iter_mut().enumerate().filter(|(_, v)| v.kind == "bind") {
        if volume.source.is_empty() {
            let what = "invalid mount config for type \"bind\": field Source must not be empty";
            return Err(Cause::at(format!("services.{name}.volumes.{k}"), what));
        }
        if let (Some(rest), Some(home)) = (volume.source.strip_prefix('~'), settings.environment.get("HOME"))
        {
            volume.source = format!("{home}{rest}");
        }
        let is_of_windows = matches!(volume.source.as_bytes(), [b'\\', b'\\', ..] | [_, b':', ..]);
        if !is_of_windows && !volume.source.starts_with('/') {
            volume.source = absolute(settings.folder, &volume.source);
        }
    }
    Ok(())
}

/// Makes a path absolute, starting at `folder`, and removes `.` and `..` if possible.
pub fn absolute(folder: &Path, path: &str) -> String {
    if path.starts_with('/') {
        return path.to_owned();
    }
    let mut made = PathBuf::new();
    for part in folder.join(path).components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                made.pop();
            }
            part => made.push(part),
        }
    }
    made.to_string_lossy().into_owned()
}
