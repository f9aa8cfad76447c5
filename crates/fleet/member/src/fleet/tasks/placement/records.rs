//! Completes this node's own data sets, cancels its stalled orders, and deletes records that are no longer needed.
//! Deleting a record never deletes data.
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{Condition, RecordId, RecordWrite};
use dwcp_orchestration::order::{Intent, Ledger, Ledgers, Location, OrderId, Outcome, Purpose, State};
use dwcp_orchestration::placement::{COPIES, DATASETS, DataSet, Entry, LEAVING_KEY, POOLS, View, hex};

use crate::fleet::{Fleet, orders, placement};
use crate::ports::LocalMember;

pub(super) async fn run(fleet: &Rc<Fleet>, local: &LocalMember) {
    let mut parts = fleet.swarms.watch();
    loop {
        if orders::has_quorum(local) {
            // The ledgers may lag behind the records, but never the other way round.
            let (ledgers, name) = (fleet.orders.ledgers(), fleet.orders.book().name.clone());
            let view = placement::view(fleet, local);
            let mut write = RecordWrite {
                deletes: unneeded(local, &view, fleet.now().unix_ms),
                ..RecordWrite::default()
            };
            for set in view.catalog.sets.values().filter(|set| set.sponsor.as_ref() == Some(&name)) {
                if write.conditions.len() < CHANGES_MAX {
                    update_entry(fleet, local, &view, set, first_order(&view, &ledgers, set), &mut write);
                }
            }
            if !(write.puts.is_empty() && write.deletes.is_empty())
                && let Err(error) = local.write_records(write).await
            {
                tracing::debug!(component = "itp", %error, "cannot update the records of data sets");
            }
            for order in stalled_orders(&view, &ledgers, &name) {
                let result = orders::change(fleet, order, None, |terms| terms.intent = Intent::Cancel).await;
                let error = result.err().map(|error| error.to_string());
                tracing::warn!(component = "itp", order, error, "cancelling a stalled order for a copy");
            }
        }
        tokio::select! {
            biased;
            // The source's part has the manifest's digest only until the order ends.
            () = parts.changed() => {}
            () = fleet.runtime.tick(TICK) => {}
        }
    }
}

/// The order that creates the first copies.
fn first_order<'a>(view: &View, ledgers: &'a Ledgers, set: &DataSet) -> Option<&'a Ledger> {
    let is_first = |ledger: &&Ledger| {
        let Ledger { order, author, .. } = ledger;
        order.purpose() == Purpose::Store
            && set.sponsor.as_ref() == Some(author)
            && placement::set_of(&view.catalog, order).is_some_and(|other| other.id == set.id)
    };
    ledgers.values().map(AsRef::as_ref).find(is_first)
}

/// Records the manifest's digest, or deletes the entry of a data set that was never stored or is gone.
fn update_entry(
    fleet: &Fleet,
    local: &LocalMember,
    view: &View,
    set: &DataSet,
    first: Option<&Ledger>,
    write: &mut RecordWrite,
) {
    let Some((entry, version)) = placement::own_entry(local, &set.id) else { return };
    let id = RecordId::new(DATASETS, local.fingerprint(), &set.id);
    let has_waited = |since_ms: u64| fleet.now().unix_ms >= since_ms.saturating_add(LINGER_MS);
    let is_over = match first {
        _ if set.has_ended(view.agreed_ms) => {
            has_waited(entry.removed_ms.or(set.policy.expires_ms).unwrap_or(0))
        }
        Some(first) => {
            let is_done = |name| first.ends.get(name).is_some_and(|end| end.outcome == Outcome::Done);
            first.state().is_final() && !first.order.receivers.iter().any(is_done)
        }
        None => entry.manifest.is_none() && has_waited(set.rule.created_ms),
    };
    if is_over && set.copies.is_empty() && view.incoming(set).next().is_none() {
        write.deletes.push(id.clone());
    } else {
        let hashed = first.and_then(|first| fleet.swarms.status(first.swarm_key())?.root).as_ref().map(hex);
        let manifest = if view.is_storing(set) { hashed } else { hashed.or_else(|| set.manifest.clone()) };
        // Rewriting a record would drop the owner key's signature from a removal.
        if entry.manifest.is_some() || manifest.is_none() || set.is_removed {
            return;
        }
        write.puts.push(placement::put(DATASETS, local.fingerprint(), &set.id, &Entry { manifest, ..entry }));
    }
    write.conditions.push(Condition::Record { id, version });
}

/// This node's records about data sets that are gone, its mark from a leave that failed, and the records of former
/// members. The last are deleted by the reachable member whose name sorts first.
fn unneeded(local: &LocalMember, view: &View, unix_ms: u64) -> Vec<RecordId> {
    let (records, roster, own) = (local.records(), local.roster(), local.fingerprint());
    let first =
        view.nodes.iter().find(|entry| entry.1.is_reachable()).and_then(|entry| roster.by_name(entry.0));
    let is_first = first.is_some_and(|member| member.fingerprint == own);
    let mut unneeded = Vec::new();
    for table in [COPIES, POOLS] {
        for record in records.table(table) {
            let is_unneeded = if record.owner != own {
                is_first && roster.by_fingerprint(&record.owner).is_none()
            } else if table == COPIES {
                !view.catalog.sets.contains_key(&record.key)
            } else {
                let marked_ms: u64 = serde_json::from_slice(&record.value).unwrap_or(0);
                record.key == LEAVING_KEY && marked_ms.abs_diff(unix_ms) >= LINGER_MS
            };
            if is_unneeded && unneeded.len() < CHANGES_MAX {
                unneeded.push(RecordId::new(table, record.owner, &record.key));
            }
        }
    }
    unneeded
}

/// This node's orders for copies that wait only for stalled receivers, unless no copy exists without them.
fn stalled_orders(view: &View, ledgers: &Ledgers, name: &str) -> Vec<OrderId> {
    let is_stalled = |ledger: &&Arc<Ledger>| {
        let has_copy =
            placement::set_of(&view.catalog, &ledger.order).is_some_and(|set| !set.copies.is_empty());
        let mut transfers = view.transfers.iter().filter(|transfer| transfer.order == ledger.id).peekable();
        has_copy && transfers.peek().is_some() && transfers.all(|transfer| transfer.is_stalled)
    };
    let own = ledgers.values().filter(|ledger| ledger.author == name && ledger.order.into == Location::Pool);
    own.filter(|ledger| ledger.state() == State::Running).filter(is_stalled).map(|ledger| ledger.id).collect()
}

const TICK: Duration = Duration::from_secs(1);
/// How long a record stays that a slower operation may still rely on.
const LINGER_MS: u64 = 15 * 60_000;
/// Keeps a write within the limit on its operations.
const CHANGES_MAX: usize = 64;
