//! The functions for text that Docker adds to Go's templates, in `--format` and in the tags of log lines.

use gotmpl::{Result, Template, TemplateError, Value};

pub fn of_docker(template: Template) -> Template {
    template
        .func("join", join)
        .func("lower", |args| Ok(string(text_of("lower", args, 0)?.to_lowercase())))
        .func("upper", |args| Ok(string(text_of("upper", args, 0)?.to_uppercase())))
        .func("title", title)
        .func("split", split)
        .func("pad", pad)
        .func("truncate", truncate)
}

fn string(text: impl AsRef<str>) -> Value {
    Value::String(text.as_ref().into())
}

pub fn argument<'a>(name: &str, args: &'a [Value], k: usize) -> Result<&'a Value> {
    args.get(k).ok_or_else(|| TemplateError::Exec(format!("{name} needs {} arguments", k + 1)))
}

pub fn text_of(name: &str, args: &[Value], k: usize) -> Result<String> {
    argument(name, args, k).map(ToString::to_string)
}

fn number(name: &str, args: &[Value], k: usize) -> Result<usize> {
    let number = argument(name, args, k)?.as_int().and_then(|n| usize::try_from(n).ok());
    number.ok_or_else(|| TemplateError::Exec(format!("{name} needs a number of characters")))
}

fn join(args: &[Value]) -> Result<Value> {
    let separator = text_of("join", args, 1)?;
    match argument("join", args, 0)? {
        Value::List(items) => {
            let texts: Vec<String> = items.iter().map(ToString::to_string).collect();
            Ok(string(texts.join(&separator)))
        }
        // A missing list.
        Value::Nil => Ok(string("")),
        // swarmkit's form, with the separator first.
        Value::String(_) => super::join(args),
        _ => Err(TemplateError::Exec("join needs a list".into())),
    }
}

fn title(args: &[Value]) -> Result<Value> {
    let text = text_of("title", args, 0)?;
    let mut out = String::with_capacity(text.len());
    let mut first = true;
    for c in text.chars() {
        if first {
            out.extend(c.to_uppercase())
        } else {
            out.push(c)
        }
        first = c.is_whitespace();
    }
    Ok(string(out))
}

fn split(args: &[Value]) -> Result<Value> {
    let (text, separator) = (text_of("split", args, 0)?, text_of("split", args, 1)?);
    Ok(Value::List(text.split(separator.as_str()).map(string).collect()))
}

fn pad(args: &[Value]) -> Result<Value> {
    let text = text_of("pad", args, 0)?;
    if text.is_empty() {
        return Ok(string(text));
    }
    let (before, after) = (number("pad", args, 1)?, number("pad", args, 2)?);
    Ok(string(format!("{}{text}{}", " ".repeat(before.min(MAX_PAD)), " ".repeat(after.min(MAX_PAD)))))
}

/// Maximum number of spaces that `pad` adds on one side.
const MAX_PAD: usize = 10_000;

fn truncate(args: &[Value]) -> Result<Value> {
    let (text, length) = (text_of("truncate", args, 0)?, number("truncate", args, 1)?);
    Ok(string(text.chars().take(length).collect::<String>()))
}
