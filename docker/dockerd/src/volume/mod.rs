//! Moves the files of a local volume from one daemon to the other. Both keep them in `DATA-ROOT/volumes/NAME/_data`.
//!
//! The directory is renamed, so the data has one owner at any moment, and dockerd starts no container on a volume that it has
//! lost. Between file systems it is copied, and the original stays under another name. Where the directories are says how far
//! an interrupted move has come, and [`plan`] goes on from there in either direction. All functions block.

mod plan;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use tree_copy::Activity;

use self::plan::{COPIED, DATA, Data, INCOMING, Observed, PARTIAL, Step};

/// Beside a partial copy, for the next pass.
const INDEX: &str = "_data.index";

/// One daemon's side of a volume.
#[derive(Debug, Clone, Copy)]
pub struct End<'a> {
    /// The directory that has `_data`.
    pub dir: &'a Path,
    /// A container runs on it.
    pub is_in_use: bool,
}

impl<'a> End<'a> {
    fn observe(self) -> io::Result<Observed<'a>> {
        let has = |name| self.dir.join(name).try_exists();
        Ok(Observed {
            dir: self.dir,
            data: data(&self.dir.join(DATA))?,
            has_partial: has(PARTIAL)?,
            has_incoming: has(INCOMING)?,
            has_copied: has(COPIED)?,
            is_in_use: self.is_in_use,
        })
    }
}

/// Moves the files, unless that has happened.
///
/// # Errors
/// A container runs on the files, both sides have some, or the disk fails. Nothing is lost then.
pub fn transfer(from: End<'_>, to: End<'_>) -> io::Result<()> {
    let _locks = lock(from, to)?;
    transfer_by(from, to, &mut |step| execute(step, Activity::AtRest))
}

/// Copies the files while they are in use, if [`transfer`] would have to copy them. That then takes only as long as the changes.
///
/// # Errors
/// The disk fails or is full.
pub fn precopy(from: End<'_>, to: End<'_>) -> io::Result<()> {
    let _locks = lock(from, to)?;
    precopy_by(from, to, &mut |step| execute(step, Activity::Live))
}

type Executor<'a> = &'a mut dyn FnMut(&Step) -> io::Result<()>;

fn transfer_by(from: End<'_>, to: End<'_>, execute: Executor<'_>) -> io::Result<()> {
    recover(from, to, execute)?;
    let steps = plan::transfer(&from.observe()?, &to.observe()?, can_rename(from.dir, to.dir));
    steps.map_err(io::Error::other)?.iter().try_for_each(execute)?;
    [from, to].iter().try_for_each(|end| durable::remove(&end.dir.join(INDEX)))
}

fn precopy_by(from: End<'_>, to: End<'_>, execute: Executor<'_>) -> io::Result<()> {
    recover(from, to, execute)?;
    if can_rename(from.dir, to.dir) {
        return Ok(());
    }
    plan::precopy(&from.observe()?, &to.observe()?).iter().try_for_each(execute)
}

fn recover(one: End<'_>, other: End<'_>, execute: Executor<'_>) -> io::Result<()> {
    for (from, to) in [(one, other), (other, one)] {
        let steps = plan::recovery(&from.observe()?, &to.observe()?).map_err(io::Error::other)?;
        steps.iter().try_for_each(&mut *execute)?;
    }
    Ok(())
}

/// Keeps other moves of the volume out, such as one whose client was killed.
fn lock(one: End<'_>, other: End<'_>) -> io::Result<Vec<File>> {
    let mut dirs = [one.dir, other.dir];
    dirs.sort();
    let locked = |dir: &Path| {
        fs::create_dir_all(dir)?;
        let file = File::open(dir)?;
        file.lock()?;
        Ok(file)
    };
    dirs.into_iter().map(locked).collect()
}

fn execute(step: &Step, source: Activity) -> io::Result<()> {
    match step {
        Step::Create(dir) => fs::create_dir_all(dir),
        Step::Rename { from, to } => durable::rename(from, to),
        Step::Copy { from, to } => {
            let copied = tree_copy::copy(from, to, &to.with_file_name(INDEX), source);
            if copied.is_err() {
                // It may have filled the disk, on which the takeover has to record its way back.
                let _ = fs::remove_dir_all(to);
            }
            copied.map(drop).map_err(io::Error::other)
        }
        Step::RemoveIfEmpty(dir) => fs::remove_dir(dir),
        Step::Remove(dir) => match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        },
    }
}

/// Whether files can be renamed from one directory into the other. Two mounts of one file system do not allow that, so the kernel is
/// asked, which compares the mounts before it looks for the file.
pub fn can_rename(from: &Path, to: &Path) -> bool {
    const NO_FILE: &str = ".no such file";
    let tried = durable::rename(&from.join(NO_FILE), &to.join(NO_FILE));
    !tried.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

/// Whether the daemon with the directory `dir` has the volume's files, or will once an interrupted move is over.
///
/// # Errors
/// The disk's.
pub fn has_files(dir: &Path, other: &Path) -> io::Result<bool> {
    let has = |dir: &Path, name| Ok::<_, io::Error>(data(&dir.join(name))? == Data::Files);
    Ok(has(dir, DATA)? || has(dir, INCOMING)? && !has(other, DATA)?)
}

/// How many bytes the files in `dir` take.
///
/// # Errors
/// The disk's.
pub fn size(dir: &Path) -> io::Result<u64> {
    size_of_first(dir, [DATA, INCOMING])
}

/// How many bytes an earlier copy or the original takes in `dir`, which the next copy begins with.
///
/// # Errors
/// The disk's.
pub fn reusable_size(dir: &Path) -> io::Result<u64> {
    size_of_first(dir, [PARTIAL, COPIED])
}

fn size_of_first(dir: &Path, names: [&str; 2]) -> io::Result<u64> {
    for tree in names.map(|name| dir.join(name)) {
        if data(&tree)? == Data::Files {
            return tree_copy::room_needed(&tree).map_err(io::Error::other);
        }
    }
    Ok(0)
}

fn data(dir: &Path) -> io::Result<Data> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(if entries.next().is_some() { Data::Files } else { Data::Empty }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Data::Missing),
        Err(error) => Err(error),
    }
}
