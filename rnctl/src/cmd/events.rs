//! `events`.

use clap::Args;
use docker_api::system::event::EventMessage;

use crate::{
    api::Client,
    exit::Failure,
    output::{self, filter::Filters, listing::Row, omitted, template::Format},
    parse::time::parse_time,
};

/// Flags of `events`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl events --filter type=service --filter event=update
  rnctl events --since 10m --until 0s --format '{{.Type}} {{.Action}} {{.Actor.ID}}'")]
pub struct EventsArgs {
    /// Start at this time: a timestamp (2026-11-24T20:00:00), seconds since the epoch, or an age (10m)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Stop at this time instead of waiting for more
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only some: type=, event=, container=, image=, volume=, service=, node=, network=, secret=, config=, label=, scope=
    #[arg(short, long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
    /// 'json', or a Go template over {Type, Action, Actor.ID, Actor.Attributes, Scope, Time, TimeNano}
    #[arg(long)]
    format: Option<String>,
}

/// A time in the API's format: seconds since the epoch, with all digits.
fn stamp(text: &str) -> Result<String, Failure> {
    const SECOND: u64 = 1_000_000_000;
    let nanos = parse_time(text).map_err(Failure::local)?;
    Ok(format!("{}.{:09}", nanos / SECOND, nanos % SECOND))
}

/// Runs `events` until the given time or an interrupt.
pub async fn run(rn: &Client, args: EventsArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &docker_api::system::event::FILTERS)?;
    let format = match args.format.as_deref() {
        None | Some("") => None,
        Some("json") => Some(Format::parse("{{json .}}")?),
        Some(text) => Some(Format::parse(text)?),
    };
    let (since, until) =
        (args.since.as_deref().map(stamp).transpose()?, args.until.as_deref().map(stamp).transpose()?);
    let request = rn.get(&["events"]).filters(&filters).query_opt("since", since).query_opt("until", until);
    let mut events = request.lines::<Row>().await?;
    while let Some(event) = events.next().await? {
        match &format {
            Some(format) => output::line(&rendered(format, event)?),
            None => output::line(&text(&typed(event)?)),
        }
    }
    Ok(())
}

fn rendered(format: &Format, mut event: Row) -> Result<String, Failure> {
    let names = [
        ("scope", "Scope"),
        ("time", "Time"),
        ("timeNano", "TimeNano"),
        ("status", "Status"),
        ("id", "ID"),
        ("from", "From"),
    ];
    omitted::go_names(&mut event, &names);
    format.render(&event)
}

fn typed(event: Row) -> Result<EventMessage, Failure> {
    serde_json::from_value(event.into())
        .map_err(|e| Failure::local(format!("invalid answer from the daemon: {e}")))
}

/// An event in Docker's format: time, type, action, id, attributes.
fn text(event: &EventMessage) -> String {
    let attributes: Vec<String> = event.actor.attributes.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let attributes =
        if attributes.is_empty() { String::new() } else { format!(" ({})", attributes.join(", ")) };
    let at = docker_api::time::stamp(event.time_nano.unsigned_abs());
    format!("{at} {} {} {}{attributes}", event.kind, event.action, event.actor.id)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn shown(attributes: Value) -> String {
        let event = json!({
            "Type": "service", "Action": "update", "Actor": {"ID": "svc1", "Attributes": attributes}, "scope": "swarm",
            "time": 1_795_550_400, "timeNano": 1_795_550_400_000_000_005_i64,
        });
        serde_json::from_value(event).map_or_else(|e| e.to_string(), |event| text(&event))
    }

    #[test]
    fn lines_are_dockers() {
        let changed = json!({"name": "web", "replicas.new": "3", "replicas.old": "1"});
        assert_eq!(
            shown(changed),
            "2026-11-24T20:00:00.000000005Z service update svc1 (name=web, replicas.new=3, replicas.old=1)"
        );
        assert!(shown(json!({})).ends_with("Z service update svc1"));
    }

    #[test]
    fn templates_use_the_names_in_go_or_json() {
        let shown = |event: Value, format: &str| {
            let event = event.as_object().cloned().unwrap_or_default();
            Format::parse(format).and_then(|format| rendered(&format, event)).map_err(|e| e.to_string())
        };
        let started =
            json!({"status": "start", "id": "c1", "Type": "container", "scope": "local", "time": 17});
        let text = |text: &str| Ok(text.to_owned());
        assert_eq!(
            shown(started.clone(), "{{.Time}} {{.Status}} {{.ID}} {{.scope}}"),
            text("17 start c1 local")
        );
        assert_eq!(shown(started.clone(), "{{json .}}"), text(&started.to_string()));
        assert_eq!(shown(json!({"Type": "service"}), "{{.Type}}{{.Status}}{{.From}}"), text("service"));
    }

    #[test]
    fn times_have_all_digits() {
        assert_eq!(stamp("1795550400.000000005").ok().as_deref(), Some("1795550400.000000005"));
        assert!(stamp("soon").is_err());
    }
}
