//! Holds a task to what this node's settings allow. The scheduler knows them too, but they may have changed since.

use proto::{
    error::ApiError,
    model::{Grants, MachineAccess},
};

/// Takes away what is not allowed, and returns a note for the task's status if there was any.
///
/// # Errors
/// The task cannot do without.
pub(super) fn restrict(
    wanted: &mut MachineAccess,
    grants: &Grants,
    node: &str,
) -> Result<Option<String>, ApiError> {
    let withheld: Vec<String> = grants.withheld(wanted).map(|withheld| withheld.to_string()).collect();
    let withheld = match withheld.join(", ") {
        none if none.is_empty() => return Ok(None),
        some => some,
    };
    if !wanted.is_optional {
        return Err(
            ApiError::denied(withheld).help(format!("change that in daemon.json on {node}, and reload rnd"))
        );
    }
    grants.restrict(wanted);
    Ok(Some(format!("runs without: {withheld}")))
}
