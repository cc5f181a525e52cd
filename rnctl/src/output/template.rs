//! Go templates, for `--format`.

use std::{collections::HashMap, sync::Arc};

use gotmpl::{Template, TemplateError, Value};
use parking_lot::Mutex;
use proto::template::{
    balanced,
    functions::{self, argument, text_of},
    keyword, pieces,
};
use serde_json::{Map, Value as Json};

use super::omitted;
use crate::exit::Failure;

type Result<T> = std::result::Result<T, TemplateError>;

/// A parsed template. Supports the functions of Docker's templates (`json`, `join`, `lower`, `upper`, `title`, `split`,
/// `pad`, `truncate`, `println`).
pub struct Format {
    template: Template,
    text: String,
    originals: Originals,
}

/// The original JSON objects, by the address of the values that the template gets. The function `json` needs them to print
/// fields in their order and to omit empty ones.
#[derive(Clone, Default)]
struct Originals(Arc<Mutex<HashMap<usize, Json>>>);

impl Originals {
    fn with<T>(&self, act: impl FnOnce(&mut HashMap<usize, Json>) -> T) -> T {
        act(&mut self.0.lock())
    }

    fn find(&self, address: usize) -> Option<Json> {
        self.with(|all| all.get(&address).cloned())
    }

    /// Converts JSON to a template value that also has the omitted fields.
    fn value(&self, json: &Json) -> Value {
        match json {
            Json::Null => Value::Nil,
            Json::Bool(b) => Value::Bool(*b),
            Json::Number(n) => match (n.as_i64(), n.as_u64()) {
                (Some(i), _) => Value::Int(i),
                (None, Some(u)) => Value::Uint(u),
                (None, None) => Value::Float(n.as_f64().unwrap_or_default()),
            },
            Json::String(s) => Value::String(s.as_str().into()),
            Json::Array(items) => Value::List(items.iter().map(|item| self.value(item)).collect()),
            Json::Object(map) => {
                let fields = map.iter().map(|(key, value)| match omitted::name(key) {
                    Some(name) => (Arc::from(name), self.absent(value)),
                    None => (Arc::from(key.as_str()), self.value(value)),
                });
                let fields = Arc::new(fields.collect());
                let printed = Json::Object(omitted::printed(map));
                self.with(|all| all.insert(Arc::as_ptr(&fields) as usize, printed));
                Value::Map(fields)
            }
        }
    }

    /// The value of an omitted field: prints like an empty list or map, but is null in JSON.
    fn absent(&self, json: &Json) -> Value {
        let value = self.value(json);
        let address = match &value {
            Value::List(items) => Some(items.as_ptr() as usize),
            Value::Map(map) => Some(Arc::as_ptr(map) as usize),
            _ => None,
        };
        if let Some(address) = address {
            self.with(|all| all.insert(address, Json::Null));
        }
        value
    }

    fn json(&self, value: &Value) -> Json {
        match value {
            Value::Bool(b) => Json::Bool(*b),
            Value::String(s) => Json::from(&**s),
            Value::Int(n) => Json::from(*n),
            Value::Uint(n) => Json::from(*n),
            Value::Float(n) => Json::from(*n),
            Value::List(items) => self
                .find(items.as_ptr() as usize)
                .filter(|_| items.is_empty())
                .unwrap_or_else(|| items.iter().map(|item| self.json(item)).collect()),
            Value::Map(map) => self.find(Arc::as_ptr(map) as usize).unwrap_or_else(|| {
                Json::Object(map.iter().map(|(key, value)| (key.to_string(), self.json(value))).collect())
            }),
            _ => Json::Null,
        }
    }
}

impl Format {
    /// Parses a template. Outside of actions, the two characters `\t` or `\n` stand for a tab or newline, since shells do
    /// not convert them. Inside an action, Go's own rules for strings apply.
    pub fn parse(text: &str) -> std::result::Result<Self, Failure> {
        let text = characters(text);
        balanced(&text).map_err(|why| Failure::local(format!("template parsing error: {why}")))?;
        let originals = Originals::default();
        let known = originals.clone();
        let json = move |args: &[Value]| {
            let json = known.json(argument("json", args, 0)?);
            serde_json::to_string(&json).map(string).map_err(|e| TemplateError::Exec(e.to_string()))
        };
        let template = functions::of_docker(Template::new(""))
            .func("json", json)
            .func("index", index)
            .func("label", label)
            .parse(&text)
            .map_err(|e| Failure::local(format!("template parsing error: {e}")))?;
        Ok(Self { template, text, originals })
    }

    /// Fills in the template with an object. A missing field of the object is an error, a missing key of a map inside it is
    /// not.
    pub fn render(&self, object: &Map<String, Json>) -> std::result::Result<String, Failure> {
        let known: Vec<&str> = object.keys().map(|key| omitted::name(key).unwrap_or(key)).collect();
        let fail = |why: String| {
            Failure::local(format!("template error: {why}"))
                .with_help(format!("the fields are: {}", known.join(", ")))
        };
        if let Some(unknown) = root_names(&self.text).into_iter().find(|name| !known.contains(&name.as_str()))
        {
            return Err(fail(format!("no field {unknown}")));
        }
        let value = self.originals.value(&Json::Object(object.clone()));
        let text = self.template.execute_to_string(&value).map_err(|e| fail(e.to_string()));
        self.originals.with(HashMap::clear);
        text
    }
}

/// The text with `\t` and `\n` outside of actions as the characters that they stand for, and with a function for Docker's one method.
fn characters(text: &str) -> String {
    let plain = |text: &str| text.replace("\\t", "\t").replace("\\n", "\n");
    let called = |text: &str| text.replace(".Label \"", "label .Label \"");
    pieces(text).into_iter().map(|(action, text)| if action { called(text) } else { plain(text) }).collect()
}

/// The names of the object's own fields in a template: `Name` for `.Name.First` if dot is the object, and for `$.Name`.
pub(super) fn root_names(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    // For each open block, whether dot is something other than the object.
    let mut open: Vec<bool> = Vec::new();
    for (_, action) in pieces(text).into_iter().filter(|(action, _)| *action) {
        let word = keyword(action);
        if let ("else", Some(last)) = (word, open.last_mut()) {
            *last = false;
        }
        let is_root = !open.contains(&true);
        match word {
            "if" => open.push(false),
            "range" | "with" | "define" | "block" => open.push(true),
            "end" => drop(open.pop()),
            _ => {}
        }
        for (before, name) in chains(action) {
            if is_root || before == '$' {
                names.push(name.to_owned());
            }
        }
    }
    names
}

/// The first field of each chain in an action, and the character before its first dot.
fn chains(action: &str) -> Vec<(char, &str)> {
    let mut found = Vec::new();
    let (mut quote, mut before) = (None, ' ');
    let mut chars = action.char_indices();
    while let Some((at, c)) = chars.next() {
        match (quote, c) {
            (None, '"' | '`' | '\'') => quote = Some(c),
            (Some('"' | '\''), '\\') => drop(chars.next()),
            (Some(open), _) if open == c => quote = None,
            (None, '.') if !(before.is_alphanumeric() || matches!(before, '_' | ')' | '"' | '`')) => {
                let rest = action.get(at + 1..).unwrap_or_default();
                let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
                if name.starts_with(|c: char| !c.is_numeric()) {
                    found.push((before, name));
                }
            }
            _ => {}
        }
        before = c;
    }
    found
}

fn string(text: impl AsRef<str>) -> Value {
    Value::String(text.as_ref().into())
}

/// As in Go, except that a missing key gives an empty string, since all maps contain strings.
fn index(args: &[Value]) -> Result<Value> {
    let mut value = argument("index", args, 0)?.clone();
    for key in args.iter().skip(1) {
        let is_map = matches!(value, Value::Map(_));
        value = match value.index(key)? {
            Value::Nil if is_map => string(""),
            found => found,
        };
    }
    Ok(value)
}

/// The label of that name or, where there are headings in place of labels, the last part of its name.
fn label(args: &[Value]) -> Result<Value> {
    match argument("label", args, 0)? {
        Value::Map(_) => index(args),
        Value::Nil => Ok(string("")),
        _ => {
            let name = text_of("label", args, 1)?;
            Ok(string(name.rsplit('.').next().unwrap_or_default().replace(['-', '_'], " ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(format: &str) -> std::result::Result<String, Failure> {
        let object = json!({
            "Name": "web",
            "Replicas": 3,
            "Labels": {"a.b": "c", "tier": "front"},
            "Ports": ["80/tcp", "443/tcp"],
            "Spec": {"Mode": {"Replicated": {"Replicas": 3}}},
        });
        let Json::Object(mut map) = object else { unreachable!() };
        map.insert("\0Hidden".into(), "".into());
        let empty = json!({"\0Count": 0, "\0Names": [], "Kept": 1});
        map.insert("Empty".into(), empty);
        map.insert("\0Absent".into(), json!({}));
        map.insert("Items".into(), json!([{"\0Name": "", "ID": 1}]));
        Format::parse(format)?.render(&map)
    }

    #[test]
    fn fields_functions_and_control_flow() {
        let table = [
            ("{{.Name}}\\t{{.Replicas}}", "web\t3"),
            ("{{json .Labels}}", r#"{"a.b":"c","tier":"front"}"#),
            ("{{json .Spec.Mode.Replicated.Replicas}}", "3"),
            (r#"{{index .Labels "a.b"}}"#, "c"),
            (r#"{{.Labels.none}}"#, "<no value>"),
            (r#"{{join .Ports ", "}}"#, "80/tcp, 443/tcp"),
            ("{{range .Ports}}<{{.}}>{{end}}", "<80/tcp><443/tcp>"),
            ("{{range $k, $p := .Ports}}{{$k}}={{$p}} {{end}}", "0=80/tcp 1=443/tcp "),
            ("{{if eq .Name \"web\"}}yes{{else}}no{{end}}", "yes"),
            (
                "{{upper .Name}} {{.Name | title}} {{truncate .Name 2}}|{{pad .Name 1 2}}|",
                "WEB Web we| web  |",
            ),
            ("{{printf \"%s-%d\" .Name .Replicas}}", "web-3"),
            ("{{len .Ports}}", "2"),
            ("{{.Labels}}", "map[a.b:c tier:front]"),
            ("{{.Ports}} {{.Spec}}", "[80/tcp 443/tcp] map[Mode:map[Replicated:map[Replicas:3]]]"),
            (r#"{{range .Ports}}{{.}}{{"\n"}}{{end}}"#, "80/tcp\n443/tcp\n"),
            (r#"{{join .Ports "\n"}}\n"#, "80/tcp\n443/tcp\n"),
            (r#"{{"a\tb"}}{{`\n`}}{{println .Name}}"#, "a\tb\\nweb\n"),
            (r#"{{index .Labels "none"}}|{{index .Ports 1}}"#, "|443/tcp"),
            ("{{slice .Name 1 2}}{{slice .Ports 1}}", "e[443/tcp]"),
            (r#"{{range split "a,b" ","}}<{{.}}>{{end}}"#, "<a><b>"),
            (r#"{{with .Labels.tier}}{{.}}{{else}}none{{end}}"#, "front"),
            (r#"{{if and .Name (not .Hidden)}}seen{{end}}"#, "seen"),
            ("{{$n := .Name}}{{range .Ports}}{{$n}}{{$.Replicas}}{{end}}", "web3web3"),
            (r#"{{"{{"}}.Name}}"#, "{{.Name}}"),
            (r#"{{.Labels.none}}"#, "<no value>"),
            // Fields that the JSON omits exist in templates, with empty values.
            ("<{{.Hidden}}> {{.Empty.Count}} {{.Empty.Names}} {{len .Empty.Names}}", "<> 0 [] 0"),
            ("{{json .Empty}} {{json .Hidden}}", r#"{"Kept":1} """#),
            (r#"{{join .Empty.Names ","}}"#, ""),
            ("{{json .Empty.Names}} {{.Absent}} {{json .Absent}}", "null map[] null"),
            ("{{json .Ports}}{{range .Items}}{{json .}}{{.ID}}{{end}}", r#"["80/tcp","443/tcp"]{"ID":1}1"#),
        ];
        for (format, want) in table {
            assert_eq!(render(format).map_err(|e| e.to_string()), Ok(want.to_owned()), "{format}");
        }
    }

    #[test]
    fn the_whole_object_keeps_its_order() {
        assert!(render("{{json .}}").is_ok_and(|t| t.starts_with(r#"{"Name":"web","Replicas":3,"#)));
    }

    #[test]
    fn an_unknown_field_names_the_known_ones() {
        let error = render("{{.Nmae}}").err().map(|e| e.to_string()).unwrap_or_default();
        assert!(
            error.starts_with("template error: no field Nmae\nthe fields are: Name, Replicas"),
            "{error}"
        );
        assert!(render("{{.Name").is_err());
        assert!(render("{{.Name}}{{end}}").is_err() && render("{{if .Name}}x").is_err());
        for (format, unknown) in
            [("{{if .Name}}{{.Nope}}{{end}}", "Nope"), ("{{range .Ports}}{{$.Nope}}{{end}}", "Nope")]
        {
            let error = render(format).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(error.starts_with(&format!("template error: no field {unknown}")), "{format}: {error}");
        }
        assert_eq!(
            render("{{range .Empty.Names}}{{.Nope}}{{end}}").ok().as_deref(),
            Some(""),
            "of each, if there is one"
        );
        assert!(
            render("{{with .Labels}}{{.tier}}{{else}}{{.Nope}}{{end}}").is_err(),
            "dot is the object again"
        );
        assert!(render(r#"{{.Name}}{{".Nope"}}{{`.Nope`}}"#).is_ok(), "text is no field");
    }
}
