//! What lets a log server join the parts of a long line.

use proto::model::ContainerId;
use shim_wire::Stream;

use crate::LogLine;

#[derive(Clone)]
pub(super) struct Part {
    pub id: ContainerId,
    pub ordinal: u64,
}

/// For standard output and error: the next part of the long line that is being sent.
#[derive(Default)]
pub(super) struct SplitLines([Option<Part>; 2]);

impl SplitLines {
    /// None if the line is whole.
    pub fn part(&self, line: &LogLine) -> Option<Part> {
        let first = || line.partial.then(|| Part { id: ContainerId::random(), ordinal: 1 });
        self.0[usize::from(line.stream == Stream::Stderr)].clone().or_else(first)
    }

    pub fn note_sent(&mut self, line: &LogLine, part: Option<Part>) {
        let next = part.filter(|_| line.partial).map(|part| Part { ordinal: part.ordinal + 1, ..part });
        self.0[usize::from(line.stream == Stream::Stderr)] = next;
    }
}
