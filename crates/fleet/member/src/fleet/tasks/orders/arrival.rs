//! The steps between a receiver's complete tree and the end of its part: the switch to a release, and the export's hook.
//!
//! If control restarts, the dataplane reports the complete tree again and the steps are
//! repeated. The switch then changes nothing, but the hook may run a second time.
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dwcp_orchestration::order::{Clearance, End, Ledger, Observation, Outcome, Readiness, State, readiness};
use dwcp_outcome::CauseKind;

use crate::fleet::Fleet;
use crate::fleet::orders::{self, Access};
use crate::fleet::releases::{self, Assigned};
use crate::runtime::Task;
use crate::swarm::Release;

/// The state of the steps.
#[derive(Debug, Default)]
pub(super) enum Arrival {
    /// The tree is not complete.
    #[default]
    Incomplete,
    /// The tree of a release is complete, but the switch must wait.
    Ready,
    /// The site's wave came at this time. It gossips that before it switches, in case the release cuts it off.
    Announced(Instant),
    /// The steps are running. Their result is `None` if they must be repeated.
    Running(Task<Option<End>>),
    /// The dataplane was unavailable, and is asked again at this time.
    Postponed(Instant),
}

impl Arrival {
    /// Takes the next step for the receiver `name`, and returns the result of its part once there is one.
    pub(super) fn advance(
        &mut self,
        fleet: &Rc<Fleet>,
        ledger: &Ledger,
        name: &str,
        access: Option<&Access>,
        assigned: Option<&Assigned>,
        observation: &Observation,
    ) -> Option<End> {
        match self {
            Self::Running(steps) => {
                let end = steps.try_take()?;
                *self = if end.is_some() {
                    Self::Incomplete
                } else {
                    Self::Postponed(fleet.now().instant + RETRY_DELAY)
                };
                return end;
            }
            Self::Postponed(until) if fleet.now().instant < *until => return None,
            Self::Incomplete | Self::Ready | Self::Announced(_) | Self::Postponed(_) => {}
        }
        // An interrupted return needs neither the cluster nor the release's data.
        let is_returning = fleet.orders.book().own.returning.contains_key(&ledger.id);
        if let Some(release) = access.filter(|_| is_returning).and_then(|access| access.release.clone()) {
            return self.start(fleet, ledger, Some(release));
        }
        let options = &ledger.order.options;
        let is_complete = observation.result.as_ref().is_some_and(|end| end.outcome == Outcome::Done);
        // A revert has no data to wait for.
        if !is_complete && options.reverted().is_none() {
            *self = Self::Incomplete;
            return observation.result.clone();
        }
        if options.atomic.is_none() {
            let has_hook = access.is_some() && orders::hook(fleet, ledger).is_some();
            return if has_hook { self.start(fleet, ledger, None) } else { observation.result.clone() };
        }
        let announced_at = match std::mem::replace(self, Self::Ready) {
            Self::Announced(at) => at,
            _ => fleet.now().instant,
        };
        // A cancelled, paused or denied order leaves the current release in place.
        let may_switch = ledger.state() == State::Running && observation.clearance == Clearance::Granted;
        // A stopping node switches after its next start, because its host may be shutting the application down.
        let may_switch = may_switch && !fleet.host.is_stopping();
        let release = access?
            .release
            .clone()
            .filter(|_| may_switch && is_due(fleet, ledger, assigned, observation.now_ms))?;
        let reports =
            orders::progress(fleet, ledger.id).into_iter().filter(|(_, progress)| progress.is_ready);
        let ready: BTreeSet<String> = reports.map(|(member, _)| member).chain([name.to_owned()]).collect();
        match readiness(ledger, &ready) {
            Readiness::Pending => None,
            Readiness::Unreachable => Some(
                End::new(
                    Outcome::Failed,
                    observation.now_ms,
                    "not switched, because too many receivers have failed",
                )
                .with_kind(CauseKind::Cancelled.name()),
            ),
            Readiness::Reached
                if ledger.current_step().is_some_and(|step| step.percent < 100)
                    && fleet.elapsed(announced_at) < ANNOUNCEMENT_TIME =>
            {
                *self = Self::Announced(announced_at);
                None
            }
            Readiness::Reached => self.start(fleet, ledger, Some(release)),
        }
    }

    /// Whether the tree is complete.
    pub(super) fn is_ready(&self) -> bool {
        !matches!(self, Self::Incomplete)
    }

    /// Whether nothing holds the switch back any more.
    pub(super) fn is_switching(&self) -> bool {
        !matches!(self, Self::Incomplete | Self::Ready)
    }

    /// Whether the steps are running. The part must then stay, whatever happens to the order, until their result is known.
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    fn start(&mut self, fleet: &Rc<Fleet>, ledger: &Ledger, release: Option<Release>) -> Option<End> {
        let ledger = ledger.clone();
        let own = Rc::clone(fleet);
        let steps = async move { run_steps(&own, &ledger, release).await };
        let own = Rc::clone(fleet);
        *self = Self::Running(fleet.runtime.spawn(async move {
            // A restart of the replica must not kill a hook.
            let end = own.runtime.shield(steps).await;
            own.orders.wake.notify();
            end
        }));
        None
    }
}

/// Whether the release's waves, its window and the holds let this site switch.
fn is_due(fleet: &Fleet, ledger: &Ledger, assigned: Option<&Assigned>, now_ms: u64) -> bool {
    let options = &ledger.order.options;
    // A single order has no waves, and applies even if a later one follows.
    if options.keep.is_none() {
        let is_held = ledger.release_path().is_some_and(|path| fleet.orders.book().own.held.contains(&path));
        return options.release.is_window_open(now_ms) && !is_held;
    }
    // If the site was cut off while it waited for its wave, the release may have halted since.
    let is_outdated = ledger.current_step().is_some() && fleet.orders.book().stale_since.is_some();
    !is_outdated && assigned.is_some_and(|it| it.target == Some(ledger.id) && it.may_switch)
}

async fn run_steps(fleet: &Fleet, ledger: &Ledger, release: Option<Release>) -> Option<End> {
    match release {
        Some(release) => releases::switch(fleet, ledger, &release).await,
        None => Some(orders::run_hook(fleet, ledger, End::done(fleet.now().unix_ms)).await),
    }
}

/// One round of gossip, and its delay.
const ANNOUNCEMENT_TIME: Duration = Duration::from_millis(1500);
const RETRY_DELAY: Duration = Duration::from_secs(1);
