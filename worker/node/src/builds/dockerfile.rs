//! Parses Dockerfiles into instructions. Their arguments are interpreted elsewhere.

use proto::error::ApiError;

use super::heredoc::Heredoc;

/// All instructions.
const WORDS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// Instructions that take options.
const WITH_FLAGS: [&str; 4] = ["ADD", "COPY", "FROM", "RUN"];

/// An instruction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instruction {
    /// Its name: `COPY`.
    pub word: String,
    /// Its options: `--from=build` is `("from", "build")`.
    pub flags: Vec<(String, String)>,
    /// Its arguments.
    pub rest: String,
    /// The whole instruction on one line.
    pub text: String,
    pub heredocs: Vec<Heredoc>,
}

impl Instruction {
    /// The value of an option.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Checks that it has no other options than these.
    ///
    /// # Errors
    /// Names the first unknown option.
    pub fn check_flags(&self, known: &[&str]) -> Result<(), ApiError> {
        let mut names = self.flags.iter().map(|(name, _)| name.as_str());
        match names.find(|name| !known.contains(name)) {
            None => Ok(()),
            Some(name @ ("network" | "security" | "device" | "parents" | "exclude" | "checksum")) => {
                Err(ApiError::unsupported(format!("the --{name} option requires BuildKit"))
                    .help("build with docker buildx, or leave it out"))
            }
            Some(name) => Err(ApiError::invalid(format!("unknown flag: --{name}"))),
        }
    }

    /// Its arguments, if they are a JSON list of strings.
    pub fn list(&self) -> Option<Vec<String>> {
        self.rest.starts_with('[').then(|| serde_json::from_str(&self.rest).ok()).flatten()
    }
}

/// Parses one instruction.
///
/// # Errors
/// The instruction is unknown, or has no arguments.
pub fn instruction(line: &str) -> Result<Instruction, String> {
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let word = word.to_ascii_uppercase();
    if !WORDS.contains(&word.as_str()) {
        return Err(format!("unknown instruction: {word}"));
    }
    let (mut rest, mut flags) = (rest.trim(), Vec::new());
    while WITH_FLAGS.contains(&word.as_str())
        && let Some(option) = rest.strip_prefix("--")
    {
        let (option, after) = option.split_once(char::is_whitespace).unwrap_or((option, ""));
        let (name, value) = option.split_once('=').unwrap_or((option, "true"));
        flags.push((name.to_owned(), value.to_owned()));
        rest = after.trim_start();
    }
    if rest.is_empty() {
        return Err(format!("{word} requires at least one argument"));
    }
    Ok(Instruction { word, flags, rest: rest.to_owned(), text: line.to_owned(), heredocs: Vec::new() })
}

/// Parses a whole file.
///
/// # Errors
/// A line is not valid; names the line.
pub fn parse(text: &str) -> Result<Vec<Instruction>, ApiError> {
    let mut escape = '\\';
    let (mut all, mut open, mut directives) = (Vec::new(), None::<(usize, String)>, true);
    let mut lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    while let Some((number, line)) = lines.next() {
        let trimmed = line.trim();
        if let Some(comment) = trimmed.strip_prefix('#') {
            let directive = comment.split_once('=').filter(|_| directives);
            match directive.map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim())) {
                Some((name, value)) if name == "escape" => {
                    escape = match value {
                        "`" => '`',
                        "\\" => '\\',
                        _ => {
                            return Err(wrong(number, &format!("invalid ESCAPE '{value}'. Must be ` or \\")));
                        }
                    };
                }
                // Parser directives that matter only to BuildKit.
                Some((name, _)) if matches!(name.as_str(), "syntax" | "check") => {}
                _ => directives = false,
            }
            continue;
        }
        directives = false;
        if trimmed.is_empty() {
            continue;
        }
        let (begin, mut whole) = open.take().unwrap_or((number, String::new()));
        let line = if whole.is_empty() { line.trim_start() } else { line };
        match line.trim_end().strip_suffix(escape) {
            Some(part) => {
                whole.push_str(part);
                open = Some((begin, whole));
            }
            None => {
                whole.push_str(line);
                let mut parsed = instruction(whole.trim()).map_err(|why| wrong(begin, &why))?;
                if matches!(parsed.word.as_str(), "RUN" | "COPY" | "ADD") && parsed.list().is_none() {
                    parsed.heredocs = Heredoc::announced(&parsed.rest);
                }
                for heredoc in &mut parsed.heredocs {
                    if !heredoc.read(lines.by_ref().map(|(_, line)| line)) {
                        return Err(wrong(
                            begin,
                            &format!("unterminated heredoc: no line is {}", heredoc.name),
                        ));
                    }
                }
                all.push(parsed);
            }
        }
    }
    if let Some((begin, whole)) = open {
        all.push(instruction(whole.trim()).map_err(|why| wrong(begin, &why))?);
    }
    Ok(all)
}

fn wrong(line: usize, why: &str) -> ApiError {
    ApiError::invalid(format!("dockerfile parse error on line {line}: {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn lines_go_on_and_comments_do_not_count() {
        let text = "# syntax=docker/dockerfile:1\n# a comment\nFROM busybox as one\n\nRUN echo a && \\\n  # why\n  echo b\n\
                    copy --from=one --chown=1:2 a b /c/\nCMD [\"x\", \"y\"]";
        let all = parse(text).unwrap();
        let parsed: Vec<_> = all.iter().map(|i| (i.word.as_str(), i.rest.as_str())).collect();
        assert_eq!(
            parsed,
            [
                ("FROM", "busybox as one"),
                ("RUN", "echo a &&   echo b"),
                ("COPY", "a b /c/"),
                ("CMD", "[\"x\", \"y\"]")
            ]
        );
        assert_eq!((all[2].flag("from"), all[2].flag("chown")), (Some("one"), Some("1:2")));
        assert_eq!(all[3].list().unwrap(), ["x", "y"]);
        assert!(all[2].check_flags(&["from"]).is_err() && all[2].check_flags(&["from", "chown"]).is_ok());
        let other = parse("# escape=`\nFROM x\nRUN a `\n b \\").unwrap();
        assert_eq!(other[1].rest, "a  b \\");
    }

    #[test]
    fn errors_name_their_line() {
        for (text, words) in
            [("FROM x\nFOO y", "line 2: unknown instruction: FOO"), ("FROM x\n\nRUN", "line 3: RUN requires")]
        {
            assert!(parse(text).unwrap_err().message.contains(words), "{text}");
        }
    }
}
