//! Multiplexes standard output and standard error on one stream: each piece has a header of eight bytes with its stream and
//! length.

/// The stream of a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// An error message of the daemon; clients stop there and report it.
    Failure,
}

impl Output {
    const fn number(self) -> u8 {
        match self {
            Output::Stdout => 1,
            Output::Stderr => 2,
            Output::Failure => 3,
        }
    }
}

/// Length of a header.
pub const HEAD: usize = 8;

/// Parses a header: the stream, and the length of the data. `None` if it is not valid.
pub fn head(head: &[u8; HEAD]) -> Option<(Output, usize)> {
    let [number, 0, 0, 0, len @ ..] = *head else { return None };
    let output = match number {
        // Docker treats echoed standard input as output.
        0 | 1 => Output::Stdout,
        2 => Output::Stderr,
        3 => Output::Failure,
        _ => return None,
    };
    Some((output, usize::try_from(u32::from_be_bytes(len)).ok()?))
}

/// Adds a header to the data; very long data becomes several pieces.
pub fn frame(output: Output, data: &[u8]) -> Vec<u8> {
    let mut framed = Vec::with_capacity(data.len() + HEAD);
    for piece in data.chunks(u32::MAX as usize) {
        let len = u32::try_from(piece.len()).unwrap_or(u32::MAX);
        framed.extend_from_slice(&[output.number(), 0, 0, 0]);
        framed.extend_from_slice(&len.to_be_bytes());
        framed.extend_from_slice(piece);
    }
    framed
}

/// Media type of a multiplexed stream.
pub const MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";
/// Media type of an unframed stream; before API version 1.42 also of a multiplexed one.
pub const RAW: &str = "application/vnd.docker.raw-stream";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_says_whose_it_is_and_how_long() {
        assert_eq!(head(&[2, 0, 0, 0, 0, 0, 1, 44]), Some((Output::Stderr, 300)));
        assert_eq!((head(&[4, 0, 0, 0, 0, 0, 0, 1]), head(b"no head.")), (None, None));
        assert_eq!(frame(Output::Stdout, b"ab"), [1, 0, 0, 0, 0, 0, 0, 2, b'a', b'b']);
        assert_eq!(frame(Output::Stderr, &[7; 300])[..8], [2, 0, 0, 0, 0, 0, 1, 44]);
        assert_eq!(frame(Output::Stderr, b""), b"");
    }
}
