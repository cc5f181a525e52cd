//! Reads compose files and the files to which they refer.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use compose_file::{
    Loaded, Settings,
    document::Compose,
    emit,
    interpolate::Environment,
    translate::{self, File, Namespace, Plan},
};
use docker_api::file::{Data, Driver, FileSpec};
use proto::model::Config;

use super::{DeployArgs, Files};
use crate::{
    exit::Failure,
    output::{emit as print_text, error_line},
    text_file,
};

/// Limit on the contents of all secrets and configs of a stack, which may all name the same file.
const MAX_CONTENTS: usize = 256 << 20;

/// A stack with all files read, ready to deploy.
pub(super) struct Stack {
    pub namespace: Namespace,
    pub plan: Plan,
    pub secrets: Vec<FileSpec>,
    pub configs: Vec<FileSpec>,
}

/// `stack config`.
pub(super) fn print(files: &Files, interpolates: bool) -> Result<(), Failure> {
    let loaded = load(files, interpolates)?;
    loaded.warnings.iter().for_each(|text| error_line(&format!("Warning: {text}")));
    print_text(&emit::compose(&loaded.compose));
    Ok(())
}

/// Reads everything for `stack deploy`.
pub(super) fn stack(args: &DeployArgs) -> Result<Stack, Failure> {
    let namespace = super::namespace(&args.stack)?;
    let loaded = load(&args.files, true)?;
    loaded.warnings.iter().for_each(|text| error_line(&format!("Warning: {text}")));
    loaded.left_out.warnings().iter().for_each(|text| error_line(text));
    check_images(&loaded.compose)?;
    let plan = translate::plan(&namespace, &loaded.compose).map_err(|e| Failure::local(e.to_string()))?;
    let mut contents = 0;
    let secrets =
        plan.secrets.iter().map(|file| spec("secret", file, &mut contents)).collect::<Result<_, _>>()?;
    let configs =
        plan.configs.iter().map(|file| spec("config", file, &mut contents)).collect::<Result<_, _>>()?;
    Ok(Stack { namespace, plan, secrets, configs })
}

fn load(files: &Files, interpolates: bool) -> Result<Loaded, Failure> {
    let names = &files.compose_file;
    let here = std::env::current_dir()
        .map_err(|e| Failure::local(format!("cannot find the current directory: {e}")))?;
    let first = names.first().map_or("-", String::as_str);
    let folder: PathBuf = match Path::new(first).parent() {
        Some(parent) if first != "-" => here.join(parent),
        _ => here,
    };
    let texts = names.iter().map(|name| text(name)).collect::<Result<Vec<_>, Failure>>()?;
    let environment: Environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let settings = Settings {
        environment: &environment,
        folder: &folder,
        interpolates,
        read: &|path| text_file::read(path),
    };
    compose_file::load(&texts, &settings).map_err(|e| Failure::local(e.to_string()))
}

/// The text of a compose file, and its name for error messages.
fn text(name: &str) -> Result<(String, String), Failure> {
    let (name, text) = match name {
        "-" => ("stdin", text_file::read_from("standard input", io::stdin().lock())),
        path => (path, text_file::read(path)),
    };
    Ok((name.to_owned(), text.map_err(Failure::local)?))
}

fn check_images(compose: &Compose) -> Result<(), Failure> {
    for (name, service) in &compose.services {
        let what = match service.image.parse::<proto::parse::reference::Reference>() {
            _ if service.image.is_empty() => "no image specified".to_owned(),
            Err(error) => error.to_string(),
            Ok(_) => continue,
        };
        return Err(Failure::local(format!("invalid image reference for service {name}: {what}")));
    }
    Ok(())
}

/// The request to create a secret or config, with its content, whose length is added to `contents`.
fn spec(kind: &str, file: &File, contents: &mut usize) -> Result<FileSpec, Failure> {
    let data = match &file.path {
        None => Vec::new(),
        Some(path) => fs::File::open(path)
            .and_then(text_file::read_limited)
            .map_err(|e| Failure::local(format!("{kind} {}: cannot read {path}: {e}", file.name)))?,
    };
    if data.len() > Config::MAX_DATA {
        let (is, most) = (data.len(), Config::MAX_DATA);
        return Err(Failure::local(format!(
            "{kind} {} is too large: {is} bytes, the limit is {most}",
            file.name
        )));
    }
    *contents += data.len();
    if *contents > MAX_CONTENTS {
        let (name, most) = (&file.name, MAX_CONTENTS >> 20);
        return Err(Failure::local(format!(
            "{kind} {name} makes the stack's secrets and configs larger than {most} MiB; split the stack"
        )));
    }
    let driver = |name: &str, options: BTreeMap<_, _>| {
        (!name.is_empty()).then(|| Driver { name: name.to_owned(), options })
    };
    Ok(FileSpec {
        name: file.name.clone(),
        labels: file.labels.clone(),
        data: Data(data),
        driver: driver(&file.driver, file.driver_opts.clone()),
        templating: driver(&file.template_driver, BTreeMap::new()),
    })
}
