//! The watches of standing orders. The records decide which of them exist, and each batch becomes a next version of
//! the whole tree, because a member that joins later needs one manifest for all of it.
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use dwcp_api::{OrderPartState, Timestamp, WatchState};
use dwcp_member::fleet::{commands, orders, reports};
use dwcp_orchestration::order::{Ledger, OrderId};

use crate::store::StoredWatch;
use crate::util::unix_ms;
use crate::watches::{ActiveWatch, WatchesHandle, remove_key};

/// Stores a watch for each watched order of this node that is in force, and removes the other watches of orders.
/// Returns false if it must be called again although no order changes.
pub(super) async fn reconcile(handle: &WatchesHandle) -> bool {
    let result = try_reconcile(handle).await;
    if let Err(error) = &result {
        tracing::debug!(component = "watches", %error, "cannot update the watches of standing orders");
    }
    result.is_ok()
}

async fn try_reconcile(handle: &WatchesHandle) -> anyhow::Result<()> {
    let mut table = handle.watches.table(&handle.node.store).await?;
    let reports::Summary { name, ledgers, is_stale, .. } = handle.fleet.core.query(reports::summary).await;
    let own = ledgers.values().filter(|ledger| ledger.author == name && ledger.is_in_force());
    let wanted: Vec<(OrderId, &Ledger)> = own.filter_map(|it| Some((it.first_version()?, &**it))).collect();
    let is_unwanted = |first: OrderId| !wanted.iter().any(|(wanted, _)| *wanted == first);
    let unwanted: Vec<_> =
        table.values().filter(|it| it.first_order.is_some_and(is_unwanted)).cloned().collect();
    for watch in unwanted {
        // A watch that is removed by mistake would lose its pins, and adopt the mount point of an unmounted source.
        let is_known = !handle.fleet.cluster.has_records() || (!name.is_empty() && !is_stale);
        ensure!(is_known, "the cluster's records may be out of date");
        handle.node.store.delete_watch(watch.id).await?;
        table.remove(&watch.id);
        watch.removed.notify_one();
        remove_key(handle, watch.id)?;
    }
    for (first, ledger) in wanted {
        if table.values().any(|watch| watch.first_order == Some(first)) {
            continue;
        }
        let order = ledger.order.clone();
        let request = handle.fleet.core.query(move |fleet| orders::watch_request(fleet, &order)).await?;
        let id = table.keys().next_back().map_or(1, |last| last + 1);
        // IDs are reused, and a crash may have left the file of another watch.
        remove_key(handle, id)?;
        // If the order is older than this process, the store has lost its watch, and with it the pins of the source.
        let now = handle.node.now();
        let is_paused =
            Duration::from_millis(now.unix_ms.saturating_sub(ledger.order.created_ms)) > now.uptime;
        let stored = StoredWatch {
            id,
            request,
            first_order: Some(first),
            pins: Vec::new(),
            peer_identity: None,
            is_paused,
            is_restricted: true,
        };
        handle.node.store.write_watch(stored.clone()).await?;
        table.insert(id, ActiveWatch::new(stored));
    }
    Ok(())
}

/// Whether a watch belongs to a release, whose sites switch to each version as a whole.
pub(super) async fn is_release(handle: &WatchesHandle, watch: &ActiveWatch) -> bool {
    let Some(first) = watch.first_order else { return false };
    let is_atomic = move |fleet: &_| {
        orders::current_version(fleet, first).is_some_and(|current| current.order.is_atomic())
    };
    handle.fleet.core.query(is_atomic).await
}

/// Sends the source if it has changed. An error makes the watcher repeat its batch.
pub(super) async fn send_version(
    handle: &Arc<WatchesHandle>,
    watch: &ActiveWatch,
    first: OrderId,
) -> anyhow::Result<()> {
    let mut settled = None;
    if is_release(handle, watch).await {
        settled = handle.fleet.core.run(async move |fleet| orders::changed_stamp(fleet, first).await).await?;
        if settled.is_none() {
            return Ok(());
        }
        // A change during this time gives the next scan another stamp, and causes another batch.
        watch.update(|status| status.state = WatchState::Sending);
        tokio::time::sleep(RELEASE_QUIET).await;
    }
    let Some(id) =
        handle.fleet.core.run(async move |fleet| commands::next_version(fleet, first, settled).await).await?
    else {
        return Ok(());
    };
    watch.update(|status| status.transfers += 1);
    await_delivery(handle, watch, first).await;
    let Some(order) = handle.fleet.core.query(move |fleet| orders::status(fleet, id)).await else {
        return Ok(());
    };
    let notice = order.notice.map(|notice| format!("order {id}: {notice}"));
    if order.sources.iter().any(|source| source.state == OrderPartState::Failed) {
        bail!(notice.unwrap_or_default());
    }
    // Repeating the version for one failed receiver would make all others switch and run their hooks again.
    if let Some(notice) = notice {
        watch.note_error(&notice);
    }
    watch.update(|status| status.last_change_at = Some(Timestamp::from_unix_ms(unix_ms())));
    Ok(())
}

/// Waits until no receiver is busy with the version in force. A source that changes continuously would otherwise cancel
/// every version before it has arrived.
pub(super) async fn await_delivery(handle: &WatchesHandle, watch: &ActiveWatch, first: OrderId) {
    let mut changed = handle.fleet.core.watch_orders();
    let is_busy = move |fleet: &_| {
        orders::current_version(fleet, first)
            .is_some_and(|current| orders::is_being_delivered(fleet, current.id))
    };
    while handle.fleet.core.query(is_busy).await {
        watch.update(|status| status.state = WatchState::Sending);
        // Gossip changes the progress without a notification.
        let _has_changed = tokio::time::timeout(POLL_INTERVAL, changed.changed()).await;
    }
}

/// Lets every member show a watched order whose watch is suspended.
pub(super) async fn publish_suspensions(handle: Arc<WatchesHandle>) {
    let mut published = Vec::new();
    loop {
        let suspensions = handle.watches.suspensions().await;
        for &first in published.iter().chain(suspensions.keys()) {
            let reason = suspensions.get(&first).cloned().flatten();
            handle
                .fleet
                .core
                .query(move |fleet| orders::publish_suspension(fleet, first, reason.as_deref()))
                .await;
        }
        published = suspensions.into_keys().collect();
        crate::util::ticks::until_next(std::time::Duration::from_secs(1)).await;
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A build that changes nothing for this long, with all its files closed, counts as complete.
const RELEASE_QUIET: Duration = Duration::from_secs(10);
