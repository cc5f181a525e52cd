//! Here-documents of `RUN`, `COPY` and `ADD`.

use crate::{arguments::words, lines::BACKSLASH};

/// The lines between an instruction and its delimiter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Heredoc {
    /// As the instruction has it: `<<-"EOF"`.
    pub marker: String,
    pub name: String,
    /// With the tabs that `<<-` removes.
    raw: String,
    /// The name has no quotes, so `COPY` fills in variables.
    pub expands: bool,
    strips_tabs: bool,
}

impl Heredoc {
    /// Those that these arguments announce, still empty.
    pub fn announced(arguments: &str) -> Vec<Self> {
        let (mut all, mut words) = (Vec::new(), words(arguments, BACKSLASH));
        // Within `$(( … ))`, the sign shifts.
        let mut is_arithmetic = false;
        while let Some(word) = words.next() {
            is_arithmetic = (is_arithmetic || word.contains("((")) && !word.contains("))");
            let after = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<");
            let Some(after) = after.filter(|after| !is_arithmetic && !after.contains('<')) else { continue };
            let (strips_tabs, written) = after.strip_prefix('-').map_or((false, after), |rest| (true, rest));
            let (marker, written) = match written {
                "" => words.next().map_or((word.into(), ""), |next| (format!("{word} {next}"), next)),
                written => (word.to_owned(), written),
            };
            let name = written.replace(['"', '\'', '\\'], "");
            if !name.is_empty() {
                all.push(Self { marker, expands: name == written, name, raw: String::new(), strips_tabs });
            }
        }
        all
    }

    /// Takes its lines, which have their ends; false if the delimiter does not come.
    pub fn read<'a>(&mut self, lines: impl Iterator<Item = &'a str>) -> bool {
        for line in lines {
            if self.stripped(line.trim_end_matches(['\r', '\n'])) == self.name {
                return true;
            }
            self.raw += line;
        }
        false
    }

    pub fn content(&self) -> String {
        self.raw.split_inclusive('\n').map(|line| self.stripped(line)).collect()
    }

    /// Appends the documents to the text of their instruction, as they stand in a file.
    pub fn appended(text: &str, all: &[Self]) -> String {
        all.iter().fold(text.to_owned(), |text, heredoc| format!("{text}\n{}{}", heredoc.raw, heredoc.name))
    }

    fn stripped<'a>(&self, line: &'a str) -> &'a str {
        if self.strips_tabs { line.trim_start_matches('\t') } else { line }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shells_redirection_announces_a_document() {
        let names = |text| {
            Heredoc::announced(text).into_iter().map(|doc| (doc.name, doc.expands)).collect::<Vec<_>>()
        };
        assert_eq!(
            names("cat <<A > a && cat 3<<-'B' << \"C\""),
            [("A".into(), true), ("B".into(), false), ("C".into(), false)]
        );
        assert_eq!(names("echo '<<A' \" <<B\" $(( 1 << 2 )) <<<word"), []);
    }
}
