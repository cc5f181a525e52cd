//! Lists: a table by default, or what `--format` and `-q` ask for.

use clap::Args;
use serde_json::{Map, Value};

use super::{
    emit, omitted, table,
    template::{Format, root_names},
};
use crate::{config::Config, exit::Failure};

/// The fields of one line, which templates can use.
pub type Row = Map<String, Value>;

/// A kind of list.
pub struct Listing {
    /// The template of the default table, without `table `.
    pub table: &'static str,
    /// The template for `-q`.
    pub quiet: &'static str,
    /// The user's default format.
    pub configured: fn(Config) -> Option<String>,
    /// Column headings by field.
    pub headings: &'static [(&'static str, &'static str)],
}

/// How a list is printed.
#[derive(Debug, Clone, Default, Args)]
pub struct ListFlags {
    /// Print only ids
    #[arg(short, long)]
    pub quiet: bool,
    /// 'table' (default), 'json' (one object per line), 'table TEMPLATE' or 'TEMPLATE', a Go template
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<String>,
}

impl ListFlags {
    /// Whether the template uses this field.
    pub fn uses(&self, field: &str) -> bool {
        self.format.iter().flat_map(|format| root_names(format)).any(|name| name == field)
    }
}

/// The output format.
enum Style {
    Table(String),
    Lines(String),
    Json,
}

impl Listing {
    fn style(&self, flags: &ListFlags) -> Style {
        match flags.format.as_deref() {
            None | Some("table" | "") if flags.quiet => Style::Lines(self.quiet.into()),
            None | Some("table" | "") => Style::Table(self.table.into()),
            Some("json") => Style::Json,
            Some(format) => match format.strip_prefix("table ") {
                Some(rest) => Style::Table(rest.trim_start().into()),
                None => Style::Lines(format.into()),
            },
        }
    }

    /// The complete output.
    pub fn render(&self, rows: &[Row], flags: &ListFlags) -> Result<String, Failure> {
        match self.style(flags) {
            Style::Json => {
                let mut text = String::new();
                for row in rows {
                    text += &serde_json::to_string(&omitted::printed(row))
                        .map_err(|e| Failure::local(e.to_string()))?;
                    text.push('\n');
                }
                Ok(text)
            }
            Style::Lines(format) => {
                let format = Format::parse(&format)?;
                let mut text = String::new();
                for row in rows {
                    text += &format.render(row)?;
                    text.push('\n');
                }
                Ok(text)
            }
            Style::Table(format) => {
                let format = Format::parse(&format)?;
                let mut lines = vec![format.render(&self.heading(rows.first()))?];
                for row in rows {
                    lines.push(format.render(row)?);
                }
                Ok(table::align(&lines))
            }
        }
    }

    /// The fields for the heading line. A field without a heading uses its name.
    fn heading(&self, row: Option<&Row>) -> Row {
        let mut heading = Row::new();
        for (key, value) in row.into_iter().flatten() {
            let field = omitted::name(key).unwrap_or(key);
            // A flag such as `.Self` is only used in conditions and has no heading.
            let text = if value.is_boolean() { Value::Bool(false) } else { field.to_uppercase().into() };
            heading.insert(field.to_owned(), text);
        }
        for (field, text) in self.headings {
            heading.insert((*field).into(), if text.is_empty() { false.into() } else { (*text).into() });
        }
        heading
    }

    /// The flags, with the user's own format where they ask for none.
    pub fn resolved(&self, flags: &ListFlags) -> ListFlags {
        let mut flags = flags.clone();
        if flags.format.is_none() && !flags.quiet {
            flags.format = (self.configured)(Config::load());
        }
        flags
    }

    /// Like [`Self::resolved`], with one more field in front of a table that the command line has not described.
    pub fn with_first_column(&self, field: &str, flags: &ListFlags) -> ListFlags {
        self.with_table(flags, |table| format!("{{{{.{field}}}}}\\t{table}"))
    }

    /// The same with one more field at the end.
    pub fn with_last_column(&self, field: &str, flags: &ListFlags) -> ListFlags {
        self.with_table(flags, |table| format!("{table}\\t{{{{.{field}}}}}"))
    }

    fn with_table(&self, flags: &ListFlags, change: impl FnOnce(&str) -> String) -> ListFlags {
        let mut resolved = self.resolved(flags);
        if let (None | Some("table"), Style::Table(table)) = (flags.format.as_deref(), self.style(&resolved))
        {
            resolved.format = Some(format!("table {}", change(&table)));
        }
        resolved
    }

    /// Whether it prints as a table.
    pub fn is_table(&self, flags: &ListFlags) -> bool {
        matches!(self.style(&self.resolved(flags)), Style::Table(_))
    }

    /// Prints the list.
    pub fn print(&self, rows: &[Row], flags: &ListFlags) -> Result<(), Failure> {
        emit(&self.render(rows, &self.resolved(flags))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const LIST: Listing = Listing {
        table: "{{.ID}}{{if .Self}} *{{end}}\\t{{.Name}}",
        quiet: "{{.ID}}",
        configured: |_| None,
        headings: &[("ID", "THING ID"), ("Name", "NAME"), ("Self", "")],
    };

    #[test]
    fn fields_of_a_template_are_found() {
        let uses = |format: &str| ListFlags { format: Some(format.into()), quiet: false }.uses("Size");
        assert!(uses("{{.Size}}") && uses("table {{.ID}}\\t{{if .Size}}x{{end}}"));
        assert!(!uses("{{.ID}} Size") && !uses("json") && !ListFlags::default().uses("Size"));
    }

    fn rows() -> Vec<Row> {
        [
            json!({"ID": "a1", "Name": "x", "Self": true, "Scope": "swarm"}),
            json!({"ID": "b2", "Name": "y", "Self": false, "Scope": "local"}),
        ]
        .into_iter()
        .filter_map(|v| v.as_object().cloned())
        .collect()
    }

    fn render(quiet: bool, format: Option<&str>) -> String {
        LIST.render(&rows(), &ListFlags { quiet, format: format.map(str::to_owned) })
            .unwrap_or_else(|e| format!("failed: {e}"))
    }

    #[test]
    fn formats() {
        assert_eq!(render(false, None), "THING ID   NAME\na1 *       x\nb2         y\n");
        assert_eq!(render(false, Some("table")), render(false, None));
        assert_eq!(render(true, None), "a1\nb2\n");
        assert_eq!(render(false, Some("{{.Name}} {{.Scope}}")), "x swarm\ny local\n");
        assert_eq!(
            render(false, Some("table {{.Name}}\\t{{.Scope}}")),
            "NAME      SCOPE\nx         swarm\ny         local\n"
        );
        assert_eq!(
            render(false, Some("json")).lines().next(),
            Some(r#"{"ID":"a1","Name":"x","Self":true,"Scope":"swarm"}"#)
        );
    }

    #[test]
    fn an_empty_list_has_its_headings() {
        let text = LIST.render(&[], &ListFlags::default()).unwrap_or_default();
        assert_eq!(text, "THING ID   NAME\n");
    }
}
