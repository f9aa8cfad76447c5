//! The commands that need only one host: `dwcp vm start` and `dwcp vm forget`.
use super::{Action, View, recovery, store};
use crate::Problem;
use crate::record::{Record, Role};

/// The next actions towards running the guest here, on the operator's word that no other host runs it. Returns `None` once
/// this host is the primary. `number` is random.
///
/// # Errors
/// The host has no complete version, or another domain has the name.
pub fn start(guest: &str, view: &View, number: u64) -> Result<Option<Vec<Action>>, Problem> {
    let Some(record) = &view.record else {
        return Err(Problem::refusal(
            format!("this host has no standby of '{guest}'"),
            "`dwcp vm` lists the standbys, and `virsh start` starts other guests",
        ));
    };
    let starting = Role::Starting { runs: true };
    let actions = match (record.role, &view.domain) {
        (Role::Primary, Some(_)) => return Ok(recovery::settle(view)),
        (Role::Primary, None) => {
            return Err(Problem::refusal(
                format!("'{guest}' has run here since its last copy arrived, and has been undefined"),
                "define it with `virsh define`, or drop its record with `dwcp vm forget`",
            ));
        }
        (Role::Standby, Some(_)) => {
            return Err(Problem::refusal(
                format!("libvirt on this host already has a guest named '{guest}'"),
                "rename or undefine that guest",
            ));
        }
        (Role::Standby, None) if record.taken_ms.is_none() => {
            return Err(Problem::refusal(
                format!("the first copy of '{guest}' has not arrived completely"),
                format!("run `dwcp vm sync` on {} again", record.peer),
            ));
        }
        // The migration has finished, so this copy is newer than the stage files, and still has its RAM.
        (Role::Arriving(handover), Some(domain)) if domain.is_persistent => {
            vec![store(record.promoted(handover.ticket, starting))]
        }
        (Role::Arriving(_), _) => recovery::abandon_arrival(record),
        // A guest that was leaving keeps its overlays, so that it loses no write.
        (Role::Leaving(_), None) => vec![store(record.promoted(number, starting))],
        (Role::Leaving(_), Some(_)) => {
            [vec![Action::AbortMigration], recovery::settle(view).unwrap_or_default()].concat()
        }
        (Role::Standby | Role::Starting { .. }, _) => {
            recovery::settle(view).unwrap_or_else(|| vec![store(record.promoted(number, starting))])
        }
    };
    Ok(Some(actions))
}

/// The next actions towards dropping the record. The guest's own files stay. Returns `None` once it is gone.
///
/// # Errors
/// A move is unfinished.
pub fn forget(guest: &str, view: &View) -> Result<Option<Vec<Action>>, Problem> {
    let Some(record) = &view.record else { return Ok(None) };
    let unfinished = |host: &str| {
        Problem::refusal(
            format!("a move of '{guest}' is unfinished"),
            format!("run `dwcp vm move` on {host} again; if a host is dead, use `dwcp vm start`"),
        )
    };
    match record.role {
        Role::Leaving(_) | Role::Starting { .. } => Err(unfinished("the old host")),
        Role::Arriving(_) => Err(unfinished(&record.peer)),
        // Installing the stage files would replace the disks of a guest that was defined by hand.
        Role::Standby if view.domain.is_some() => Ok(Some(vec![Action::RemoveStage, Action::Forget])),
        Role::Primary | Role::Standby => {
            Ok(Some(recovery::settle(view).unwrap_or_else(|| vec![Action::RemoveStage, Action::Forget])))
        }
    }
}

/// Whether starting the guest here rests on the operator's word.
#[must_use]
pub fn needs_confirmation(record: &Record, view: &View) -> bool {
    match record.role {
        Role::Standby | Role::Arriving(_) => true,
        Role::Leaving(_) => view.domain.is_none(),
        Role::Primary | Role::Starting { .. } => false,
    }
}
