//! Whether the roles of two hosts at rest allow one to overwrite the other's copy.
use super::{Settings, View};
use crate::Problem;
use crate::record::{Record, Role};

/// Refuses a source that does not have the guest.
pub(super) fn check_source(guest: &str, near: &View) -> Result<(), Problem> {
    let refusal = match (near.record.as_ref().map(|record| (record.role, &record.peer)), &near.domain) {
        (None | Some((Role::Primary, _)), Some(_)) => return Ok(()),
        (None | Some((Role::Primary, _)), None) => Problem::refusal(
            format!("libvirt on this host has no guest named '{guest}'"),
            "`dwcp vm` lists the guests",
        ),
        (Some((Role::Standby, peer)), Some(_)) => Problem::refusal(
            format!("'{guest}' is defined here, but this host holds the standby of the guest on {peer}"),
            "make sure that only one copy runs; to keep this one, run `dwcp vm forget` for it here",
        ),
        (Some((Role::Starting { .. }, _)), _) => Problem::refusal(
            format!("'{guest}' was being started on this host, and that command has not finished"),
            "if no other host runs the guest, run `dwcp vm start` here",
        ),
        (Some((_, peer)), _) => Problem::refusal(
            format!("this host holds only a standby of '{guest}', which belongs to {peer}"),
            format!("run the command on {peer}; if that host is dead, use `dwcp vm start`"),
        ),
    };
    Err(refusal)
}

/// Whether the far host has a copy of the near host's guest that is at least as new.
pub(super) fn is_successor(near: &View, far: &View) -> bool {
    let (Some(own), Some(other)) = (&near.record, &far.record) else { return false };
    other.layout.uuid == own.layout.uuid && other.descends_from(own)
}

/// Whether the far host has run a copy of the near host's guest, which the near host knows nothing of.
#[must_use]
pub fn is_conflict(near: &View, far: &View) -> bool {
    is_successor(near, far) && !is_successor(far, near)
}

/// Refuses a destination whose guest or files are not an older version of the source's.
pub(super) fn check_destination(settings: &Settings, near: &View, far: &View) -> Result<(), Problem> {
    let (guest, far_host) = (&settings.guest, &settings.far.host);
    let may_overwrite = settings.overwrites && far.domain.is_none();
    if is_conflict(near, far) && !may_overwrite {
        return Err(Problem::refusal(
            format!(
                "CONFLICT: the standby of '{guest}' on {far_host} has been started, so two copies may be running"
            ),
            "nothing was overwritten; destroy and undefine the copy that you give up, and then run \
             `dwcp vm sync --overwrite` on the other host",
        ));
    }
    if far.domain.is_some() {
        return Err(Problem::refusal(
            format!("{far_host} already has a guest named '{guest}'"),
            "rename that guest; if it is an outdated copy, destroy and undefine it, and add --overwrite",
        ));
    }
    if may_overwrite || far.record.as_ref().is_none_or(|other| is_older_copy(other, near)) {
        return Ok(());
    }
    Err(Problem::refusal(
        format!("{far_host} has disks of '{guest}' that may hold writes which this guest lacks"),
        "add --overwrite to replace them",
    ))
}

/// Whether a record describes a standby of the near host's guest, or one that has no complete version.
pub(super) fn is_older_copy(other: &Record, near: &View) -> bool {
    let is_ancestor = near.record.as_ref().is_some_and(|own| {
        own.descends_from(other) && near.domain.as_ref().is_some_and(|domain| domain.uuid == own.layout.uuid)
    });
    matches!(other.role, Role::Standby | Role::Arriving(_)) && (is_ancestor || other.taken_ms.is_none())
}
