//! Invariant 18: a backup is a state that the managers have had, with all that was acknowledged before unless it says otherwise.

use anyhow::{Result, anyhow, ensure};
use manager::backup::Backup;

use crate::{daemon::Swarm, digests::Digests, invariants::there, users::Ledger};

/// Takes a backup on a manager, reads the file, and checks it.
pub async fn take(swarm: &Swarm, ledger: Ledger) {
    let acknowledged = ledger.book().told.len();
    let Ok(taken) = swarm.backup().await else { return };
    match check(&taken, &ledger, acknowledged) {
        Ok(()) if taken.is_current => ledger.trace().count("backups with all changes", 1),
        Ok(()) => ledger.trace().count("backups without a leader", 1),
        Err(error) => ledger.trace().fail(format!("a backup is wrong (invariant 18): {error}")),
    }
}

fn check(taken: &Backup, ledger: &Ledger, acknowledged: usize) -> Result<()> {
    let mut book = ledger.book();
    // With autolock the file needs a passphrase, whose key takes longer to derive than a seed to run.
    if !taken.cluster.spec.autolock {
        let file = taken.seal(None).map_err(|e| anyhow!(e.message))?;
        let read = Backup::open(&*file, None).map_err(|e| anyhow!(e.message))?;
        let mut digests = Digests::default();
        ensure!(digests.of(&read.state) == digests.of(&taken.state), "the file has another state");
        ensure!(read.is_current == taken.is_current, "the file makes another promise");
        book.backups.push(file);
    }
    let mut promised = book.told.iter().take(if taken.is_current { acknowledged } else { 0 });
    promised.try_for_each(|told| there(&taken.state, told, &book)).map_err(anyhow::Error::msg)
}
