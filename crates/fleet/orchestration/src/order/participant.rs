//! Decides what a member does next about an order.
use super::ledger::{Ledger, Ledgers, State};
use super::record::{End, OnMiss, OrderId, Outcome, Role};

use super::sequence::Clearance;
use super::standing;

/// How long a receiver may be unreachable, or wait without receiving anything, before its part fails.
pub const WAIT_MS_MAX: u64 = 24 * 3600 * 1000;

/// What a participant knows about its own part, in addition to the ledger.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// The wall-clock time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Why the author does not have the right to this part, if that is so.
    pub denial: Option<String>,
    /// The result that the dataplane reports, if the part has ended there.
    pub result: Option<End>,
    /// Whether the part is declared to the dataplane.
    pub is_running: bool,
    /// How long the part has been running without progress.
    pub stalled_ms: u64,
    /// Whether the part waits for disk space.
    pub is_disk_full: bool,
    /// Whether other orders to the same destination allow the part to write.
    pub clearance: Clearance,
    /// The later release that this receiver should have instead, if there is one.
    pub replaced_by: Option<OrderId>,
    /// Whether the tree of a release is complete, and waits for its switch.
    pub is_ready: bool,
}

/// A participant's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Run the part.
    Run,
    /// Do not run the part yet, because an earlier order may write to the same destination, or because the author of
    /// a standing order lacks the right so far.
    Wait,
    /// Keep the part and its partial files, but move no data.
    Pause,
    /// Keep serving pieces from the finished part.
    Forward,
    /// Record this end, then decide again.
    End(Box<End>),
    /// Do not run the part.
    Stop,
}

impl From<End> for Action {
    fn from(end: End) -> Self {
        Self::End(Box::new(end))
    }
}

/// The next action of the member `name`. The ledger must include that member's own end even if it is not recorded yet.
pub fn next_action(ledger: &Ledger, name: &str, observation: &Observation) -> Action {
    let Some(role) = ledger.role(name) else { return Action::Stop };
    if let Some(action) = standing::next_action(ledger, name, role, observation) {
        return action;
    }
    let state = ledger.state();
    if ledger.ends.contains_key(name) {
        // Serving a finished copy still needs the right, and the dataplane must still have the verified files open.
        let can_forward = observation.denial.is_none() && observation.result.is_some();
        let is_needed = !state.is_final() && ledger.swarm().any(|member| member == name);
        return if can_forward && is_needed { Action::Forward } else { Action::Stop };
    }
    // A result is recorded even if the order ended at the same moment, because the files exist.
    if let Some(result) = &observation.result {
        return result.clone().into();
    }
    if state.is_final() {
        // The end of a source records how much it has sent.
        let has_served =
            role == Role::Source && observation.is_running && ledger.active_receivers().next().is_none();
        return if has_served { End::done(observation.now_ms).into() } else { Action::Stop };
    }
    let end = |outcome, error: &str| End::new(outcome, observation.now_ms, error).into();
    if let Some(denial) = &observation.denial {
        return end(Outcome::Denied, denial);
    }
    let is_late = ledger.terms.deadline_ms.is_some_and(|deadline_ms| observation.now_ms > deadline_ms);
    if is_late && ledger.terms.on_miss == OnMiss::Cancel {
        return end(Outcome::Missed, "the deadline has passed");
    }
    // A single order that is under way may finish, because its author waits for that result.
    let is_stuck = observation.is_ready || observation.is_disk_full || observation.stalled_ms >= STUCK_MS;
    let is_under_way =
        observation.is_running && !is_stuck && state == State::Running && !ledger.is_in_force();
    if !is_under_way && let Some(later) = observation.replaced_by {
        let mut end = End::new(
            Outcome::Withdrawn,
            observation.now_ms,
            format!("it has skipped to the release of order {later}"),
        );
        end.report.replaced_by = Some(later);
        return end.into();
    }
    match observation.clearance {
        Clearance::Granted => {}
        // A paused part waits too. It would otherwise examine files that the earlier order is about to replace.
        Clearance::Undecided | Clearance::After(_) => return Action::Wait,
        Clearance::Superseded(newer) => {
            let error = format!("order {newer} is newer, and has already written to the same destination");
            return End::new(Outcome::Failed, observation.now_ms, error).with_kind("superseded").into();
        }
    }
    if state == State::Paused {
        return Action::Pause;
    }
    match role {
        // A complete tree may wait for its wave or its window for longer than a day.
        Role::Receiver if observation.is_ready && ledger.is_in_force() => Action::Run,
        Role::Receiver if observation.stalled_ms >= WAIT_MS_MAX && observation.is_disk_full => {
            end(Outcome::NoSpace, "the disk was full for a day")
        }
        Role::Receiver if observation.stalled_ms >= WAIT_MS_MAX => {
            end(Outcome::Expired, "no data arrived for a day")
        }
        Role::Source | Role::Receiver => Action::Run,
    }
}

/// The receivers that the member `name` should record as expired. `away_ms` gives the time for which a member has been
/// unreachable.
pub fn expired_receivers<'a>(
    ledger: &'a Ledger,
    name: &str,
    now_ms: u64,
    away_ms: impl Fn(&str) -> u64,
) -> Vec<&'a str> {
    let may_expire = ledger.author == name || ledger.role(name) == Some(Role::Source);
    let is_old = now_ms.saturating_sub(ledger.order.created_ms) >= WAIT_MS_MAX;
    if !may_expire || !is_old || ledger.is_in_force() || ledger.state() != State::Running {
        return Vec::new();
    }
    ledger.active_receivers().filter(|receiver| away_ms(receiver) >= WAIT_MS_MAX).collect()
}

/// The absent receivers that the author `name` should record as expired, because they will skip to its later release. Each
/// release would otherwise take one of the author's slots for a day.
pub fn skipped_receivers<'a>(
    ledger: &'a Ledger,
    ledgers: &Ledgers,
    name: &str,
    is_absent: impl Fn(&str) -> bool,
) -> Vec<&'a str> {
    let is_own = ledger.author == name && !ledger.is_in_force() && !ledger.state().is_final();
    if !is_own {
        return Vec::new();
    }
    let Some(path) = ledger.release_path() else { return Vec::new() };
    let later = ledgers.range(ledger.id + 1..).map(|(_, later)| later);
    let later: Vec<_> = later
        .filter(|it| it.author == name && it.is_open() && it.release_path().as_ref() == Some(&path))
        .collect();
    let will_skip = |receiver: &&str| {
        is_absent(receiver) && later.iter().any(|it| it.role(receiver) == Some(Role::Receiver))
    };
    ledger.active_receivers().filter(will_skip).collect()
}

const STUCK_MS: u64 = 20_000;
