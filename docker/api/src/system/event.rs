//! Events.

use std::collections::BTreeMap;

use proto::model::{Event, EventKind};
use serde::{Deserialize, Serialize};

use crate::request::filters::Filters;

/// Filters of the event list.
pub const FILTERS: [&str; 14] = [
    "type",
    "event",
    "scope",
    "label",
    "container",
    "image",
    "network",
    "volume",
    "node",
    "service",
    "daemon",
    "plugin",
    "secret",
    "config",
];

/// An event in the form that clients read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventMessage {
    /// Kind of the object: `container`, `image`, `network`, `node`, `service`, …
    #[serde(rename = "Type")]
    pub kind: String,
    /// What happened: `create`, `die`, …
    #[serde(rename = "Action")]
    pub action: String,
    /// The object.
    #[serde(rename = "Actor")]
    pub actor: EventActor,
    /// `local` or `swarm`.
    pub scope: String,
    /// Time in seconds since the Unix epoch.
    pub time: i64,
    /// Time in ns since the Unix epoch.
    #[serde(rename = "timeNano")]
    pub time_nano: i64,
    /// The same as `Action`, for containers and images; read by old clients.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub status: String,
    /// The same as `Actor.ID`, for containers and images.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The container's image.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub from: String,
}

/// The object to which something happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventActor {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Further details, including the object's name.
    #[serde(rename = "Attributes")]
    pub attributes: BTreeMap<String, String>,
}

impl From<Event> for EventMessage {
    fn from(event: Event) -> Self {
        let old = matches!(event.kind, EventKind::Container | EventKind::Image);
        let nano = i64::try_from(event.at_nanos).unwrap_or(i64::MAX);
        let from = event.attributes.get("image").filter(|_| event.kind == EventKind::Container).cloned();
        Self {
            status: if old { event.action.clone() } else { String::new() },
            id: if old { event.id.clone() } else { String::new() },
            from: from.unwrap_or_default(),
            actor: EventActor { id: event.id, attributes: event.attributes },
            kind: event.kind.as_str().into(),
            action: event.action,
            scope: if event.swarm { "swarm" } else { "local" }.into(),
            time: nano / 1_000_000_000,
            time_nano: nano,
        }
    }
}

impl EventMessage {
    /// Whether the event matches the filters.
    pub fn matches(&self, filters: &Filters) -> bool {
        // For `exec_start: ls` and `health_status: healthy`, the part before the colon matches too.
        let verb = self.action.split(':').next().unwrap_or_default();
        filters.exact("type", &self.kind)
            && filters.exact("scope", &self.scope)
            && filters.any("event", |wanted| wanted == self.action || wanted == verb)
            && filters.labels("label", &self.actor.attributes)
            && ["container", "network", "volume", "node", "service", "daemon", "plugin", "secret", "config"]
                .iter()
                .all(|kind| self.is_of(kind, filters))
            && self.is_of_image(filters)
    }

    fn name(&self) -> &str {
        self.actor.attributes.get("name").map_or("", String::as_str)
    }

    /// The filter `container` matches events of containers by name or prefix of the id; so do the filters for other kinds.
    fn is_of(&self, kind: &str, filters: &Filters) -> bool {
        filters.any(kind, |wanted| {
            self.kind == kind && (self.name() == wanted || self.actor.id.starts_with(wanted))
        })
    }

    /// The filter `image` matches images with or without their tag, and containers of that image.
    fn is_of_image(&self, filters: &Filters) -> bool {
        let image = match self.kind.as_str() {
            "image" => self.name(),
            "container" => &self.from,
            _ => "",
        };
        filters.any("image", |wanted| {
            matches!(self.kind.as_str(), "image" | "container")
                && (self.actor.id == wanted
                    || image == wanted
                    || image.rsplit_once(':').is_some_and(|(n, _)| n == wanted))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn event(kind: EventKind, action: &str, id: &str, attributes: &[(&str, &str)]) -> EventMessage {
        EventMessage::from(Event {
            at_nanos: 1_500_000_000,
            kind,
            action: action.into(),
            id: id.into(),
            attributes: attributes.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
            swarm: false,
        })
    }

    #[test]
    fn old_clients_find_what_they_read() {
        let json =
            serde_json::to_value(event(EventKind::Container, "start", "abc", &[("image", "web:1")])).unwrap();
        assert_eq!(json["status"], "start");
        assert_eq!((json["id"].clone(), json["from"].clone()), ("abc".into(), "web:1".into()));
        assert_eq!((json["time"].clone(), json["timeNano"].clone()), (1.into(), 1_500_000_000.into()));
        let json = serde_json::to_value(event(EventKind::Network, "create", "n1", &[])).unwrap();
        assert!(json.get("status").is_none());
    }

    #[test]
    fn filters_choose() {
        let start = event(
            EventKind::Container,
            "health_status: healthy",
            "abcdef",
            &[("name", "web"), ("image", "img:1"), ("a", "1")],
        );
        for (filters, expected) in [
            ("", true),
            (r#"{"type":["container"]}"#, true),
            (r#"{"type":["network"]}"#, false),
            (r#"{"event":["health_status"]}"#, true),
            (r#"{"event":["start"]}"#, false),
            (r#"{"container":["web"]}"#, true),
            (r#"{"container":["abc"]}"#, true),
            (r#"{"container":["xyz"]}"#, false),
            (r#"{"network":["web"]}"#, false),
            (r#"{"image":["img"]}"#, true),
            (r#"{"label":["a=1"]}"#, true),
            (r#"{"label":["b"]}"#, false),
        ] {
            assert_eq!(start.matches(&Filters::parse(filters).unwrap()), expected, "{filters}");
        }
    }
}
