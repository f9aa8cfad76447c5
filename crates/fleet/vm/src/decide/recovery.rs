//! The rules that bring a host from any intermediate state to rest. A command that succeeds ends by the same rules as the
//! rerun of one that was killed.
use super::{Action, State, View, admission, store};
use crate::record::{Record, Role, Standby};

/// The actions that a host can take without asking another. Returns `None` if there are none. A migration from this host
/// must have ended.
pub(super) fn settle(view: &View) -> Option<Vec<Action>> {
    let record = view.record.as_ref()?;
    let domain = view.domain.as_ref().filter(|domain| domain.uuid == record.layout.uuid);
    match record.role {
        // Without its domain, an overlay may be the only place of the guest's latest writes, so it stays.
        Role::Primary if record.has_overlays && domain.is_some() => {
            Some(vec![Action::Merge, store(Record { has_overlays: false, ..record.clone() })])
        }
        // The destination is released only after the domain has gone, so the guest is still this host's.
        Role::Leaving(handover) => domain.map(|domain| {
            let define = (!domain.is_persistent).then_some(Action::Define);
            // A guest that someone has shut down stays off.
            let has_stopped = domain.state == State::Paused || domain.has_crashed;
            let resume = (handover.is_live && has_stopped).then_some(Action::Run);
            define
                .into_iter()
                .chain(resume)
                .chain([store(Record { role: Role::Primary, ..record.clone() })])
                .collect()
        }),
        Role::Starting { runs } => Some(start(record, domain.is_some(), runs)),
        Role::Standby if record.has_overlays => {
            Some(vec![Action::RemoveOverlays, store(Record { has_overlays: false, ..record.clone() })])
        }
        Role::Standby if record.is_staged => {
            Some(vec![Action::Install, Action::RemoveStage, store(installed(record))])
        }
        Role::Primary | Role::Standby | Role::Arriving(_) => None,
    }
}

fn start(record: &Record, is_defined: bool, runs: bool) -> Vec<Action> {
    let mut actions = Vec::from_iter((!is_defined).then_some(Action::Define));
    actions.extend(record.has_overlays.then_some(Action::Merge));
    actions.extend(runs.then_some(Action::Run));
    let primary = Record { role: Role::Primary, has_overlays: false, ..installed(record) };
    actions.extend([Action::SetAutostart, Action::RemoveStage, store(primary)]);
    actions
}

fn installed(record: &Record) -> Record {
    Record { is_staged: false, staging: Vec::new(), ..record.clone() }
}

/// Gives up an arrival. The stage files still hold the version from before the migration, and [`settle`] installs them.
pub(super) fn abandon_arrival(record: &Record) -> Vec<Action> {
    vec![Action::Discard, store(Record { role: Role::Standby, ..record.clone() })]
}

/// Makes a host that has handed its guest over the standby for the way back, if `other` has taken over. Its frozen disks
/// are a complete version.
pub(super) fn retire(view: &View, other: &View) -> Option<Vec<Action>> {
    let record = view.record.as_ref().filter(|_| view.domain.is_none())?;
    let Role::Leaving(handover) = record.role else { return None };
    let has_taken_over = other.record.as_ref()?.history.contains(&handover.ticket);
    let standby = Record { role: Role::Standby, standbys: Vec::new(), conflict: None, ..record.clone() };
    has_taken_over.then(|| vec![store(standby)])
}

/// Brings the far host to rest, if it holds a copy of the near host's guest.
pub(super) fn settle_far(near: &View, far: &View) -> Option<Vec<Action>> {
    let record = far.record.as_ref()?;
    match record.role {
        // The near host has kept its domain, so this arrival can never be released.
        Role::Arriving(_) if admission::is_older_copy(record, near) => Some(abandon_arrival(record)),
        Role::Leaving(_) => retire(far, near),
        Role::Standby if far.domain.is_none() => settle(far),
        Role::Primary | Role::Starting { .. } | Role::Arriving(_) | Role::Standby => None,
    }
}

/// Makes a primary's note of its standby agree with what that host has. The note also lets `dwcp vm` show a conflict,
/// which a timer's log could hide.
pub(super) fn note_standby(near: &View, far: &View, far_host: &str) -> Option<Vec<Action>> {
    let record = near.record.as_ref().filter(|record| record.role == Role::Primary)?;
    let copy = far.record.as_ref().filter(|other| admission::is_older_copy(other, near));
    let mut noted = record.clone();
    noted.standbys.retain(|standby| standby.host != far_host);
    noted
        .standbys
        .extend(copy.and_then(|copy| Some(Standby { host: far_host.to_owned(), taken_ms: copy.taken_ms? })));
    noted.standbys.sort_by(|first, second| first.host.cmp(&second.host));
    noted.conflict.take_if(|host| host == far_host);
    if admission::is_conflict(near, far) {
        noted.conflict = Some(far_host.to_owned());
    }
    (noted != *record).then(|| vec![store(noted)])
}
