//! The commands that need only one host: `dwcp vm start` and `dwcp vm forget`. Each gets the host as a function that
//! performs actions and returns the view after them.
use super::{Action, State, View, checkpoints, overlays, recovery, store};
use crate::Problem;
use crate::record::{Record, Role};

/// The host, as [`crate::libvirt::Host::act`].
pub type Act<'a> = &'a mut dyn FnMut(&[Action]) -> Result<View, Problem>;

/// Refuses a guest that [`start`] could not run, and returns its record.
///
/// # Errors
/// The host has no complete version, or another domain has the name.
pub fn check_start<'a>(guest: &str, view: &'a View) -> Result<&'a Record, Problem> {
    let Some(record) = &view.record else {
        return Err(Problem::refusal(
            format!("this host has no standby of '{guest}'"),
            "`dwcp vm` lists the standbys, and `virsh start` starts other guests",
        ));
    };
    let missing = view.stamps.iter().find(|stamp| stamp.version.is_none());
    let refusal = match (record.role, &view.domain, missing) {
        (Role::Primary, None, _) => Problem::refusal(
            format!("'{guest}' has run here since its last copy arrived, and has been undefined"),
            "define it with `virsh define`, or drop its record with `dwcp vm forget`",
        ),
        (role, Some(_), _)
            if role == Role::Standby || role != Role::Primary && view.own_domain().is_none() =>
        {
            Problem::refusal(
                format!("libvirt on this host already has a guest named '{guest}'"),
                "rename or undefine that guest",
            )
        }
        (Role::Standby, None, _) if record.taken_ms.is_none() => Problem::refusal(
            format!("the first copy of '{guest}' has not arrived completely"),
            format!("run `dwcp vm sync` on {} again", record.peer),
        ),
        (Role::Standby, None, Some(missing)) => Problem::refusal(
            format!("the standby of '{guest}' has lost its file {}", missing.path),
            format!("restore that file, or run `dwcp vm sync` on {} again", record.peer),
        ),
        _ => return Ok(record),
    };
    Err(refusal)
}

/// Whether starting the guest here rests on the operator's word.
#[must_use]
pub fn needs_confirmation(record: &Record, view: &View) -> bool {
    let state = view.own_domain().map(|domain| domain.state);
    match record.role {
        Role::Standby | Role::Arriving(_) => true,
        Role::Starting { .. } => state != Some(State::Running),
        Role::Leaving(_) | Role::Primary => state.is_none() || is_held_back(record, view),
    }
}

/// Whether the guest is off, and `virsh start` would first ask other hosts.
fn is_held_back(record: &Record, view: &View) -> bool {
    let is_off = view.own_domain().is_some_and(|domain| domain.state == State::Off);
    is_off && (record.conflict.is_some() || !record.logins.is_empty())
}

/// Runs the guest here, on the operator's word that no other host runs it. If it cannot be started, the host returns to its
/// earlier role. `number` is random. Returns the last view.
///
/// # Errors
/// As [`check_start`], or an action has failed.
pub fn start(guest: &str, number: u64, act: Act<'_>) -> Result<View, Problem> {
    let mut view = act(&[])?;
    let record = check_start(guest, &view)?;
    // Only a finished migration has defined its domain. That copy is newer than the stage files, and still has its RAM.
    let has_arrived = view.own_domain().is_some_and(|domain| domain.is_persistent);
    let first_role = record.role;
    match first_role {
        Role::Arriving(_) if !has_arrived => view = act(&recovery::abandon_arrival(record))?,
        Role::Leaving(_) => view = act(&[Action::AbortMigration])?,
        Role::Arriving(_) | Role::Primary | Role::Starting { .. } | Role::Standby => {}
    }
    view = settle(view, act)?;
    let record = check_start(guest, &view)?;
    let role = Role::Starting { runs: true };
    let starting = match record.role {
        Role::Primary if !is_held_back(record, &view) => return Ok(view),
        Role::Primary | Role::Starting { .. } => Record { role, ..record.clone() },
        Role::Arriving(handover) => record.promoted(handover.ticket, role),
        // A guest that was leaving keeps its overlays, so that it loses no write.
        Role::Leaving(_) | Role::Standby => record.promoted(number, role),
    };
    let starting = Record { conflict: None, ..starting };
    if let Err(problem) = act(&[store(starting.clone()), Action::Define, Action::Run]) {
        // The source can take its guest back only from a host that is still waiting for it.
        let role = if matches!(first_role, Role::Arriving(_)) { first_role } else { record.role };
        return Err(match undo_start(&Record { role, ..record.clone() }, &view, act) {
            Ok(()) => problem,
            Err(second) => problem.followed_by(second),
        });
    }
    // A guest that was defined before has its own autostart setting.
    let finish = match record.role {
        Role::Primary => vec![store(Record { role: Role::Primary, ..starting })],
        _ => recovery::become_primary(&starting),
    };
    settle(act(&finish)?, act)
}

/// `before` is the view from which the start has begun.
fn undo_start(record: &Record, before: &View, act: Act<'_>) -> Result<(), Problem> {
    let now = act(&[])?;
    // `virsh` has reported a failure, but the guest may be writing.
    if now.own_domain().is_some_and(|domain| domain.state == State::Running) {
        return Ok(());
    }
    let mut actions = Vec::new();
    if before.domain.is_none() {
        actions.push(Action::Discard);
    }
    actions.push(store(record.clone()));
    if record.role == Role::Standby && before.damaged_files().next().is_none() {
        // The attempt has opened the files, and may have rewritten the TPM's state.
        actions.push(Action::Seal);
    }
    act(&actions).map(drop)
}

/// Drops the record. The guest's own files stay.
///
/// # Errors
/// A move is unfinished, an overlay must stay, or an action has failed.
pub fn forget(guest: &str, act: Act<'_>) -> Result<(), Problem> {
    let view = act(&[])?;
    let Some(record) = &view.record else { return Ok(()) };
    let unfinished = |host: &str| {
        Problem::refusal(
            format!("a move of '{guest}' is unfinished"),
            format!("run `dwcp vm move` on {host} again; if a host is dead, use `dwcp vm start`"),
        )
    };
    match record.role {
        Role::Leaving(_) | Role::Starting { .. } => return Err(unfinished("the old host")),
        Role::Arriving(_) => return Err(unfinished(&record.peer)),
        Role::Primary | Role::Standby => {}
    }
    let view = settle(view, act)?;
    if let Some(problem) = overlays::kept(guest, &view) {
        return Err(problem);
    }
    let bitmaps = view.record.as_ref().and_then(|record| checkpoints::remove(record, |_| true));
    act(&[bitmaps.unwrap_or_default(), vec![Action::RemoveStage, Action::Forget]].concat()).map(drop)
}

/// Brings the host to rest.
///
/// # Errors
/// An action has failed.
pub fn settle(mut view: View, act: Act<'_>) -> Result<View, Problem> {
    while let Some(actions) = recovery::settle(&view) {
        view = act(&actions)?;
    }
    Ok(view)
}
