//! One round on the orders: updates their outlooks, gives this node's parts their partners, and counts the promises and
//! ETAs of the orders that have ended.
use std::collections::BTreeMap;

use dwcp_api::PromiseState;
use dwcp_orchestration::order::{Ledger, OrderId, State};

use crate::fleet::deadlines::{Snapshot, promise_outcome, update_outlooks};
use crate::fleet::{Fleet, orders};

/// The state that lasts from round to round.
#[derive(Default)]
pub(super) struct Watcher {
    /// What has been counted of each order in the records.
    counted: BTreeMap<OrderId, Counted>,
}

#[derive(Clone, Copy, Default)]
struct Counted {
    /// The deadline of the promise that was counted last.
    promise_ms: Option<u64>,
    /// The deadline that was last counted as missed.
    overdue_ms: Option<u64>,
    end: bool,
}

impl Watcher {
    pub(super) fn run(&mut self, fleet: &Fleet) {
        set_partners(fleet, &update_outlooks(fleet));
        let (before, now) = (std::mem::take(&mut self.counted), fleet.now());
        let start_ms = now.unix_ms.saturating_sub(now.uptime.as_millis() as u64);
        for (&id, ledger) in fleet.orders.ledgers().iter() {
            // An earlier process has counted the orders that ended before this one started.
            let is_old = ledger.state().is_final() && ledger.last_end_ms().unwrap_or(0) < start_ms;
            let mut counted =
                before.get(&id).copied().unwrap_or(Counted { end: is_old, ..Counted::default() });
            if !counted.end {
                count(fleet, &orders::with_unrecorded_ends(fleet, ledger), &mut counted, now.unix_ms);
            }
            self.counted.insert(id, counted);
        }
    }
}

fn set_partners(fleet: &Fleet, snapshot: &Snapshot) {
    let (mesh, name) = (fleet.host.mesh(), fleet.orders.book().name.clone());
    let peer = |name: &String| Some(mesh.peer_name(&mesh.member_named(name)?.fingerprint)?.to_owned());
    for demand in
        snapshot.demands.iter().filter(|it| it.bytes_left.get(&name).is_some_and(|&bytes| bytes > 0))
    {
        let Some(ledger) = fleet.orders.ledger(demand.id) else { continue };
        let upstream = snapshot.plan(demand).partners(&name).upstream;
        fleet.swarms.set_partners(ledger.swarm_key(), upstream.iter().filter_map(peer).collect());
    }
}

fn count(fleet: &Fleet, ledger: &Ledger, counted: &mut Counted, now_ms: u64) {
    let is_counted = counted.promise_ms == ledger.terms.deadline_ms;
    let outcome = if is_counted { None } else { promise_outcome(ledger, now_ms) };
    match outcome {
        Some(PromiseState::Kept) => tracing::info!(component = "fleet", order = ledger.id, "promise kept"),
        Some(_) => tracing::warn!(component = "fleet", order = ledger.id, "promise broken"),
        None => {}
    }
    counted.promise_ms = outcome.and(ledger.terms.deadline_ms).or(counted.promise_ms);
    counted.end = ledger.state().is_final();
    let passed_ms = ledger.terms.deadline_ms.filter(|at_ms| *at_ms < now_ms && !counted.end);
    if passed_ms.is_some() && passed_ms != counted.overdue_ms {
        counted.overdue_ms = passed_ms;
        orders::count_overdue(fleet, ledger);
    }
    // A change of terms, such as a pause, makes the first ETA void.
    let first_eta = if ledger.state() == State::Done && ledger.revision == 0 {
        ledger.order.terms.quote.eta
    } else {
        None
    };
    let is_covered =
        first_eta.zip(ledger.last_end_ms()).map(|(eta, end_ms)| (eta.low_ms..=eta.high_ms).contains(&end_ms));
    let counts = &mut fleet.deadlines.board_mut().counts;
    counts.promises_kept += u64::from(outcome == Some(PromiseState::Kept));
    counts.promises_broken += u64::from(outcome == Some(PromiseState::Broken));
    counts.etas_covered += u64::from(is_covered == Some(true));
    counts.etas_missed += u64::from(is_covered == Some(false));
}
