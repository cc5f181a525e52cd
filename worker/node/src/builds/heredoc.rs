//! Here-documents of `RUN`, `COPY` and `ADD`.

/// The lines between an instruction and its delimiter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Heredoc {
    /// As the instruction has it: `<<-"EOF"`.
    pub marker: String,
    pub name: String,
    /// With the tabs that `<<-` removes.
    pub raw: String,
    /// The name has no quotes, so `COPY` fills in variables.
    pub expands: bool,
    strips_tabs: bool,
}

impl Heredoc {
    /// Those that these arguments announce, still empty.
    pub fn announced(arguments: &str) -> Vec<Self> {
        let (mut all, mut words) = (Vec::new(), words(arguments).into_iter());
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

    /// Takes its lines; false if the delimiter does not come.
    pub fn read<'a>(&mut self, lines: impl Iterator<Item = &'a str>) -> bool {
        for line in lines {
            if self.stripped(line) == self.name {
                return true;
            }
            self.raw.extend([line, "\n"]);
        }
        false
    }

    pub fn content(&self) -> String {
        self.raw.split_inclusive('\n').map(|line| self.stripped(line)).collect()
    }

    fn stripped<'a>(&self, line: &'a str) -> &'a str {
        if self.strips_tabs { line.trim_start_matches('\t') } else { line }
    }
}

/// Splits at spaces outside of quotes, and keeps the quotes.
fn words(text: &str) -> Vec<&str> {
    let (mut quote, mut is_escaped) = (None, false);
    let is_gap = |c: char| {
        match (std::mem::take(&mut is_escaped), quote, c) {
            (true, ..) => {}
            (_, None | Some('"'), '\\') => is_escaped = true,
            (_, None, '"' | '\'') => quote = Some(c),
            (_, Some(open), c) if open == c => quote = None,
            (_, None, c) => return c.is_whitespace(),
            (_, Some(_), _) => {}
        }
        false
    };
    text.split(is_gap).filter(|word| !word.is_empty()).collect()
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
