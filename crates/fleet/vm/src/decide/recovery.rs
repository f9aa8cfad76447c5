//! The rules that bring a host from any intermediate state to rest. A command that succeeds ends by the same rules as the
//! rerun of one that was killed. None of them starts a standby.
use super::{Action, Settings, State, View, admission, handover, overlays, store};
use crate::record::{Record, Role, Standby};

/// The actions that a host can take without asking another. Returns `None` if there are none. A migration from this host
/// must have ended.
pub(super) fn settle(view: &View) -> Option<Vec<Action>> {
    let record = view.record.as_ref()?;
    let domain = view.own_domain();
    match record.role {
        Role::Primary => settle_primary(view, record),
        // The destination is released only after the domain has gone, so the guest is still this host's.
        Role::Leaving(handover) => {
            let domain = domain?;
            let mut actions = Vec::new();
            if !domain.is_persistent {
                actions.push(Action::Define);
            }
            // A guest that someone has shut down stays off.
            if handover.is_live && (domain.state == State::Paused || domain.has_crashed) {
                actions.push(Action::Run);
            }
            actions.push(store(Record { role: Role::Primary, stamps: None, ..record.clone() }));
            Some(actions)
        }
        // The command that was to start the guest may have failed long ago, and another host may run it by now.
        Role::Starting { .. } if domain.is_some_and(|domain| domain.state == State::Running) => {
            Some(become_primary(record))
        }
        // A standby that was defined by hand must keep its disks.
        Role::Standby if view.domain.is_none() => settle_standby(view, record),
        Role::Starting { .. } | Role::Standby | Role::Arriving(_) => None,
    }
}

fn settle_primary(view: &View, record: &Record) -> Option<Vec<Action>> {
    // Without its domain, an overlay may be the only place of the guest's latest writes, so it stays.
    if record.has_overlays && view.own_domain().is_none() {
        return None;
    }
    if let Some(actions) = overlays::next(view) {
        return Some(actions);
    }
    // The overlays of a saved guest can be merged after its start. Any others that remain are no longer DWCP's.
    let can_wait = view.shape.as_ref().is_none_or(|shape| shape.has_managed_save);
    let has_overlays = record.has_overlays && can_wait && !view.overlays.is_empty();
    if !record.is_frozen && has_overlays == record.has_overlays {
        return None;
    }
    Some(vec![Action::Thaw, store(Record { has_overlays, is_frozen: false, ..record.clone() })])
}

fn settle_standby(view: &View, record: &Record) -> Option<Vec<Action>> {
    if record.is_staged {
        return Some(vec![Action::RequireUnused, Action::Install]);
    }
    if !record.has_overlays && !record.is_frozen {
        return None;
    }
    // The overlays have arrived at the new primary. The other files return to the instant of the disks below them.
    let mut actions = vec![Action::Rewind];
    actions.extend(view.overlays.iter().cloned().map(Action::RemoveOverlay));
    let rewound = Record { has_overlays: false, is_frozen: false, ..record.clone() };
    actions.extend([Action::Thaw, store(rewound), Action::Seal]);
    Some(actions)
}

/// The last actions of a host that has defined and started its guest.
pub(super) fn become_primary(record: &Record) -> Vec<Action> {
    let primary = Record {
        role: Role::Primary,
        is_staged: false,
        staging: Vec::new(),
        stamps: None,
        checkpoint: None,
        ..record.clone()
    };
    vec![Action::Adopt, Action::RemoveStage, store(primary)]
}

/// Gives up an arrival. After a migration, the stage files still hold the version from before it, and [`settle`] installs
/// them.
pub(super) fn abandon_arrival(record: &Record) -> Vec<Action> {
    vec![Action::Discard, store(Record { role: Role::Standby, ..record.clone() })]
}

/// Brings the far host to rest, if it holds a copy of the near host's guest.
pub(super) fn settle_far(near: &View, far: &View) -> Option<Vec<Action>> {
    let record = far.record.as_ref()?;
    match record.role {
        // The near host has kept its domain, so this arrival can never be released.
        Role::Arriving(_) if admission::is_older_copy(record, near) => Some(abandon_arrival(record)),
        Role::Leaving(_) => handover::retire(far, near),
        Role::Standby => settle(far),
        Role::Primary | Role::Starting { .. } | Role::Arriving(_) => None,
    }
}

/// Makes a primary's note of its standby agree with what that host has. The note also lets `dwcp vm` show a conflict,
/// which a timer's log could hide.
pub(super) fn note_standby(near: &View, far: &View, settings: &Settings) -> Option<Vec<Action>> {
    let far_host = &settings.far.host;
    let record = near.record.as_ref().filter(|record| record.role == Role::Primary)?;
    let copy = far.record.as_ref().filter(|other| admission::is_older_copy(other, near));
    let mut noted = record.clone();
    noted.standbys.retain(|standby| standby.host != *far_host);
    noted.conflict.take_if(|host| host == far_host);
    if admission::is_conflict(near, far) {
        noted.conflict = Some(far_host.clone());
    } else if let Some(taken_ms) = copy.and_then(|copy| copy.taken_ms) {
        noted.standbys.push(Standby { host: far_host.clone(), taken_ms });
    } else {
        noted.logins.retain(|login| login.host != *far_host);
    }
    noted.standbys.sort_by(|first, second| first.host.cmp(&second.host));
    (noted != *record).then(|| vec![store(noted)])
}
