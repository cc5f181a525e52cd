//! Reads Dockerfiles as BuildKit does. Pure.
//!
//! `lines` joins continued lines and takes their `heredoc`s, `instruction` parses each with its `flags` and `arguments`, and
//! `stages` groups them. Variables stay in the parsed values until a build reaches the instruction and has them `expand`ed.

mod arguments;
mod copy;
mod expand;
mod flags;
mod heredoc;
mod instruction;
mod lines;
mod mount;
mod run;
mod setting;
mod stages;

pub use arguments::CommandLine;
pub use copy::{Copy, Document};
pub use expand::{Expander, Variables};
pub use instruction::{Argument, Command, Instruction};
pub use mount::{Attributes, Mount, MountKind};
pub use run::{Network, Run, Script};
pub use setting::{Healthcheck, Setting};
pub use stages::{Base, Dockerfile, Stage};

/// What is wrong with a Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

pub type Result<T> = std::result::Result<T, Error>;

/// Returns early with an [`Error`].
macro_rules! refuse {
    ($($message:tt)*) => { return Err(crate::Error(format!($($message)*))) };
}
use refuse;

/// Parses the bytes and expands all that can be, for the fuzz target and a short test.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    let Ok(file) = Dockerfile::parse(&String::from_utf8_lossy(bytes)) else { return };
    let variables = Variables::from([("X".to_owned(), "a.b/é".to_owned())]);
    let expander = Expander::new(file.escape, &variables);
    let _ = file.needed_for(file.stages.len() - 1, &expander);
    for instruction in file.stages.iter().flat_map(|stage| &stage.instructions) {
        match &instruction.command {
            Command::Set(setting) => drop(setting.expanded(&expander)),
            Command::Copy(copy) => drop(copy.expanded(&expander)),
            Command::Run(run) => drop(run.mounts(&expander)),
            Command::Arg(_) => {}
        }
    }
}

#[test]
fn dockerfile_is_parsed_or_refused() {
    let seed = "# escape=`\nFROM a:1 AS b\nENV Y=\"y z\" Z=${X:-${Y+'w'}}${X##*.}${X//a?/b} `\n  W=$Z\nFROM b\n\
                COPY --from=b --chown='1' /x /y\nCOPY <<-A /a\n\t$X\nA\nRUN --mount=type=cache,dst=/c,mode=7 [\"a\"]\n\
                EXPOSE 1-3/udp\nHEALTHCHECK --retries=1 CMD a\nONBUILD RUN <<B\nB";
    smoke::smoke([seed], 1500, fuzz);
}
