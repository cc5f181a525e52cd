//! Loads and merges compose files.

use std::path::{Component, Path, PathBuf};

use crate::{
    document::Compose,
    error::{Cause, Error},
    interpolate::Environment,
    merge,
    options::LeftOut,
    project,
    reader::{Reader, Scope},
    resolve,
};

/// The rules by which the files of a stack are read.
///
/// The two give some of the same words different meanings. So a stack that Docker can read always has Docker's meaning, and
/// keeps doing what it did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Those of `docker stack deploy`: versions 3.0 to 3.13.
    Docker,
    /// Those of the Compose specification.
    Compose,
}

/// How files are loaded.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The environment variables.
    pub environment: &'a Environment,
    /// Paths of files in the syntax of `.env`, with the variables that the environment lacks.
    pub env_files: &'a [String],
    /// The active profiles; if there are none, those of `COMPOSE_PROFILES`.
    pub profiles: &'a [String],
    /// The stack's name, if the command gives one.
    pub name: Option<&'a str>,
    /// The base of relative paths: the directory of the first file. Absolute.
    pub folder: &'a Path,
    /// Whether variables are replaced.
    pub interpolates: bool,
    /// Reads the text of a file that a compose file refers to; its error is a whole sentence. May be asked twice for a file.
    pub read: &'a dyn Fn(&Path) -> Result<String, String>,
    /// Whether there is such a file.
    pub exists: &'a dyn Fn(&Path) -> bool,
}

/// The result of loading.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    /// The merged file.
    pub compose: Compose,
    /// How it was read.
    pub dialect: Dialect,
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
    let by = |dialect| {
        let mut reader = Reader::new(settings, dialect);
        let environment = reader.environment(settings.environment, settings.env_files);
        let environment = environment.map_err(|what| Cause::Whole(what).of("--env-file"))?;
        let compose = match dialect {
            Dialect::Docker => as_docker(&mut reader, files, &environment)?,
            Dialect::Compose => project::load(&mut reader, files, environment)?,
        };
        Ok(reader.finish(compose))
    };
    // Compose allows more, so its error is the one that the user has to fix.
    by(Dialect::Docker).or_else(|_: Error| by(Dialect::Compose)).map_err(|Error { file, cause }| {
        let text = files.iter().find(|(name, _)| *name == file).map_or("", |(_, text)| text);
        cause.located_in(text).of(&file)
    })
}

fn as_docker(
    reader: &mut Reader<'_>,
    files: &[(String, String)],
    environment: &Environment,
) -> Result<Compose, Error> {
    let scope = Scope { folder: reader.settings.folder, environment };
    let mut merged = None;
    for (name, text) in files {
        merged = Some(next(reader, text, merged.take(), scope).map_err(|cause| cause.of(name))?);
    }
    let compose = merged.ok_or_else(no_files)?;
    // What Docker's rules leave of nested variables is no image's name, so it could not deploy this.
    if reader.settings.interpolates && compose.services.values().any(|service| service.image.contains('}')) {
        return Err(Cause::at("image", "has nested variables").of("compose file"));
    }
    Ok(compose)
}

pub(crate) fn no_files() -> Error {
    Cause::Whole("no files specified".into()).of("compose file")
}

/// Loads a file and merges it into the earlier ones.
fn next(
    reader: &mut Reader<'_>,
    text: &str,
    before: Option<Compose>,
    scope: Scope<'_>,
) -> Result<Compose, Cause> {
    let mut compose = reader.first_layer(text, scope)?.compose;
    for (name, service) in &mut compose.services {
        resolve::service(reader, name, service, &compose.version, scope)?;
    }
    resolve::objects(reader, &mut compose, scope)?;
    match before {
        None => Ok(compose),
        Some(base) if base.version != compose.version => Err(Cause::at("version", "differs")),
        Some(base) => merge::as_docker(base, compose).map_err(Cause::unmergeable),
    }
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
