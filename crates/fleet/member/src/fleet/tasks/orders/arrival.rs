//! The steps between a receiver's complete tree and the end of its part: the switch to a release, or the export's hook.
//!
//! If control restarts during the hook of a plain order, the dataplane reports the complete tree again, and the hook runs
//! a second time.
use std::collections::BTreeSet;
use std::rc::Rc;

use dwcp_orchestration::order::{
    Clearance, End, Ledger, Observation, OrderId, Outcome, Readiness, readiness,
};
use dwcp_outcome::CauseKind;

use crate::fleet::releases::{self, Assigned};
use crate::fleet::{Fleet, orders};
use crate::runtime::Task;

/// The state of the steps.
#[derive(Debug, Default)]
pub(super) enum Arrival {
    /// The tree is not complete.
    #[default]
    Incomplete,
    /// The tree of a release is complete, but the switch must wait.
    Ready,
    /// The site's wave has come. It reports that before it switches, in case the release cuts it off.
    Announced,
    /// The journal has the switch.
    Switching,
    /// The hook of a plain order is running.
    Hook(Task<End>),
}

impl Arrival {
    /// Takes the next step for the receiver `name`, and returns the result of its part once there is one.
    pub(super) fn advance(
        &mut self,
        fleet: &Rc<Fleet>,
        ledger: &Ledger,
        name: &str,
        assigned: Option<&Assigned>,
        observation: &Observation,
    ) -> Option<End> {
        if let Self::Hook(hook) = self {
            return hook.try_take().inspect(|_| *self = Self::Incomplete);
        }
        if let Some(switch) = fleet.orders.book().own.switches.get(&ledger.id) {
            *self = if switch.result.is_some() { Self::Incomplete } else { Self::Switching };
            return switch.result.clone();
        }
        let order = &ledger.order;
        let is_complete = observation.result.as_ref().is_some_and(|end| end.outcome == Outcome::Done);
        // A revert has no data to wait for.
        if !is_complete && order.reverted().is_none() {
            *self = Self::Incomplete;
            return observation.result.clone();
        }
        if order.is_atomic() {
            return self.await_turn(fleet, ledger, name, assigned, observation);
        }
        if observation.denial.is_some() || orders::hook(fleet, ledger).is_none() {
            return observation.result.clone();
        }
        *self = Self::Hook(fleet.runtime.spawn(run_hook(Rc::clone(fleet), ledger.clone())));
        None
    }

    /// Follows the steps of a part whose end is known already, and drops their result. That happens if an outdated journal
    /// has repeated a switch, or if the part has expired during its hook. Later orders wait until the steps have ended.
    pub(super) fn handle_known_end(&mut self, fleet: &Fleet, id: OrderId) {
        let is_running = match self {
            Self::Hook(hook) => !hook.is_finished(),
            Self::Switching => {
                fleet.orders.book().own.switches.get(&id).is_some_and(|it| it.result.is_none())
            }
            Self::Incomplete | Self::Ready | Self::Announced => false,
        };
        if !is_running {
            *self = Self::Incomplete;
        }
    }

    fn await_turn(
        &mut self,
        fleet: &Rc<Fleet>,
        ledger: &Ledger,
        name: &str,
        assigned: Option<&Assigned>,
        observation: &Observation,
    ) -> Option<End> {
        *self = Self::Ready;
        let is_permitted = observation.denial.is_none() && observation.clearance == Clearance::Granted;
        // A stopping node switches after its next start, because its host may be shutting the application down.
        let is_able = !fleet.host.is_stopping() && fleet.orders.book().store_error.is_none();
        if !is_permitted || !is_able || !releases::is_due(fleet, ledger, assigned) {
            return None;
        }
        let reports =
            orders::progress(fleet, ledger.id).into_iter().filter(|(_, progress)| progress.is_ready);
        let ready: BTreeSet<String> = reports.map(|(member, _)| member).chain([name.to_owned()]).collect();
        match readiness(ledger, &ready) {
            Readiness::Pending => {}
            Readiness::Unreachable => {
                let end = End::new(
                    Outcome::Failed,
                    observation.now_ms,
                    "not switched, because too many receivers have failed",
                );
                return Some(end.with_kind(CauseKind::Cancelled.name()));
            }
            Readiness::Reached if is_announced(fleet, ledger) => {
                releases::begin_switch(fleet, ledger, assigned);
                *self = Self::Switching;
            }
            Readiness::Reached => *self = Self::Announced,
        }
        None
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
        matches!(self, Self::Switching | Self::Hook(_))
    }
}

/// Whether the author can tell that this site takes its place in the wave.
fn is_announced(fleet: &Fleet, ledger: &Ledger) -> bool {
    // The last wave has a place for every site.
    if ledger.current_step().is_none_or(|step| step.percent == 100) {
        return true;
    }
    let book = fleet.orders.book();
    let report = book.releases.report(&ledger.release_path().unwrap_or_default(), &book.name);
    report.is_some_and(|trees| trees.switching == Some(ledger.id))
}

async fn run_hook(fleet: Rc<Fleet>, ledger: Ledger) -> End {
    let own = Rc::clone(&fleet);
    let hook = async move { orders::run_hook(&own, &ledger, End::done(own.now().unix_ms)).await };
    // A restart of the replica must not kill a hook.
    let end = fleet.runtime.shield(hook).await;
    fleet.orders.wake.notify();
    end
}
