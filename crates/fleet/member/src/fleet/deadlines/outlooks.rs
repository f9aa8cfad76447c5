//! Recomputes the outlooks of all unfinished orders, and reports each promise that comes to be at risk.
use std::collections::BTreeMap;

use dwcp_orchestration::order::OrderId;
use dwcp_orchestration::quote::{Outlook, outlooks};

use super::snapshot::Snapshot;
use crate::fleet::{Fleet, orders};

/// Returns the snapshot that it used. Its cost grows with the orders.
pub(crate) fn update_outlooks(fleet: &Fleet) -> Snapshot {
    let mut watches = fleet.deadlines.watches.borrow_mut();
    let snapshot = Snapshot::take(fleet);
    let (calendar, mut before) = (snapshot.calendar(), std::mem::take(&mut *watches));
    let mut current = BTreeMap::new();
    for (demand, outlook) in snapshot.demands.iter().zip(outlooks(&calendar, &snapshot.demands)) {
        let watch = watches.entry(demand.id).or_insert(before.remove(&demand.id).unwrap_or_default());
        current.insert(
            demand.id,
            watch.update(snapshot.now_ms, demand, outlook, |name| snapshot.silent.contains(name)),
        );
    }
    let name = fleet.orders.book().name.clone();
    let reserved_bytes_per_s = calendar.reserved_uplink_bytes_per_s(&name, &snapshot.demands);
    let uplink_bytes = snapshot.demands.iter().map(|it| (it.id, calendar.uplink_bytes(&name, it))).collect();
    let booked_downlinks = snapshot.booked_downlinks();
    let previous = {
        let mut board = fleet.deadlines.board_mut();
        board.booked_downlinks = booked_downlinks;
        board.uplink_bytes = uplink_bytes;
        board.reserved_bytes_per_s = reserved_bytes_per_s;
        std::mem::replace(&mut board.outlooks, current.clone())
    };
    for (id, outlook) in &current {
        if outlook.risk.is_some() != previous.get(id).is_some_and(|previous| previous.risk.is_some()) {
            report(fleet, *id, outlook);
        }
    }
    snapshot
}

fn report(fleet: &Fleet, id: OrderId, outlook: &Outlook) {
    let Some(ledger) = fleet.orders.ledger(id) else { return };
    let detail = match &outlook.risk {
        Some(reason) => {
            tracing::warn!(component = "fleet", order = id, %reason, "promise at risk");
            format!("promise at risk: {reason}")
        }
        None => {
            tracing::info!(component = "fleet", order = id, "promise no longer at risk");
            "promise no longer at risk".to_owned()
        }
    };
    orders::audit(fleet, Some(id), &ledger.author, 200, &detail);
}
