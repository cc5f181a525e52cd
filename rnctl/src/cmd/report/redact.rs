//! Removes what may be secret from a report. Pure.
//!
//! 1. Members of JSON that hold users' values are emptied, whatever they contain: nobody can tell a password by looking at it.
//! 2. Errors and logs quote such values, also those of other nodes. So each is then looked for in all other text.
//! 3. What has the form of a credential goes too, since the object that it belonged to may no longer exist.

use std::collections::BTreeSet;

use aho_corasick::AhoCorasick;
use regex::Regex;
use serde_json::Value;

use crate::exit::Failure;

const REDACTED: &str = "<redacted>";

/// Shorter values, such as `1` and `true`, occur in any text by chance.
const SHORTEST_QUOTE: usize = 6;
/// Longer ones are looked for in pieces of this many bytes, since messages cut off what they quote.
const PIECE: usize = 64;
/// Pieces of a value that are looked for.
const PIECES: usize = 64;

/// Beginnings of the labels and options that rn itself interprets.
const OWN_PREFIXES: [&str; 4] = ["com.docker.swarm.", "com.docker.stack.", "com.docker.network.", "rn."];
/// Its options of networks and volumes without such a beginning.
const OWN_OPTIONS: &str = "encrypted encryption parent macvlan_mode ipvlan_mode type";
/// The attributes of events that are not labels.
const OWN_ATTRIBUTES: &str = "name image container driver type exitCode signal execID execDuration manager method path changed \
    state.old state.new role.old role.new availability.old availability.new \
    replicas.old replicas.new image.old image.new updatestate.old updatestate.new";

/// Forms of credentials. The group is what is removed.
const CREDENTIALS: [&str; 7] = [
    r"SWM(?:TKN|KEY)-([0-9A-Za-z+/-]+)",
    r"(?s)(-----BEGIN [A-Z ]*PRIVATE KEY.*)",
    r#"://([^ "]+)@"#,
    r#"://[^ "?]+\?([^ "]+)"#,
    r#"(?i-u:pass|password|passwd|secret|token|_key|apikey)=(\\?"[^"]*"|[^ ,"]+)"#,
    r"(?:Bearer|Basic|Splunk) ([0-9A-Za-z+/=._-]{8,})",
    // The output of a health check, and the command in an event.
    r"(?s)(?:unhealthy container|^exec_create|^exec_start): (.+)",
];

/// What a member of an object holds.
enum Holds {
    /// Nothing that may be shown.
    Secrets,
    /// Names with values, as an object or as a list of `NAME=VALUE`. The values of these names stay.
    Pairs(&'static str),
    /// A name, an address or a state. It stays even if a variable has the same value, as in `DB_HOST=database`.
    Identifier,
    Other,
}

fn holds(parent: &str, member: &str) -> Holds {
    match (parent, member) {
        ("GraphDriver", _) => Holds::Other,
        (_, "Args" | "Cmd" | "Entrypoint" | "Test" | "Output" | "Data" | "CredentialSpec")
        | (_, "JoinTokens" | "SigningCAKey" | "UnlockKey")
        | ("ContainerSpec", "Command")
        | ("", "Path")
        | ("Volumes", "Status") => Holds::Secrets,
        (_, "Env" | "Labels" | "Annotations" | "DriverOpts" | "StorageOpt") | ("LogConfig", "Config") => {
            Holds::Pairs("")
        }
        (_, "Options") => Holds::Pairs(OWN_OPTIONS),
        (_, "Attributes") => Holds::Pairs(OWN_ATTRIBUTES),
        // A program may have taken anything for a host name.
        ("Unresolved", _) => Holds::Other,
        (_, "ID" | "Id" | "Name" | "Hostname" | "Image" | "Addr" | "Subnet")
        | (
            _,
            "Type" | "Kind" | "Code" | "Severity" | "Driver" | "Role" | "Availability" | "State"
            | "DesiredState",
        ) => Holds::Identifier,
        _ => Holds::Other,
    }
}

/// The first step, and what it has seen.
#[derive(Default)]
struct Survey<'a> {
    removed: BTreeSet<String>,
    identifiers: BTreeSet<&'a str>,
    /// All other text.
    texts: Vec<&'a mut String>,
}

impl<'a> Survey<'a> {
    /// `name` is that of the member which `value` is, or is an element of.
    fn visit(&mut self, name: &str, value: &'a mut Value) {
        match value {
            Value::String(text) => self.texts.push(text),
            Value::Array(all) => all.iter_mut().for_each(|element| self.visit(name, element)),
            Value::Object(members) => {
                for (member, value) in members {
                    match (holds(name, member), value) {
                        (Holds::Secrets, value) => self.remove(value),
                        (Holds::Pairs(kept), value) => self.remove_values(value, kept),
                        (Holds::Identifier, Value::String(text)) => _ = self.identifiers.insert(text),
                        (_, value) => self.visit(member, value),
                    }
                }
            }
            _ => {}
        }
    }

    fn remove(&mut self, value: &mut Value) {
        match value {
            Value::String(text) => self.remove_from(text, 0),
            Value::Array(all) => all.iter_mut().for_each(|value| self.remove(value)),
            Value::Object(members) => members.values_mut().for_each(|value| self.remove(value)),
            _ => {}
        }
    }

    fn remove_values(&mut self, pairs: &'a mut Value, kept: &str) {
        match pairs {
            Value::String(pair) => self.remove_from(pair, pair.find('=').map_or(pair.len(), |at| at + 1)),
            Value::Array(all) => all.iter_mut().for_each(|pair| self.remove_values(pair, kept)),
            Value::Object(members) => {
                for (key, value) in members {
                    let is_own = OWN_PREFIXES.iter().any(|own| key.starts_with(own))
                        || kept.split_whitespace().any(|own| own == key);
                    if is_own { self.visit(key, value) } else { self.remove(value) }
                }
            }
            _ => {}
        }
    }

    fn remove_from(&mut self, text: &mut String, start: usize) {
        if start < text.len() {
            self.removed.insert(text.split_off(start));
            text.push_str(REDACTED);
        }
    }
}

/// The forms in which a message may contain a value, or a part of it.
fn quotes(value: &str) -> impl Iterator<Item = String> {
    let pieces = value.lines().flat_map(|line| {
        // The last piece overlaps the one before it, rather than being too short.
        let starts = (0..line.len()).step_by(PIECE).map(|start| start.min(line.len().saturating_sub(PIECE)));
        starts.map(|start| &line[line.floor_char_boundary(start)..line.floor_char_boundary(start + PIECE)])
    });
    let pieces = pieces.map(str::trim).filter(|piece| piece.len() >= SHORTEST_QUOTE).take(PIECES);
    let escaped = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"");
    // Twice in a log in JSON.
    pieces.flat_map(move |piece| [piece.to_owned(), escaped(piece), escaped(&escaped(piece))])
}

/// Redacts text.
pub struct Redactor {
    quotes: AhoCorasick,
    credentials: Vec<Regex>,
}

impl Redactor {
    /// Redacts all JSON of a report, and returns the redactor for its other files.
    ///
    /// # Errors
    /// There are too many values to look for.
    pub fn redact(documents: Vec<&mut Value>) -> Result<Self, Failure> {
        let failed =
            |error: &dyn std::error::Error| Failure::local(format!("cannot redact the report: {error}"));
        let mut survey = Survey::default();
        documents.into_iter().for_each(|document| survey.visit("", document));
        let values = survey.removed.iter().filter(|value| !survey.identifiers.contains(value.as_str()));
        let quotes: BTreeSet<String> = values.flat_map(|value| quotes(value)).collect();
        let quotes = AhoCorasick::builder().ascii_case_insensitive(true).build(quotes);
        let credentials: Result<_, _> = CREDENTIALS.into_iter().map(Regex::new).collect();
        let redactor = Self {
            quotes: quotes.map_err(|e| failed(&e))?,
            credentials: credentials.map_err(|e| failed(&e))?,
        };
        for text in survey.texts {
            *text = redactor.text(text);
        }
        Ok(redactor)
    }

    /// Redacts a message or a line. All matches are found first: replacing one could hide another.
    pub fn text(&self, text: &str) -> String {
        let credentials = self
            .credentials
            .iter()
            .flat_map(|form| form.captures_iter(text))
            .filter_map(|found| found.get(1));
        let quotes = self.quotes.find_overlapping_iter(text).map(|found| found.range());
        let mut secrets: Vec<_> = credentials.map(|found| found.range()).chain(quotes).collect();
        secrets.sort_by_key(|secret| secret.start);
        let (mut shown, mut end) = (String::new(), 0);
        for secret in secrets {
            if secret.start > end || end == 0 {
                shown.extend([&text[end..secret.start], REDACTED]);
            }
            end = end.max(secret.end);
        }
        shown + &text[end..]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn redaction_keeps_names_and_removes_values_wherever_they_are_quoted() -> Result<(), Failure> {
        let long: String = (0..50).map(|n| format!("é{n}")).collect();
        let mut service = json!({
            "Name": "database",
            "Env": ["HOST=database", "PIN=12", "EMPTY=", "A=Open\"sesame", format!("B={long}")],
            "Labels": {"auth": "admin:hash", "com.docker.stack.namespace": "shop"},
        });
        let mut task = json!({"Err": format!("database: no user \"open\\\"sesame\" in {long}.")});
        let redactor = Redactor::redact(vec![&mut task, &mut service])?;
        let wanted = json!({
            "Name": "database",
            "Env": ["HOST=<redacted>", "PIN=<redacted>", "EMPTY=", "A=<redacted>", "B=<redacted>"],
            "Labels": {"auth": "<redacted>", "com.docker.stack.namespace": "shop"},
        });
        assert_eq!(service, wanted);
        assert_eq!(task["Err"], "database: no user \"<redacted>\" in <redacted>.");
        assert_eq!(redactor.text("admin:hash at 12"), "<redacted> at 12");
        Ok(())
    }

    #[test]
    fn redaction_knows_credentials_by_their_form() -> Result<(), Failure> {
        // A value must not hide the words by which a credential is known.
        let redactor = Redactor::redact(vec![&mut json!({"Env": ["A=unhealthy"]})])?;
        for (text, wanted) in [
            ("join SWMTKN-1-a-b now", "join SWMTKN-# now"),
            ("bad -----BEGIN EC PRIVATE KEY-----\nMHc", "bad #"),
            ("get https://me:p@ss@host/v2?sig=1 failed", "get https://#@host/v2?# failed"),
            ("mount user=me,Password=x,ro token=\"a b\"", "mount user=me,Password=#,ro token=#"),
            ("sent Bearer abcd.efgh", "sent Bearer #"),
            ("task: unhealthy container: a\nb", "task: # container: #"),
            ("exec_start: mysql -px", "exec_start: #"),
        ] {
            assert_eq!(redactor.text(text), wanted.replace('#', REDACTED));
        }
        Ok(())
    }
}
