//! The steps of a move, from the directories that exist. Pure. A move may be interrupted after any step, or within a copy or a removal.

use std::path::{Path, PathBuf};

pub const DATA: &str = "_data";
/// A copy that may be incomplete or outdated.
pub const PARTIAL: &str = "_data.partial";
/// A copy that is complete once the original has been renamed.
pub const INCOMING: &str = "_data.incoming";
/// The original of a copy.
pub const COPIED: &str = "_data.copied";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    Missing,
    Empty,
    Files,
}

/// What one daemon has of a volume.
#[derive(Debug, Clone, Copy)]
pub struct Observed<'a> {
    pub dir: &'a Path,
    pub data: Data,
    pub has_partial: bool,
    pub has_incoming: bool,
    pub has_copied: bool,
    pub is_in_use: bool,
}

impl Observed<'_> {
    /// Whether other files in its place would hide something.
    fn is_occupied(&self) -> bool {
        self.is_in_use || self.data == Data::Files
    }

    fn rename(&self, from: &str, to: &str) -> Step {
        Step::Rename { from: self.dir.join(from), to: self.dir.join(to) }
    }

    fn remove(&self, name: &str) -> Step {
        Step::Remove(self.dir.join(name))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Create(PathBuf),
    /// Replaces nothing but an empty directory.
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    /// Brings `to` up to `from`, and deletes whatever else it has.
    Copy {
        from: PathBuf,
        to: PathBuf,
    },
    RemoveIfEmpty(PathBuf),
    Remove(PathBuf),
}

#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("a container still runs on {}", .0.display())]
    InUse(PathBuf),
    #[error("both {} and {} are in use or have files", .0.display(), .1.display())]
    TwoOwners(PathBuf, PathBuf),
}

/// Ends a move that was interrupted after its copy: forwards if the original has been given up, and otherwise backwards.
pub fn recovery(from: &Observed<'_>, to: &Observed<'_>) -> Result<Vec<Step>, Refusal> {
    if !to.has_incoming {
        return Ok(Vec::new());
    }
    let incoming = to.dir.join(INCOMING);
    match from.data {
        // These were written after the original had been renamed.
        Data::Files if from.has_copied => Err(Refusal::TwoOwners(from.dir.join(DATA), incoming)),
        Data::Files => Ok(vec![to.remove(PARTIAL), to.rename(INCOMING, PARTIAL)]),
        Data::Missing | Data::Empty if to.is_occupied() => {
            Err(Refusal::TwoOwners(incoming, to.dir.join(DATA)))
        }
        Data::Missing | Data::Empty => Ok(vec![to.rename(INCOMING, DATA)]),
    }
}

/// Copies what can be copied while a container writes to the files, so that little is left for [`transfer`].
pub fn precopy(from: &Observed<'_>, to: &Observed<'_>) -> Vec<Step> {
    if from.data == Data::Files && !to.is_occupied() { copy(from, to) } else { Vec::new() }
}

fn copy(from: &Observed<'_>, to: &Observed<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    // On the way back most of the original is still right, and the disk may have no room for a second one.
    if to.has_copied && !to.has_partial && from.data == Data::Files {
        steps.push(to.rename(COPIED, PARTIAL));
    }
    steps.push(Step::Copy { from: from.dir.join(DATA), to: to.dir.join(PARTIAL) });
    steps
}

/// Gives the files to `to`, unless it has them.
pub fn transfer(from: &Observed<'_>, to: &Observed<'_>, can_rename: bool) -> Result<Vec<Step>, Refusal> {
    let (source, target) = (from.dir.join(DATA), to.dir.join(DATA));
    let mut steps = vec![from.remove(PARTIAL)];
    match from.data {
        Data::Missing => steps.push(Step::Create(target)),
        _ if from.is_in_use => return Err(Refusal::InUse(source)),
        Data::Files if to.is_occupied() => return Err(Refusal::TwoOwners(source, target)),
        // An empty directory must not take the place of an original.
        Data::Empty if to.is_occupied() || from.has_copied => {
            steps.extend([Step::Create(target), Step::RemoveIfEmpty(source)]);
        }
        _ if can_rename => steps.push(Step::Rename { from: source, to: target }),
        _ => {
            steps.push(from.remove(COPIED));
            steps.extend(copy(from, to));
            steps.extend([
                to.rename(PARTIAL, INCOMING),
                from.rename(DATA, COPIED),
                to.rename(INCOMING, DATA),
            ]);
        }
    }
    Ok(steps)
}
