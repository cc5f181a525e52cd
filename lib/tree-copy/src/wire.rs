//! The messages of a pass. The target asks, and the source answers in the same order.
//!
//! Each message is its length in four bytes, and its encoding by postcard. Nodes of different releases
//! exchange them, so variants are only appended, and fields never change.

use std::{
    ffi::OsString,
    io::{self, Read, Write},
    ops::Range,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    chunks::Chunk,
    error::{Error, Result},
    walk::{Entry, Inode},
};

/// Only an entry with very many attributes comes near this.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// The most entries in the answer to one [`Request::List`].
pub const BATCH_ENTRIES: usize = 256;

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Answered by the next entries, and [`Reply::Done`]. Less than a full batch is the last.
    List,
    /// Answered by what differs from `known` in this part of a file, and [`Reply::Done`] or
    /// [`Reply::Vanished`].
    Read { path: OsString, inode: Inode, range: Range<u64>, known: Vec<Chunk> },
    /// Answered by [`Reply::Done`], after which the socket is free for other use.
    End,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Entry(Entry),
    /// The chunk's bytes follow the message.
    Data(Chunk),
    Hole(Range<u64>),
    Done,
    Vanished,
    /// The source's last message.
    Failed(String),
}

pub fn write(output: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    output.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    output.write_all(&bytes)
}

pub fn read<T: DeserializeOwned>(input: &mut impl Read) -> Result<T> {
    let mut length = [0; 4];
    input.read_exact(&mut length).map_err(Error::Stream)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(malformed("a message that is too long"));
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes).map_err(Error::Stream)?;
    postcard::from_bytes(&bytes).map_err(|_| malformed("a message that cannot be read"))
}

pub fn malformed(what: &str) -> Error {
    Error::Malformed(format!("the other end of the copy has sent {what}"))
}
