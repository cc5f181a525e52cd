//! `.dockerignore`. Clients already leave out the files that it names, except two that they always send; these are filtered
//! here.

use regex::Regex;

/// Whether the patterns exclude a path. The last pattern that matches it, or one of its parents, decides.
pub fn is_ignored(patterns: &str, path: &str) -> bool {
    let mut ignored = false;
    for line in patterns.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (negated, pattern) = match line.strip_prefix('!') {
            Some(pattern) => (true, pattern.trim()),
            None => (false, line),
        };
        if fits(pattern, path) {
            ignored = !negated;
        }
    }
    ignored
}

fn fits(pattern: &str, path: &str) -> bool {
    let mut text = "^".to_owned();
    let mut rest = pattern.trim_start_matches("./").trim_matches('/');
    while let Some(c) = rest.chars().next() {
        let (taken, part) = match c {
            _ if rest.starts_with("**/") => (3, "(.*/)?".to_owned()),
            _ if rest.starts_with("**") => (2, ".*".to_owned()),
            '*' => (1, "[^/]*".to_owned()),
            '?' => (1, "[^/]".to_owned()),
            c => (c.len_utf8(), regex::escape(&c.to_string())),
        };
        text.push_str(&part);
        rest = rest.get(taken..).unwrap_or_default();
    }
    text.push_str("(/.*)?$");
    Regex::new(&text).is_ok_and(|pattern| pattern.is_match(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_pattern_that_fits_counts() {
        for (patterns, path, expected) in [
            ("Dockerfile", "Dockerfile", true),
            ("*", "Dockerfile", true),
            ("*\n!Dockerfile", "Dockerfile", false),
            ("# Dockerfile\n\n", "Dockerfile", false),
            ("**/file", "a/b/file", true),
            ("a", "a/b/file", true),
            ("*.md", "a/b.md", false),
            ("/a/", "a", true),
        ] {
            assert_eq!(is_ignored(patterns, path), expected, "{patterns:?} {path}");
        }
    }
}
