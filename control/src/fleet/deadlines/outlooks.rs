//! Recomputes the outlooks of all unfinished orders, and reports each promise that comes to be at risk.
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_fleet::order::OrderId;
use dwcp_fleet::quote::{Outlook, outlooks};

use super::snapshot::Snapshot;
use crate::app::App;
use crate::fleet::orders;
use crate::util::lock;

/// Updates the outlooks now, so that the response to a submission or a change has a current one.
pub(crate) async fn refresh_outlooks(app: &Arc<App>) {
    let app = Arc::clone(app);
    // After a panic, which the panic hook has logged, the response lacks only the outlook.
    drop(tokio::task::spawn_blocking(move || update_outlooks(&app)).await);
}

/// Returns the snapshot that it used. It blocks for a time that grows with the orders.
pub(crate) fn update_outlooks(app: &App) -> Snapshot {
    let mut watches = lock(&app.deadlines.watches);
    let snapshot = Snapshot::take(app);
    let (calendar, mut before) = (snapshot.calendar(), std::mem::take(&mut *watches));
    let mut current = BTreeMap::new();
    for (demand, outlook) in snapshot.demands.iter().zip(outlooks(&calendar, &snapshot.demands)) {
        let watch = watches.entry(demand.id).or_insert(before.remove(&demand.id).unwrap_or_default());
        current.insert(
            demand.id,
            watch.update(snapshot.now_ms, demand, outlook, |name| snapshot.silent.contains(name)),
        );
    }
    let name = app.orders.lock().name.clone();
    let reserved_bytes_per_s = calendar.reserved_uplink_bytes_per_s(&name, &snapshot.demands);
    let uplink_bytes = snapshot.demands.iter().map(|it| (it.id, calendar.uplink_bytes(&name, it))).collect();
    let booked_downlinks = snapshot.booked_downlinks();
    let previous = {
        let mut board = app.deadlines.lock();
        board.booked_downlinks = booked_downlinks;
        board.uplink_bytes = uplink_bytes;
        board.reserved_bytes_per_s = reserved_bytes_per_s;
        std::mem::replace(&mut board.outlooks, current.clone())
    };
    for (id, outlook) in &current {
        if outlook.risk.is_some() != previous.get(id).is_some_and(|previous| previous.risk.is_some()) {
            report(app, *id, outlook);
        }
    }
    snapshot
}

fn report(app: &App, id: OrderId, outlook: &Outlook) {
    let Some(ledger) = app.orders.ledger(id) else { return };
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
    orders::audit(app, Some(id), &ledger.author, 200, &detail);
}
