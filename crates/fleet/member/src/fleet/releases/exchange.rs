//! The exchange, which undoes a release if no earlier release is known for the whole group.
use std::time::Duration;

use dwcp_orchestration::order::{Kind, Ledger, Options, Order, OrderId, Reverted, State, Terms};

use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

/// The order that has each site exchange the release for the last tree that has worked there. It needs no manifest, so it
/// also returns to a tree that version 0.3.0 or no release has delivered.
pub(super) fn exchange_order(fleet: &Fleet, current: &Ledger) -> Result<Order, OrderError> {
    let id = current.id;
    let progress = orders::progress(fleet, id);
    // A site whose hook is still running has no end yet. Without a gate, a site that is ready is about to switch.
    let catalog = fleet.orders.releases();
    let order = &current.order;
    let has_gate = order.ready_percent() > 0
        || !order.waves().steps.is_empty()
        || order.window().start_ms.is_some()
        || catalog.release(id).is_some_and(|(group, _)| group.record.are_waves_held());
    let path = current.release_path().unwrap_or_default();
    let is_switching = |name: &String| {
        let is_recorded = catalog.report(&path, name).is_some_and(|trees| trees.switching == Some(id));
        is_recorded || progress.get(name).is_some_and(|it| it.is_switching || it.is_ready && !has_gate)
    };
    // A site that follows another group's release returns to that by itself.
    let has_stable = |name: &&String| {
        catalog.is_given_up(id)
            && !catalog.is_older(&path, name)
            && catalog
                .offers(&path, name)
                .iter()
                .any(|it| it.candidate.is_none() && it.carrier.is_some_and(Ledger::keeps_parts))
    };
    let switched =
        current.order.receivers.iter().filter(|name| current.has_arrived_at(name) || is_switching(name));
    let has_returned = |name: &&String| current.ends.get(*name).is_some_and(|end| end.report.has_returned);
    let receivers: Vec<String> =
        switched.filter(|name| !has_returned(name) && !has_stable(name)).cloned().collect();
    if receivers.is_empty() {
        return Err(OrderError::Finished(format!("no receiver has the release of order {id}")));
    }
    let kind = Kind::Revert(Reverted { id, key: current.swarm_key() });
    Ok(Order {
        kind,
        receivers,
        options: Options::default(),
        bytes: 0,
        entries: 0,
        terms: Terms::default(),
        ..order.clone()
    })
}

/// Whether an exchange has changed no site, as after a first release. That release then stays in force.
pub(super) async fn has_failed_everywhere(fleet: &Fleet, id: OrderId) -> bool {
    let mut changed = fleet.orders.watch();
    let result = async {
        while let Some(exchange) = fleet
            .orders
            .ledger(id)
            .filter(|it| it.order.reverted().is_some() && it.done_receivers().next().is_none())
        {
            if exchange.state() == State::Failed {
                return true;
            }
            changed.changed().await;
        }
        false
    };
    fleet.runtime.timeout(EXCHANGE_WAIT_MAX, result).await.unwrap_or(false)
}

const EXCHANGE_WAIT_MAX: Duration = Duration::from_secs(5);
