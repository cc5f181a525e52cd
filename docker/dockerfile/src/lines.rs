//! Divides a file into the texts of its instructions.

use crate::{Error, Result, heredoc::Heredoc, refuse};

/// The escape character, unless a directive chooses the other.
pub const BACKSLASH: char = '\\';

/// An instruction on one line, with the here-documents that follow it.
pub struct Line {
    /// Where it begins in the file.
    pub number: usize,
    pub text: String,
    pub heredocs: Vec<Heredoc>,
}

/// The escape character that the directives at the top of a file choose.
pub fn escape(file: &str) -> Result<char> {
    let directives = file.lines().map_while(|line| {
        let (name, value) = line.trim().strip_prefix('#')?.split_once('=')?;
        let name = ["escape", "syntax", "check"]
            .into_iter()
            .find(|known| name.trim().eq_ignore_ascii_case(known))?;
        Some((name, value.trim()))
    });
    match directives.filter(|(name, _)| *name == "escape").last() {
        None | Some((_, "\\")) => Ok(BACKSLASH),
        Some((_, "`")) => Ok('`'),
        Some((_, other)) => refuse!("invalid escape token '{other}' does not match ` or \\"),
    }
}

pub fn split(file: &str, escape: char) -> Result<Vec<Line>> {
    let mut physical = (1..).zip(file.split_inclusive('\n'));
    let mut lines = Vec::new();
    while let Some((number, first)) = physical.find(|(_, line)| has_content(line)) {
        let mut text = String::new();
        let mut next = Some(first);
        while let Some(part) = next {
            let part = part.trim_end_matches(['\r', '\n']);
            let continued = continued(part, escape);
            text += continued.unwrap_or(part);
            next = continued.and_then(|_| physical.find(|(_, line)| has_content(line))).map(|(_, line)| line);
        }
        let text = text.trim().to_owned();
        let mut heredocs = if may_have_heredocs(&text) { Heredoc::announced(&text) } else { Vec::new() };
        for heredoc in &mut heredocs {
            if !heredoc.read(physical.by_ref().map(|(_, line)| line)) {
                return Err(
                    Error(format!("unterminated heredoc: no line is {}", heredoc.name)).on_line(number)
                );
            }
        }
        lines.push(Line { number, text, heredocs });
    }
    Ok(lines)
}

fn has_content(line: &str) -> bool {
    line.trim_start().chars().next().is_some_and(|first| first != '#')
}

/// A line without the escape character that continues it.
fn continued(line: &str, escape: char) -> Option<&str> {
    line.trim_end_matches([' ', '\t']).strip_suffix(escape).filter(|rest| !rest.ends_with(escape))
}

fn may_have_heredocs(text: &str) -> bool {
    let word = text.split_whitespace().find(|word| !word.eq_ignore_ascii_case("ONBUILD"));
    word.is_some_and(|word| ["RUN", "COPY", "ADD"].iter().any(|known| word.eq_ignore_ascii_case(known)))
}

impl Error {
    pub(crate) fn on_line(self, number: usize) -> Self {
        Self(format!("dockerfile parse error on line {number}: {self}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(file: &str) -> Vec<String> {
        split(file, escape(file).unwrap()).unwrap().into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn lines_continue_over_comments_and_empty_ones() {
        assert_eq!(
            texts("# a\nRUN a && \\ \n  # why \\\n\n  b\r\nENV A=\\\\\nCMD c \\"),
            ["RUN a &&   b", "ENV A=\\\\", "CMD c"]
        );
    }

    #[test]
    fn escape_is_chosen_only_at_the_top() {
        assert_eq!(texts("# syntax=x\n# escape=`\nRUN a `\n b \\"), ["RUN a  b \\"]);
        assert_eq!(texts("# note\n# escape=`\nRUN a `\nRUN b"), ["RUN a `", "RUN b"]);
    }
}
