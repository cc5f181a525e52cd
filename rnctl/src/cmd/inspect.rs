//! `inspect`: finds objects of any kind by name.

use clap::{Args, ValueEnum};
use serde_json::Value;

use super::{args, network, node, service};
use crate::{
    api::Client,
    exit::Failure,
    output::{self, error_line, listing::Row, omitted, template::Format},
    view,
};

/// Kinds of objects, in the order in which they are searched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// A container of this machine
    Container,
    /// An image of this machine
    Image,
    /// A network
    Network,
    /// A volume of this machine
    Volume,
    /// A service
    Service,
    /// A node
    Node,
    /// A task
    Task,
    /// A secret
    Secret,
    /// A config
    Config,
}

#[derive(Debug, Args)]
#[command(mut_args(args::names("NAME", "Names or ids")))]
#[command(mut_args(args::help("format", "'json', or a Go template, for instance '{{.State.Pid}}'")))]
#[group(skip)]
pub struct InspectArgs {
    #[command(flatten)]
    objects: args::InspectArgs,
    /// Show sizes of containers
    #[arg(short, long)]
    size: bool,
    /// Look only for this kind of object
    #[arg(long = "type", value_enum)]
    kind: Option<Kind>,
}

/// Prints objects: as a JSON array, one JSON object per line, or one line each from a template.
pub fn print(rows: &[Row], format: Option<&str>) -> Result<(), Failure> {
    match format {
        None => {
            let array: Vec<Value> = rows.iter().map(|row| Value::Object(omitted::printed(row))).collect();
            output::line(&indented(&array)?);
        }
        Some(format) => {
            let format = Format::parse(if format == "json" { "{{json .}}" } else { format })?;
            for row in rows {
                output::line(&format.render(&with_id(row))?);
            }
        }
    }
    Ok(())
}

/// The object with its `Id` as `ID`, too: so Docker's client calls it, and its JSON does not.
fn with_id(row: &Row) -> Row {
    let mut row = row.clone();
    if let Some(id) = row.get("Id").cloned() {
        row.insert(omitted::marked("ID"), id);
    }
    row
}

/// Indented by four spaces, as in Docker.
fn indented(array: &[Value]) -> Result<String, Failure> {
    use serde::Serialize;
    let mut bytes = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, formatter);
    array.serialize(&mut serializer).map_err(|e| Failure::local(e.to_string()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub async fn run(rn: &Client, args: InspectArgs) -> Result<(), Failure> {
    let kinds: &[Kind] = match &args.kind {
        Some(kind) => std::slice::from_ref(kind),
        None => Kind::value_variants(),
    };
    args.objects.print(async |name| find(rn, name, kinds, args.size).await).await
}

async fn find(rn: &Client, name: &str, kinds: &[Kind], size: bool) -> Result<Row, Failure> {
    for kind in kinds {
        let found = match kind {
            Kind::Container => rn.get(&["containers", name, "json"]).flag("size", size).object().await,
            Kind::Image => rn.get(&["images", name, "json"]).object().await,
            Kind::Volume => rn.get(&["volumes", name]).object().await,
            Kind::Network => network::find(rn, name, false).await,
            Kind::Service => service::find(rn, name).await,
            Kind::Node => node::find(rn, name).await,
            Kind::Task => task(rn, name).await,
            Kind::Secret => rn.get(&["secrets", name]).object().await,
            Kind::Config => rn.get(&["configs", name]).object().await,
        };
        match found {
            Ok(row) => {
                if let Some(other) = kind.to_possible_value().filter(|_| size && *kind != Kind::Container) {
                    error_line(&format!("WARNING: --size ignored for {}", other.get_name()));
                }
                return Ok(row);
            }
            // There is none of this kind, or this daemon does not know them.
            Err(failure) if failure.is_elsewhere() => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::local(format!("Error: No such object: {name}")))
}

async fn task(rn: &Client, key: &str) -> Result<Row, Failure> {
    let mut row = rn.get(&["tasks", key]).object().await?;
    omitted::complete(&mut row, &view::empty::task());
    Ok(row)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_id_has_two_names() {
        let network = json!({"Name": "app", "Id": "a1"}).as_object().cloned().unwrap_or_default();
        let shown = |format: &str| Format::parse(format).and_then(|f| f.render(&with_id(&network))).ok();
        assert_eq!(shown("{{.ID}}{{.Id}}").as_deref(), Some("a1a1"));
        assert_eq!(shown("{{json .}}").as_deref(), Some(r#"{"Name":"app","Id":"a1"}"#));
    }
}
