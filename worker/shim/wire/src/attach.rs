//! The protocol on a connection to a shim after [`crate::Request::Attach`]: frames in both directions.
//!
//! A frame has a header of eight bytes, followed by its content. The header is that of Docker's multiplexed streams: the
//! kind, three zero bytes, and the length of the content as a big-endian 32-bit number. Kinds up to 2 are also Docker's.

/// Length of a header.
pub const FRAME_HEADER: usize = 8;
/// Maximum length of a frame's content in bytes.
pub const MAX_FRAME: usize = 64 * 1024;

/// The kind of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// To the shim: data for the program's standard input.
    Stdin = 0,
    /// From the shim: data from the program's standard output or its terminal.
    Stdout = 1,
    /// From the shim: data from its standard error.
    Stderr = 2,
    /// To the shim: close standard input. No content.
    CloseStdin = 16,
    /// To the shim: the size of the terminal, see [`resize`].
    Resize = 17,
    /// From the shim: the program has ended and all its output was sent. No content; the last frame.
    End = 18,
}

impl FrameKind {
    /// The kind with this number; `None` for kinds of later versions.
    pub fn of(number: u8) -> Option<Self> {
        use FrameKind::{CloseStdin, End, Resize, Stderr, Stdin, Stdout};
        [Stdin, Stdout, Stderr, CloseStdin, Resize, End].into_iter().find(|kind| *kind as u8 == number)
    }
}

/// The header for content of this length, which is at most [`MAX_FRAME`].
pub fn header(kind: FrameKind, length: usize) -> [u8; FRAME_HEADER] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [kind as u8, 0, 0, 0, a, b, c, d]
}

/// The content of a [`FrameKind::Resize`]: rows and columns.
pub fn resize(rows: u16, cols: u16) -> [u8; 4] {
    let ([a, b], [c, d]) = (rows.to_be_bytes(), cols.to_be_bytes());
    [a, b, c, d]
}

/// Parses the content of a [`FrameKind::Resize`]: rows and columns.
pub fn size_of(content: &[u8]) -> Option<(u16, u16)> {
    match content {
        [a, b, c, d] => Some((u16::from_be_bytes([*a, *b]), u16::from_be_bytes([*c, *d]))),
        _ => None,
    }
}

/// The frame is longer than [`MAX_FRAME`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooLong;

/// Parses a header: the kind, and the length of the content. A frame of unknown kind (`None`) must be skipped.
///
/// # Errors
/// The content is longer than allowed.
pub fn parse_header(header: [u8; FRAME_HEADER]) -> Result<(Option<FrameKind>, usize), TooLong> {
    let [kind, _, _, _, a, b, c, d] = header;
    let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).map_err(|_| TooLong)?;
    if length > MAX_FRAME { Err(TooLong) } else { Ok((FrameKind::of(kind), length)) }
}

/// Splits a stream of bytes into frames. Pure; an incomplete frame is kept for the next call.
#[derive(Debug, Default)]
pub struct Frames {
    rest: Vec<u8>,
}

impl Frames {
    /// Adds data and returns the frames that it completes, without those of unknown kinds.
    ///
    /// # Errors
    /// A frame is too long: the other side does not use this protocol.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<(FrameKind, Vec<u8>)>, TooLong> {
        self.rest.extend_from_slice(bytes);
        let (mut frames, mut at) = (Vec::new(), 0);
        while let Some(head) = self.rest.get(at..).and_then(|rest| rest.first_chunk::<FRAME_HEADER>()) {
            let (kind, length) = parse_header(*head)?;
            let begin = at + FRAME_HEADER;
            let Some(content) = self.rest.get(begin..begin + length) else { break };
            frames.extend(kind.map(|kind| (kind, content.to_vec())));
            at = begin + length;
        }
        self.rest.drain(..at);
        Ok(frames)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn frames_do_not_depend_on_how_they_were_read() {
        let mut bytes = Vec::new();
        let wanted = [
            (FrameKind::Stdin, b"hello".to_vec()),
            (FrameKind::Resize, resize(24, 80).to_vec()),
            (FrameKind::CloseStdin, Vec::new()),
        ];
        for (kind, content) in &wanted {
            bytes.extend(header(*kind, content.len()));
            bytes.extend(content);
        }
        // A frame of an unknown type, from a later version, is skipped.
        bytes.extend([99, 0, 0, 0, 0, 0, 0, 1, b'x']);
        for step in 1..bytes.len() {
            let mut frames = Frames::default();
            let found: Vec<_> = bytes.chunks(step).flat_map(|chunk| frames.push(chunk).unwrap()).collect();
            assert_eq!(found, wanted, "{step}");
        }
        assert_eq!(size_of(&wanted[1].1), Some((24, 80)));
        assert_eq!(Frames::default().push(&[1, 0, 0, 0, 255, 0, 0, 0]), Err(TooLong));
    }
}
