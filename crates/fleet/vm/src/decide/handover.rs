//! Decides who gets a guest whose domain has gone from the near host. No other code releases the far host.
use super::{Action, Settings, State, View, recovery, store};
use crate::Problem;
use crate::record::{Handover, Login, Record, Role, Standby};

/// The next step of a handover.
pub(super) enum Verdict {
    /// The far host gets the guest by these actions.
    Release { actions: Vec<Action>, was_rebooted: bool },
    /// The far host has the guest, and must finish its start.
    FinishFar(Vec<Action>),
    /// The far host has the guest, and the near host becomes its standby.
    Retire(Vec<Action>),
    /// The near host takes the guest back.
    TakeBack(Vec<Action>, Problem),
    /// Only the operator can know where the guest is.
    Refuse(Problem),
}

/// `own` is the near host's record, whose role is to leave with `handover`.
pub(super) fn judge(
    settings: &Settings,
    near: &View,
    own: &Record,
    far: &View,
    handover: Handover,
) -> Verdict {
    let (guest, far_host) = (&settings.guest, &settings.far.host);
    if let Some(actions) = retire(near, far) {
        let is_running = far.own_domain().is_some_and(|domain| domain.state == State::Running);
        return match far.record.as_ref().map(|other| (other, other.role)) {
            Some((other, Role::Starting { .. })) if is_running => {
                Verdict::FinishFar(recovery::become_primary(other))
            }
            Some((other, Role::Starting { runs })) => {
                Verdict::FinishFar([launch(runs), recovery::become_primary(other)].concat())
            }
            _ => Verdict::Retire(actions),
        };
    }
    // Only an arrival with this ticket proves that the far host has never run the guest.
    let is_waiting = |other: &&Record| other.role == Role::Arriving(handover) && near.domain.is_none();
    let Some(other) = far.record.as_ref().filter(is_waiting) else {
        return Verdict::Refuse(Problem::refusal(
            format!("'{guest}' was moving to {}, and {far_host} has no record of that move", own.peer),
            format!(
                "run `dwcp vm move` to {} again; if the guest runs nowhere, use `dwcp vm start` here",
                own.peer
            ),
        ));
    };
    let arrived = far.own_domain().filter(|domain| domain.is_persistent);
    let has_changed = own.stamps.as_ref() != Some(&near.stamps) || near.was_redefined;
    let cause = if handover.is_live {
        arrived.is_none().then_some("has vanished there, so it was booted here")
    } else if has_changed {
        Some("was started or changed during the move, so it stays here")
    } else {
        far.damaged_files().next().map(|_| "has lost a file there, so it stays here")
    };
    if let Some(cause) = cause {
        // The near host's disks and overlays have every write.
        let problem = Problem::failure(format!("'{guest}' did not reach {far_host}: it {cause}"));
        let actions = [launch(handover.is_live), vec![Action::Adopt]].concat();
        return Verdict::TakeBack(actions, problem.with_hint("run the command again"));
    }
    let mut released = other.promoted(handover.ticket, Role::Starting { runs: handover.is_live });
    let host = &other.peer;
    released.standbys = Vec::from_iter(own.taken_ms.map(|taken_ms| Standby { host: host.clone(), taken_ms }));
    released.logins = vec![Login { host: host.clone(), operand: host.clone(), ..Login::default() }];
    // The standbys on third hosts can still be started, but the far host may be unable to reach those.
    let third = own.logins.iter().filter(|login| login.host != *far_host && login.host != *host);
    released.logins.extend(third.map(|login| Login { is_tried: false, ..login.clone() }));
    Verdict::Release {
        actions: [vec![store(released)], launch(handover.is_live)].concat(),
        was_rebooted: handover.is_live && arrived.is_some_and(|domain| domain.state == State::Off),
    }
}

/// Makes a host that has handed its guest over the standby for the way back, if `other` has taken over. Its frozen disks
/// are a complete version.
pub(super) fn retire(view: &View, other: &View) -> Option<Vec<Action>> {
    let record = view.record.as_ref()?;
    let (Role::Leaving(handover), None) = (record.role, &view.domain) else { return None };
    let standby = Record {
        standbys: Vec::new(),
        logins: Vec::new(),
        conflict: None,
        stamps: None,
        // The rules for a standby then remove the working files, and note the stamps.
        is_frozen: true,
        // With the new primary's number, that host recognises this standby if it is started.
        ..record.promoted(handover.ticket, Role::Standby)
    };
    other.record.as_ref()?.history.contains(&handover.ticket).then(|| vec![store(standby)])
}

fn launch(runs: bool) -> Vec<Action> {
    if runs { vec![Action::Define, Action::Run] } else { vec![Action::Define] }
}
