//! The end that has the copy. It does not trust the source: nothing outside of its directory is touched.
//!
//! Two threads keep both disks and the link busy. `requester` compares the listing with the tree and asks for
//! content, without waiting for the answers. `receiver` takes those, in the order of the [`Step`]s that it is
//! handed.

mod receiver;
mod requester;

use std::{
    fs::{DirBuilder, File},
    net::Shutdown,
    ops::Range,
    os::unix::{fs::DirBuilderExt, net::UnixStream},
    path::Path,
    sync::{Arc, atomic::AtomicU64, mpsc},
    thread,
};

use self::{receiver::Receiver, requester::Requester};
use crate::{
    error::{Context, Error, Result},
    index,
    walk::Entry,
};

/// How far the requests may be ahead of the answers. Each step may hold a file open.
const QUEUED_STEPS: usize = 256;

/// Where a copy is kept. Nobody else may write there during a pass.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    /// The root of the copy. Whatever the source does not have is deleted from it.
    pub dir: &'a Path,
    /// A file outside of `dir`, by which passes skip unchanged files. It may be deleted at any time.
    pub index: &'a Path,
    /// Grows by the bytes that a pass has dealt with, to about [`crate::room_needed`] of the source.
    pub progress: &'a AtomicU64,
}

/// What a pass has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Content that was transferred.
    pub copied_bytes: u64,
    /// Content that the target had already, and has read to compare it.
    pub compared_bytes: u64,
}

/// What a pass does about a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Update,
    Verify,
}

impl Mode {
    /// Succeeds if the difference is to be repaired.
    fn allow_change(self, what: &'static str, path: &Path) -> Result<()> {
        match self {
            Self::Update => Ok(()),
            Self::Verify => Err(Error::Differs { what, path: path.to_owned() }),
        }
    }
}

/// What the receiver has to do next.
enum Step {
    /// Takes a batch of entries, and passes it to the requester.
    Listing,
    /// Takes the changes to a part of a file, of which the target has `known_bytes`.
    Content { entry: Arc<Entry>, file: Arc<File>, range: Range<u64>, known_bytes: u64 },
    /// Counts a file that need not be read.
    Unchanged { bytes: u64 },
    /// Sets the metadata of an entry whose content is complete.
    Finish(Arc<Entry>),
    /// Takes the source's last answer.
    End,
}

impl Target<'_> {
    /// Makes one pass with the [`crate::serve`] at the other end of `link`. Each chunk is read back and
    /// checked against the source's digest, and all is on disk when this returns.
    ///
    /// # Errors
    /// The link or a disk fails. The link is shut down then.
    pub fn update(&self, link: &UnixStream) -> Result<Summary> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.dir).cannot("create", self.dir)?;
        let root = File::open(self.dir).cannot("open", self.dir)?;
        let mut index = index::Writer::create(self.index)?;
        let summary = self.pass(link, Mode::Update, Some(&mut index))?;
        rustix::fs::syncfs(&root).cannot("sync", self.dir)?;
        index.commit()?;
        Ok(summary)
    }

    /// Makes a pass that changes nothing. Files that the index vouches for are not read.
    ///
    /// # Errors
    /// [`Error::Differs`] names the first difference.
    pub fn verify(&self, link: &UnixStream) -> Result<()> {
        self.pass(link, Mode::Verify, None).map(drop)
    }

    fn pass(&self, link: &UnixStream, mode: Mode, index: Option<&mut index::Writer>) -> Result<Summary> {
        let (steps, queued) = mpsc::sync_channel(QUEUED_STEPS);
        let (batches, listed) = mpsc::channel();
        let requester = Requester::new(self, mode, link, steps)?;
        let receiver = Receiver::new(self, mode, link, index);
        // The other thread may be waiting for the link.
        let abort = |_: &Error| _ = link.shutdown(Shutdown::Both);
        let (requested, received) = thread::scope(|scope| {
            let receiving = scope.spawn(move || receiver.run(queued, batches).inspect_err(abort));
            // If the link has failed, the receiver may yet read the reason from it.
            let requested = match requester.run(&listed) {
                broken @ Err(Error::Stream(_)) => broken,
                other => other.inspect_err(abort),
            };
            (requested, receiving.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        match (requested, received) {
            (Ok(()), received) | (Err(Error::Stream(_)), received @ Err(_)) => received,
            (Err(error), _) => Err(error),
        }
    }
}
