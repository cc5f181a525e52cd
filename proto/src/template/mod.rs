//! Templates in service specs: `{{.Node.Hostname}}` and the like in a container's host name, environment and mounts. The
//! language is Go's, the context swarmkit's (`template/context.go`).

pub mod bytes;
pub mod functions;

use std::{
    collections::BTreeMap,
    fmt::{self, Write},
    sync::Arc,
};

use gotmpl::{MissingKey, Template, TemplateError, Value};

use crate::model::{ContainerSpec, Node, NodeId, ServiceId, Task, TaskId};

/// Largest result of a template in bytes: far more than any variable or path needs.
const MAX_TEXT: usize = 64 << 10;
/// Largest result of a templated secret or config.
const MAX_FILE: usize = crate::model::Config::MAX_DATA;
/// Largest number of `range` iterations in one template.
const MAX_STEPS: u64 = 10_000;

/// The values that a template can use.
#[derive(Debug, Clone)]
pub struct Context {
    value: Value,
    fields: Vec<String>,
    files: Arc<Files>,
}

/// Further values for templates in secrets and configs, through the functions `env`, `secret` and `config`.
#[derive(Clone, Default)]
pub struct Files {
    /// The container's environment variables.
    pub env: BTreeMap<String, String>,
    /// Its secrets, by target as in the spec.
    pub secrets: BTreeMap<String, String>,
    /// Its configs, by target as in the spec.
    pub configs: BTreeMap<String, String>,
}

impl fmt::Debug for Files {
    // The contents must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Files({} secrets, {} configs)", self.secrets.len(), self.configs.len())
    }
}

impl Context {
    /// The context of a task on its node. `labels` are the service's.
    pub fn of(task: &Task, node: &Node, labels: BTreeMap<String, String>) -> Self {
        let description = node.description.as_ref();
        let platform = |pick: fn(&crate::model::NodeDescription) -> &String| {
            description.map(pick).cloned().unwrap_or_default()
        };
        // Tasks of a global service are told apart by their node, as in the task's name.
        let slot = match task.docker_slot() {
            0 => node.id.to_string(),
            slot => slot.to_string(),
        };
        let fields = [
            (".Service.ID", task.service_id.to_string()),
            (".Service.Name", task.service_name.clone()),
            (".Node.ID", node.id.to_string()),
            (".Node.Hostname", node.hostname().to_owned()),
            (".Node.Platform.OS", platform(|d| &d.os)),
            (".Node.Platform.Architecture", platform(|d| &d.arch)),
            (".Task.ID", task.id.to_string()),
            (".Task.Name", task.name()),
            (".Task.Slot", slot),
        ];
        Self::new(fields, labels)
    }

    /// A context with every field set, to check a spec before there is a task.
    pub fn example(service: &str, labels: &BTreeMap<String, String>) -> Self {
        let fields = [
            (".Service.ID", ServiceId::random().to_string()),
            (".Service.Name", service.to_owned()),
            (".Node.ID", NodeId::random().to_string()),
            (".Node.Hostname", "host".to_owned()),
            (".Node.Platform.OS", "linux".to_owned()),
            (".Node.Platform.Architecture", "x86_64".to_owned()),
            (".Task.ID", TaskId::random().to_string()),
            (".Task.Name", format!("{service}.1.{}", TaskId::random())),
            (".Task.Slot", "1".to_owned()),
        ];
        Self::new(fields, labels.clone())
    }

    /// Expands the tag of a container's log lines. `attributes`: the labels and variables that its log options select.
    ///
    /// # Errors
    /// Like [`Context::expand`].
    pub fn log_tag(
        text: &str,
        fields: &[(&str, String)],
        labels: &BTreeMap<String, String>,
        env: &[String],
        attributes: &BTreeMap<String, String>,
    ) -> Result<String, String> {
        // It is a method in Go. One tag serves all containers of a machine, also those without the attribute.
        const METHOD: &str = ".ExtraAttributes nil";
        let named = text.split(METHOD).filter_map(|rest| {
            rest.strip_prefix(").")?.split(|c: char| !c.is_alphanumeric() && c != '_').next()
        });
        let missing = named.map(|name| (name, "<no value>"));
        let attributes =
            missing.chain(attributes.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let mut root = Tree::default();
        root.put("ExtraAttributes", map(attributes));
        root.put("ContainerLabels", map(labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))));
        root.put("ContainerEnv", Value::List(env.iter().map(|entry| string(entry)).collect()));
        Self::of_fields(fields, root).expand_by(
            &text.replace(METHOD, ".ExtraAttributes"),
            text,
            MAX_TEXT,
            for_log_tags,
        )
    }

    fn new<const N: usize>(fields: [(&str, String); N], labels: BTreeMap<String, String>) -> Self {
        let mut root = Tree::default();
        root.put("Service.Labels", map(labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))));
        let mut context = Self::of_fields(&fields, root);
        context.fields.push(".Service.Labels".to_owned());
        context
    }

    fn of_fields(fields: &[(&str, String)], mut root: Tree) -> Self {
        for (path, text) in fields {
            root.put(path.trim_start_matches('.'), string(text));
        }
        let fields = fields.iter().map(|(path, _)| (*path).to_owned()).collect();
        Self { value: root.value(), fields, files: Arc::default() }
    }

    /// This context with the values for [`Self::expand_file`].
    #[must_use]
    pub fn with_files(self, files: Files) -> Self {
        Self { files: Arc::new(files), ..self }
    }

    /// Expands every `{{…}}` in the text.
    ///
    /// # Errors
    /// A sentence for the user that names what is unknown.
    pub fn expand(&self, text: &str) -> Result<String, String> {
        self.expand_by(text, text, MAX_TEXT, |template| template)
    }

    /// Expands every `{{…}}` in the content of a secret or a config. These can also use the functions `env NAME`, `secret
    /// TARGET` and `config TARGET`.
    ///
    /// # Errors
    /// Like [`Context::expand`]. The error does not contain the content.
    pub fn expand_file(&self, text: &str) -> Result<String, String> {
        let by = |what: &'static str, pick: fn(&Files) -> &BTreeMap<String, String>| {
            let files = Arc::clone(&self.files);
            move |args: &[Value]| {
                let [Value::String(key)] = args else {
                    return Err(TemplateError::Exec(format!("{what} needs one name")));
                };
                match pick(&files).get(&**key) {
                    Some(text) => Ok(string(text)),
                    // Like Go's `os.Getenv`, which swarmkit imitates.
                    None if what == "env" => Ok(string("")),
                    None => Err(TemplateError::Exec(format!("{what} target {key} not found"))),
                }
            }
        };
        self.expand_by(text, "of the content", MAX_FILE, |template| {
            template
                .func("env", by("env", |f| &f.env))
                .func("secret", by("secret", |f| &f.secrets))
                .func("config", by("config", |f| &f.configs))
        })
    }

    fn expand_by(
        &self,
        text: &str,
        shown: &str,
        most: usize,
        with: impl FnOnce(Template) -> Template,
    ) -> Result<String, String> {
        if !text.contains("{{") {
            return Ok(text.to_owned());
        }
        let wrong = |error: TemplateError| {
            let mut why = error.to_string();
            if matches!(error, TemplateError::MissingKey { .. }) {
                why += &format!("; the fields are {}", self.fields.join(", "));
            }
            format!("template {shown:?}: {why}")
        };
        balanced(text).map_err(|why| format!("template {shown:?}: {why}"))?;
        let template = Template::new("")
            .missing_key(MissingKey::Error)
            .max_range_iters(MAX_STEPS)
            .func("join", join)
            .func("index", index);
        let mut out = Bounded { most, ..Bounded::default() };
        let made = with(template).parse(text).map_err(wrong)?.execute_fmt(&mut out, &self.value);
        match made {
            _ if out.full => Err(format!("template {shown:?}: its output is longer than {most} bytes")),
            Ok(()) => Ok(out.text),
            Err(error) => Err(wrong(error)),
        }
    }

    /// Expands the templates of a container spec: host name, environment, mounts (swarmkit `template/expand.go`).
    ///
    /// # Errors
    /// Like [`Context::expand`].
    pub fn container(&self, spec: &ContainerSpec) -> Result<ContainerSpec, String> {
        let mut spec = spec.clone();
        spec.hostname = self.expand(&spec.hostname)?;
        for env in &mut spec.env {
            *env = self.expand(env)?;
        }
        for mount in &mut spec.mounts {
            mount.source = self.expand(&mount.source)?;
            mount.target = self.expand(&mount.target)?;
            for value in mount.driver_options.values_mut().chain(mount.labels.values_mut()) {
                *value = self.expand(value)?;
            }
        }
        Ok(spec)
    }
}

/// Splits a template into actions (`{{…}}`, true) and plain text (false).
pub fn pieces(text: &str) -> Vec<(bool, &str)> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        let (before, action) = rest.split_at(start);
        let mut quote = None;
        let mut end = action.len();
        // Quotes inside a comment do not start a string.
        if action.starts_with("{{/*") || action.starts_with("{{- /*") {
            let close = action.find("*/").unwrap_or(end);
            end = action[close..].find("}}").map_or(end, |at| close + at + 2);
            let (action, after) = action.split_at(end);
            pieces.extend([(false, before), (true, action)]);
            rest = after;
            continue;
        }
        let mut chars = action.char_indices();
        while let Some((at, c)) = chars.next() {
            match (quote, c) {
                (None, '"' | '`' | '\'') => quote = Some(c),
                // An escaped character.
                (Some('"' | '\''), '\\') => drop(chars.next()),
                (Some(open), _) if open == c => quote = None,
                (None, '}') if action[at..].starts_with("}}") => {
                    end = at + 2;
                    break;
                }
                _ => {}
            }
        }
        let (action, after) = action.split_at(end);
        pieces.extend([(false, before), (true, action)]);
        rest = after;
    }
    pieces.push((false, rest));
    pieces
}

/// The first word of an action: `if`, `end`, …
pub fn keyword(action: &str) -> &str {
    let inner = action.trim_start_matches("{{").trim_end_matches("}}");
    let inner = inner.strip_prefix("- ").unwrap_or(inner).trim_start();
    inner.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default()
}

/// Checks that every block is closed and that no `{{end}}` or `{{else}}` stands alone. The template library checks neither.
///
/// # Errors
/// What is missing or superfluous.
pub fn balanced(text: &str) -> Result<(), String> {
    let mut depth = 0u32;
    for (_, action) in pieces(text).into_iter().filter(|(action, _)| *action) {
        match keyword(action) {
            "if" | "range" | "with" | "block" | "define" => depth += 1,
            word @ ("end" | "else") if depth == 0 => return Err(format!("unexpected {{{{{word}}}}}")),
            "end" => depth -= 1,
            _ => {}
        }
    }
    if depth > 0 { Err("an {{end}} is missing".to_owned()) } else { Ok(()) }
}

fn string(text: &str) -> Value {
    Value::String(text.into())
}

fn map<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Value {
    Value::Map(Arc::new(pairs.map(|(name, value)| (Arc::from(name), string(value))).collect()))
}

fn for_log_tags(template: Template) -> Template {
    fn json(value: &Value) -> serde_json::Value {
        match value {
            Value::List(items) => items.iter().map(json).collect(),
            Value::Map(fields) => {
                fields.iter().map(|(name, value)| (name.to_string(), json(value))).collect()
            }
            value => value.to_string().into(),
        }
    }
    functions::of_docker(template)
        .func("json", |args| Ok(string(&json(functions::argument("json", args, 0)?).to_string())))
}

/// Checks the syntax and the functions of a log tag. Its fields depend on the container.
///
/// # Errors
/// A sentence for the user.
pub fn check_log_tag(text: &str) -> Result<(), String> {
    let parse = || {
        let template = for_log_tags(Template::new("").max_range_iters(MAX_STEPS))
            .parse(text)
            .map_err(|error| error.to_string())?;
        // The library looks for a function only when it is called.
        match template
            .execute_fmt(&mut Bounded { most: MAX_TEXT, ..Bounded::default() }, &Tree::default().value())
        {
            Err(error @ TemplateError::UndefinedFunction(_)) => Err(error.to_string()),
            _ => Ok(()),
        }
    };
    balanced(text).and_then(|()| parse()).map_err(|why| format!("template {text:?}: {why}"))
}

/// Nested maps under construction.
#[derive(Default)]
struct Tree {
    leaves: BTreeMap<Arc<str>, Value>,
    branches: BTreeMap<Arc<str>, Tree>,
}

impl Tree {
    fn put(&mut self, path: &str, value: Value) {
        match path.split_once('.') {
            Some((head, rest)) => self.branches.entry(head.into()).or_default().put(rest, value),
            None => drop(self.leaves.insert(path.into(), value)),
        }
    }

    fn value(self) -> Value {
        let branches = self.branches.into_iter().map(|(key, tree)| (key, tree.value()));
        Value::Map(Arc::new(self.leaves.into_iter().chain(branches).collect()))
    }
}

/// swarmkit's own function: joins the other arguments with the first one between them.
fn join(args: &[Value]) -> gotmpl::Result<Value> {
    let words: Vec<String> = args.iter().map(ToString::to_string).collect();
    let (separator, words) =
        words.split_first().ok_or_else(|| TemplateError::Exec("join needs a separator".into()))?;
    Ok(string(&words.join(separator)))
}

/// Go's function for maps of strings: a missing key gives an empty string.
fn index(args: &[Value]) -> gotmpl::Result<Value> {
    let [value, keys @ ..] = args else { return Err(TemplateError::Exec("index needs a map".into())) };
    keys.iter().try_fold(value.clone(), |value, key| match value.index(key)? {
        Value::Nil => Ok(string("")),
        found => Ok(found),
    })
}

/// A text buffer limited to `most` bytes.
#[derive(Default)]
struct Bounded {
    most: usize,
    text: String,
    full: bool,
}

impl Write for Bounded {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        self.full |= self.text.len() + more.len() > self.most;
        if self.full {
            return Err(fmt::Error);
        }
        self.text.push_str(more);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context() -> Context {
        let labels = [("tier", "front"), ("com.x", "y")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        Context::example("web", &labels.into())
    }

    #[test]
    fn fields_labels_and_functions() {
        for (text, want) in [
            ("plain", "plain"),
            ("{{.Service.Name}}-{{ .Task.Slot }}-{{.Node.Hostname}}", "web-1-host"),
            (r#"{{index .Service.Labels "tier"}}"#, "front"),
            (r#"{{index .Service.Labels "com.x"}}"#, "y"),
            (r#"{{index .Service.Labels "none"}}"#, ""),
            ("{{.Service.Labels.tier}}", "front"),
            ("{{.Service.Labels}}", "map[com.x:y tier:front]"),
            (r#"{{"{{"}}.Service.Name{{"}}"}}"#, "{{.Service.Name}}"),
            ("{{`{{`}}x}}", "{{x}}"),
            (r#"a{{/* nothing, isn't it */ -}} b{{"{{end}}"}}"#, "ab{{end}}"),
            (r#"{{join "-" .Service.Name .Task.Slot}}"#, "web-1"),
            (r#"{{if eq .Node.Platform.OS "linux"}}yes{{else}}no{{end}}"#, "yes"),
            (r#"{{printf "%s/%s" .Node.Platform.OS .Node.Platform.Architecture}}"#, "linux/x86_64"),
            (r#"{{range $k, $v := .Service.Labels}}{{$k}}={{$v}};{{end}}"#, "com.x=y;tier=front;"),
            (r#"{{with .Service.Name}}{{.}}{{end}}"#, "web"),
            (r#"{{if true}}{{"{{end}}"}}{{- end }}"#, "{{end}}"),
            ("}} and {x}", "}} and {x}"),
        ] {
            assert_eq!(context().expand(text), Ok(want.to_owned()), "{text}");
        }
    }

    #[test]
    fn what_is_not_known_is_named() {
        for (bad, why) in [
            ("{{.Node.Name}}", "Name; the fields are .Service.ID"),
            ("{{.Service.Labels.none}}", "none"),
            ("{{.Task.Slot", "unclosed"),
            ("{{nope .Task.Slot}}", "nope"),
            ("{{.Task.Slot}} {{end}} x", "unexpected {{end}}"),
            ("{{else}}", "unexpected {{else}}"),
            ("{{if .Task.Slot}}x", "end"),
        ] {
            let error = context().expand(bad).err().unwrap_or_default();
            assert!(error.contains(why) && error.contains(&format!("{bad:?}")), "{error}");
        }
    }

    #[test]
    fn a_files_template_names_variables_and_other_files() {
        let text = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect::<BTreeMap<_, _>>()
        };
        let context = context().with_files(Files {
            env: text(&[("PORT", "80")]),
            secrets: text(&[("key", "hush")]),
            configs: text(&[("/etc/a", "b")]),
        });
        let made = context.expand_file(
            r#"{{.Service.Name}} {{env "PORT"}} {{env "NONE"}} {{secret "key"}} {{config "/etc/a"}}"#,
        );
        assert_eq!(made, Ok("web 80  hush b".to_owned()));
        let why = context.expand_file(r#"hidden {{secret "none"}}"#).err().unwrap_or_default();
        assert!(why.contains("secret target none not found") && !why.contains("hidden"), "{why}");
        assert!(context.expand(r#"{{secret "key"}}"#).is_err(), "a spec is for everybody to read");
        assert!(!format!("{context:?}").contains("hush"));
    }

    #[test]
    fn a_template_cannot_grow_without_bounds() {
        let error = context().expand("{{range 9999}}{{.}} is a number, and not a small one{{end}}").err();
        assert!(error.is_some_and(|e| e.contains("longer than")));
        assert!(context().expand("{{range 99999999}}{{end}}").is_err());
    }
}
