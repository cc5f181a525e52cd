//! What a command of the takeover has said. Pure.

use std::time::Instant;

#[derive(Debug, Default)]
pub struct Report {
    pub text: String,
    pub has_succeeded: bool,
    /// When each line came.
    pub times: Vec<Instant>,
}

/// What the plan says of a service or a container.
#[derive(Debug)]
pub struct Entry<'a> {
    pub name: &'a str,
    /// The group with which it moves; none if it stays.
    pub group: Option<&'a str>,
    /// Its line, and the notes below it.
    pub text: String,
}

impl Report {
    pub fn entries(&self) -> Vec<Entry<'_>> {
        let mut entries: Vec<Entry<'_>> = Vec::new();
        let mut group = None;
        for (verb, object) in self.text.lines().filter_map(|line| line.split_at_checked(8)) {
            match verb.trim_end() {
                "move" | "back" => group = Some(object),
                "cannot" | "stays" => group = None,
                "" => {}
                _ => continue,
            }
            if let Some(member) = object.strip_prefix("service ").or(object.strip_prefix("container ")) {
                let name = member.split([':', ' ']).next().unwrap_or_default();
                entries.push(Entry { name, group, text: object.to_owned() });
            } else if let Some(last) = entries.last_mut().filter(|_| object.starts_with("  ")) {
                last.text += object;
            }
        }
        entries
    }

    /// The last line before a moment, and by how much.
    pub fn position(&self, moment: Instant) -> String {
        let last = self.text.lines().zip(&self.times).take_while(|(_, time)| **time <= moment).last();
        last.map(|(line, time)| format!("{:.1?} after {line:?}", moment - *time)).unwrap_or_default()
    }

    pub fn says_of(&self, name: &str, words: &str) -> bool {
        self.entries().iter().any(|entry| entry.name == name && entry.text.contains(words))
    }

    pub fn has_turned_back(&self, group: &str) -> bool {
        self.text.contains(&format!("{group} goes back to "))
            || self.text.contains(&format!("{group}, on its way to "))
    }

    pub fn says_down(&self, name: &str) -> bool {
        // A service that keeps crashing may just be running when the command looks. It is named as the cause then.
        let is_cause =
            |line: &str| line.contains(", on its way to ") && line.contains(&format!("service {name}: "));
        self.text.contains(&format!(" {name} is down\n")) || self.text.lines().any(is_cause)
    }

    /// The arguments of the commands that it names for what is between the two sides.
    pub fn remedies(&self) -> Vec<Vec<&str>> {
        let commands = self.text.lines().filter_map(|line| line.split_once("go on with: rnctl "));
        commands.map(|(_, command)| command.split(' ').collect()).collect()
    }
}
