//! `.dockerignore`: which files are left out of a build context. `COPY` has the same patterns.

use std::str::FromStr;

use regex::Regex;

/// The name of the file, in the context's root.
pub const FILE: &str = ".dockerignore";

/// The patterns of a file. Paths are relative to the context's root, without `.` and `..`.
#[derive(Debug, Clone, Default)]
pub struct Patterns(Vec<Pattern>);

#[derive(Debug, Clone)]
struct Pattern {
    /// Matches a path and everything below it.
    regex: Regex,
    /// What comes before the first wildcard.
    prefix: String,
    /// It begins with `!`.
    is_exception: bool,
}

impl FromStr for Patterns {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lines = text.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#'));
        let parse =
            |line: &str| Pattern::parse(line).ok_or_else(|| format!("syntax error in pattern {line:?}"));
        lines.map(str::trim).filter(|line| !line.is_empty()).map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl Patterns {
    /// Whether a path is left out. The last pattern that matches it, or one of its parents, decides.
    pub fn excludes(&self, path: &str) -> bool {
        self.0.iter().rfind(|pattern| pattern.regex.is_match(path)).is_some_and(|last| !last.is_exception)
    }

    /// Whether an exception may match something below a directory. If not, an excluded one need not be read.
    pub fn may_include_below(&self, dir: &str) -> bool {
        let dir = format!("{dir}/");
        let mut exceptions = self.0.iter().filter(|pattern| pattern.is_exception);
        exceptions.any(|Pattern { prefix, .. }| prefix.starts_with(&dir) || dir.starts_with(prefix))
    }
}

/// A pattern for one name: Go's `filepath.Match`.
pub struct Glob(Regex);

impl Glob {
    /// Whether a text has wildcards.
    pub fn is_in(text: &str) -> bool {
        text.contains(['*', '?', '['])
    }

    pub fn parse(pattern: &str) -> Option<Self> {
        Regex::new(&format!("(?s)^{}$", translated(pattern)?)).ok().map(Self)
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

impl Pattern {
    fn parse(line: &str) -> Option<Self> {
        let (is_exception, line) = line.strip_prefix('!').map_or((false, line), |rest| (true, rest.trim()));
        let pattern = Some(line).filter(|line| !line.is_empty()).map(clean)?;
        let regex = translated(&pattern)?;
        let prefix = pattern.split(['*', '?', '[', '\\']).next().unwrap_or_default().to_owned();
        Some(Self { regex: Regex::new(&format!("(?s)^{regex}(/.*)?$")).ok()?, prefix, is_exception })
    }
}

/// Go's `filepath.Match`, and `**` for any number of directories, as a regular expression.
fn translated(pattern: &str) -> Option<String> {
    let (mut regex, mut chars) = (String::new(), pattern.chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '*' if chars.next_if_eq(&'*').is_some() => {
                chars.next_if_eq(&'/');
                regex += if chars.peek().is_none() { ".*" } else { "(.*/)?" };
            }
            '*' => regex += "[^/]*",
            '?' => regex += "[^/]",
            '\\' => regex += &literal(chars.next()?),
            '[' => {
                regex += if chars.next_if_eq(&'^').is_some() { "[^" } else { "[" };
                loop {
                    match chars.next()? {
                        ']' => break regex += "]",
                        '-' => regex += "-",
                        '\\' => regex += &literal(chars.next()?),
                        c => regex += &literal(c),
                    }
                }
            }
            c => regex += &literal(c),
        }
    }
    Some(regex)
}

fn literal(c: char) -> String {
    regex::escape(c.encode_utf8(&mut [0; 4]))
}

/// A path without `.`, `..` and needless slashes; `.` if nothing is left.
pub fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_matching_pattern_decides() {
        for (patterns, path, expected) in [
            ("\u{feff}Dockerfile\r\n", "Dockerfile", true),
            ("*", "Dockerfile", true),
            ("*\n! Dockerfile", "Dockerfile", false),
            ("# Dockerfile\n\n", "Dockerfile", false),
            ("**/file", "a/b/file", true),
            ("**/file", "file", true),
            ("a/**", "a", false),
            ("a", "a/b/file", true),
            ("a\n!a/b", "a/b/file", false),
            ("*.md", "a/b.md", false),
            ("/a/", "a", true),
            ("./b/../a", "a", true),
            (".", "a", false),
            ("*.py[cod]", "a.pyc", true),
            ("[^a-c]?", "b1", false),
            (r"\*+", "*+", true),
        ] {
            assert_eq!(patterns.parse::<Patterns>().unwrap().excludes(path), expected, "{patterns:?} {path}");
        }
    }

    #[test]
    fn bad_pattern_is_named() {
        for bad in ["!", "a[", "a[z-a]"] {
            assert!(bad.parse::<Patterns>().unwrap_err().contains(bad), "{bad}");
        }
    }

    #[test]
    fn excluded_directory_is_only_read_for_exceptions() {
        let patterns: Patterns = "*\n!src/a/*.rs".parse().unwrap();
        assert_eq!(
            ["src", "src/a/b", "src/b", "s"].map(|dir| patterns.may_include_below(dir)),
            [true, true, false, false]
        );
    }
}
