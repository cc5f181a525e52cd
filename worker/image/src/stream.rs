//! Layers and archives on their way to and from the disk.

use std::io::{self, BufReader, Read, Write};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{ImageError, Result, digest::hex};

/// How many pieces of an archive are buffered for the receiver.
const QUEUED_PIECES: usize = 16;
const PIECE_BYTES: usize = 64 << 10;
/// A file says how much memory it takes to decompress it. Those of `xz -9` take 65 MiB.
const MAX_XZ_MEMORY_KIB: u32 = 256 << 10;

/// An archive, piece by piece.
pub type Pieces = mpsc::Receiver<io::Result<Bytes>>;

/// A writer that sends its data in pieces.
pub struct PieceWriter {
    to: mpsc::Sender<io::Result<Bytes>>,
    piece: Vec<u8>,
}

impl Write for PieceWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(data);
        if self.piece.len() >= PIECE_BYTES {
            self.flush()?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE_BYTES));
        self.to.blocking_send(Ok(piece.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Runs `write` on a thread of its own, which may change its mounts, and returns what it writes. An error
/// ends the stream.
pub fn streamed(write: impl FnOnce(PieceWriter) -> io::Result<()> + Send + 'static) -> Result<Pieces> {
    let (to, pieces) = mpsc::channel(QUEUED_PIECES);
    let started = std::thread::Builder::new().name("files".to_owned()).spawn(move || {
        if let Err(error) = write(PieceWriter { to: to.clone(), piece: Vec::with_capacity(PIECE_BYTES) }) {
            let _ = to.blocking_send(Err(error));
        }
    });
    started
        .map_err(|error| ImageError::Io { what: "start a thread".to_owned(), cause: error.to_string() })?;
    Ok(pieces)
}

/// Reads the data that arrives on a channel.
pub struct Chunks {
    chunks: Pieces,
    rest: Bytes,
}

impl From<Pieces> for Chunks {
    fn from(chunks: Pieces) -> Self {
        Self { chunks, rest: Bytes::new() }
    }
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.chunks.blocking_recv() {
                None => return Ok(0),
                Some(chunk) => self.rest = chunk?,
            }
        }
        let count = buffer.len().min(self.rest.len());
        let taken = self.rest.split_to(count);
        buffer.get_mut(..count).unwrap_or_default().copy_from_slice(&taken);
        Ok(count)
    }
}

/// A reader that computes the digest of the data.
pub struct Digesting<R> {
    inner: R,
    digest: ring::digest::Context,
    passed: u64,
}

impl<R> Digesting<R> {
    pub fn new(inner: R) -> Self {
        Self { inner, digest: ring::digest::Context::new(&ring::digest::SHA256), passed: 0 }
    }

    /// Bytes read so far.
    pub fn passed(&self) -> u64 {
        self.passed
    }

    /// `sha256:…` of the data read so far.
    pub fn digest(&self) -> String {
        format!("sha256:{}", hex(self.digest.clone().finish().as_ref()))
    }

    /// `sha256:…` of all data.
    pub fn finish(self) -> String {
        format!("sha256:{}", hex(self.digest.finish().as_ref()))
    }
}

impl<R: Read> Read for Digesting<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.passed += u64::try_from(count).unwrap_or_default();
        self.digest.update(buffer.get(..count).unwrap_or_default());
        Ok(count)
    }
}

/// Decompresses gzip, zstd, xz and bzip2; other data is passed unchanged.
pub fn decompressed<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::new();
    input.by_ref().take(10).read_to_end(&mut magic)?;
    let input = BufReader::with_capacity(64 << 10, io::Cursor::new(magic.clone()).chain(input));
    Ok(match magic.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(input)),
        // pzstd starts with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::stream::read::Decoder::with_buffer(input)?)
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
            Box::new(lzma_rust2::XzReader::new_mem_limit(input, true, MAX_XZ_MEMORY_KIB))
        }
        // With the mark of the first block, since a tar begins with a file's name, which may begin with BZh.
        [b'B', b'Z', b'h', _, block @ ..] if block == b"1AY&SY" => {
            Box::new(bzip2::bufread::MultiBzDecoder::new(input))
        }
        _ => Box::new(input),
    })
}

/// The same for data that must be a tar. Otherwise the error names the format, without showing any content.
pub fn decompressed_tar<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut input = decompressed(input)?;
    let mut head = Vec::new();
    input.by_ref().take(tar_reader::BLOCK as u64).read_to_end(&mut head)?;
    let may_be_tar = match head.first_chunk::<{ tar_reader::BLOCK }>() {
        Some(block) => tar_reader::is_header(block) || block.iter().all(|byte| *byte == 0),
        // Too short to tell. If it is only zeros, leave the error to the tar reader.
        None => head.iter().all(|byte| *byte == 0),
    };
    if !may_be_tar {
        return Err(io::Error::other(format!("not a tar, but {}", super::kind::describe(&head))));
    }
    Ok(Box::new(io::Cursor::new(head).chain(input)))
}

/// Whether the data are a tar that is not empty, compressed or not. Zeros are an empty tar, but also the start of other files.
pub fn begins_with_tar_entry(input: impl Read) -> bool {
    let mut head = [0; tar_reader::BLOCK];
    let read = decompressed(input).and_then(|mut input| input.read_exact(&mut head));
    read.is_ok() && tar_reader::is_header(&head)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn compression_is_detected_by_magic() {
        let content = b"some content".repeat(1000);
        let zstd = zstd::encode_all(content.as_slice(), 1).unwrap();
        // pzstd writes a skippable frame with four bytes before each data frame, which contain the size of that frame.
        let skipped = [&[0x50, 0x2a, 0x4d, 0x18, 4, 0, 0, 0][..], &[9; 4]].concat();
        let parallel = [skipped.as_slice(), &zstd, &skipped, &zstd].concat();
        let twice = content.repeat(2);
        for (bytes, want) in [(&content, &content), (&zstd, &content), (&parallel, &twice)] {
            let mut got = Vec::new();
            decompressed(bytes.as_slice()).unwrap().read_to_end(&mut got).unwrap();
            assert!(got == *want);
        }
    }
}
