//! An instruction within a stage.

use crate::{
    Copy, Result, Run, Setting,
    arguments::{first_word, words},
    flags::Flags,
    lines::{self, BACKSLASH, Line},
    refuse,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instruction {
    /// As it was written, on one line.
    pub text: String,
    pub command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Arg(Vec<Argument>),
    Run(Run),
    /// `COPY` or `ADD`.
    Copy(Copy),
    Set(Setting),
}

/// A variable that `ARG` declares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Argument {
    pub name: String,
    pub default: Option<String>,
}

impl Instruction {
    /// Parses instructions outside of a file: an image's triggers, or the changes of `commit` and `import`.
    ///
    /// # Errors
    /// One is not valid, or begins a stage.
    pub fn parse_all(text: &str) -> Result<Vec<Self>> {
        lines::split(text, BACKSLASH)?.into_iter().map(|line| Self::parse(line, BACKSLASH)).collect()
    }

    pub(crate) fn parse(line: Line, escape: char) -> Result<Self> {
        let (word, rest) = first_word(&line.text);
        let word = word.to_ascii_uppercase();
        let (mut flags, rest) = Flags::parse(rest, escape);
        let command = match word.as_str() {
            "ARG" => Command::Arg(arguments(rest, escape)?),
            "RUN" => Command::Run(Run::parse(&mut flags, rest, &line.heredocs)?),
            "COPY" | "ADD" => Command::Copy(Copy::parse(word == "ADD", &mut flags, rest, &line.heredocs)?),
            _ => Command::Set(Setting::parse(&word, &mut flags, rest, &line.heredocs, escape)?),
        };
        flags.finish()?;
        if rest.is_empty() {
            refuse!("{word} requires at least one argument");
        }
        Ok(Self { text: line.text, command })
    }

    /// The stages and images that it takes files from.
    pub fn sources(&self) -> Vec<&str> {
        match &self.command {
            Command::Copy(copy) => copy.from.as_deref().into_iter().collect(),
            Command::Run(run) => run.sources(),
            Command::Arg(_) | Command::Set(_) => Vec::new(),
        }
    }
}

fn arguments(text: &str, escape: char) -> Result<Vec<Argument>> {
    let argument = |word: &str| match word.split_once('=') {
        Some(("", _)) => refuse!("ARG names can not be blank"),
        Some((name, default)) => Ok(Argument { name: name.to_owned(), default: Some(default.to_owned()) }),
        None => Ok(Argument { name: word.to_owned(), default: None }),
    };
    words(text, escape).map(argument).collect()
}
