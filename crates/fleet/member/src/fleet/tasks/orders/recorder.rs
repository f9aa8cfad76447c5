//! Writes this node's records about orders whenever there is a quorum: the ends of its parts and the receivers that have
//! expired. It also deletes the records that are no longer needed.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dwcp_cluster::{Record, RecordId, RecordPut, RecordWrite, Records, WriteError};
use dwcp_orchestration::order::{
    Ledger, Ledgers, ORDERS, OrderId, PARTS, PartRecord, archivable, expired_receivers, part_key,
    skipped_receivers,
};
use dwcp_outcome::CauseKind;

use crate::fleet::{Fleet, releases};
use crate::ports::LocalMember;
use crate::ports::SILENT_AFTER;
use crate::ports::Work;

pub(super) async fn run(fleet: &Fleet, local: &LocalMember) {
    let (mut changed, mut quorum_since) = (fleet.orders.watch(), None);
    let mut was_rejected = false;
    let mut ended_at = BTreeMap::new();
    loop {
        changed.mark_seen();
        let has_quorum = fleet.orders.book().stale_since.is_none();
        quorum_since = has_quorum.then(|| quorum_since.unwrap_or(fleet.now().instant));
        if let Some(since) = quorum_since {
            let (records, ledgers) = (local.records(), fleet.orders.ledgers());
            let mut puts = puts(fleet, local, &records, fleet.elapsed(since) >= SETTLE_TIME);
            let mut deletes =
                deletes(fleet, local, &records, &archivable_ids(fleet, &ledgers, &mut ended_at));
            // The reports are read after the ends, so that no recorded end is newer than its site's report.
            let reports = releases::report_write(fleet, local, &records, is_first(fleet, local));
            // If the records are full, a new report must not keep the ends and the deletions from being written.
            if !std::mem::take(&mut was_rejected) {
                puts.extend(reports.puts);
            }
            deletes.extend(reports.deletes);
            if (!puts.is_empty() || !deletes.is_empty())
                && let Err(error) =
                    local.write_records(RecordWrite { conditions: Vec::new(), puts, deletes }).await
            {
                was_rejected = matches!(error, WriteError::Rejected(_));
                tracing::warn!(component = "fleet", %error, "cannot write the records of orders; retrying");
                // A missing quorum has its own alerts, but full records have none.
                if was_rejected {
                    let message = format!("cannot write the records of orders: {error}");
                    fleet.outbox.fail(Work::State.trouble(CauseKind::Busy, message));
                }
                fleet.runtime.sleep(RETRY_DELAY).await;
            }
        }
        tokio::select! {
            biased;
            () = changed.changed() => {}
            () = fleet.runtime.tick(super::TICK) => {}
        }
    }
}

/// The records of this node's parts that are out of date. A node that has only just reached the quorum cannot tell yet
/// which members are unreachable, so it expires none until `is_settled`.
fn puts(fleet: &Fleet, local: &LocalMember, records: &Records, is_settled: bool) -> Vec<RecordPut> {
    let (now_ms, ages) = (fleet.now().unix_ms, fleet.gossip.ages());
    let mut book = fleet.orders.book_mut();
    let ledgers = std::sync::Arc::clone(&book.ledgers);
    if is_settled {
        let running = ledgers.values().filter(|ledger| !ledger.state().is_final());
        let receivers: BTreeSet<&str> = running.flat_map(|ledger| ledger.active_receivers()).collect();
        let away =
            receivers.into_iter().filter(|name| ages.get(*name).is_some_and(|age| *age >= SILENT_AFTER));
        let known = &book.own.away_since_ms;
        book.own.away_since_ms =
            away.map(|name| (name.to_owned(), known.get(name).copied().unwrap_or(now_ms))).collect();
    }
    let away_ms = |name: &str| {
        if !is_settled {
            return 0;
        }
        book.own.away_since_ms.get(name).map_or(0, |since| now_ms.saturating_sub(*since))
    };
    let put = |ledger: &Ledger| {
        let end = book.own.ends.get(&ledger.id);
        let mut expired = expired_receivers(ledger, &book.name, now_ms, away_ms);
        expired.extend(skipped_receivers(ledger, &ledgers, &book.name, |name| {
            ages.get(name).is_some_and(|age| *age >= SILENT_AFTER)
        }));
        if end.is_none() && expired.is_empty() {
            return None;
        }
        let id = RecordId::new(PARTS, local.fingerprint(), part_key(ledger.id));
        let record = records.get(PARTS, &id.owner, &id.key).filter(|record| !record.by_owner_key);
        let stored: PartRecord =
            record.and_then(|record| serde_json::from_slice(&record.value).ok()).unwrap_or_default();
        let mut part =
            PartRecord { end: end.or(stored.end.as_ref()).cloned(), expired: stored.expired.clone() };
        for name in expired {
            part.expired.entry(name.to_owned()).or_insert(now_ms);
        }
        (part != stored).then(|| RecordPut { id, value: serde_json::to_vec(&part).unwrap_or_default() })
    };
    ledgers.values().filter_map(|ledger| put(ledger)).take(PUTS_MAX).collect()
}

/// This node's orders whose records should go. `ended_at` has the time at which it saw each order end.
fn archivable_ids(
    fleet: &Fleet,
    ledgers: &Ledgers,
    ended_at: &mut BTreeMap<OrderId, Instant>,
) -> BTreeSet<OrderId> {
    ended_at.retain(|id, _| ledgers.contains_key(id));
    for ledger in ledgers.values().filter(|ledger| !ledger.is_open()) {
        ended_at.entry(ledger.id).or_insert(fleet.now().instant);
    }
    let ended_for_ms =
        |ledger: &Ledger| ended_at.get(&ledger.id).map_or(0, |at| fleet.elapsed(*at).as_millis() as u64);
    let book = fleet.orders.book();
    let invalid =
        book.rejected.iter().filter(|rejected| rejected.author == book.name).map(|rejected| rejected.id);
    archivable(ledgers, &book.name, ended_for_ms).iter().map(|ledger| ledger.id).chain(invalid).collect()
}

/// This node's archived orders, and its records about orders that no longer exist, no longer select it or that it
/// has reopened. Any member may
/// delete the records of a member that has left; the first member in the roster does so.
fn deletes(
    fleet: &Fleet,
    local: &LocalMember,
    records: &Records,
    archived: &BTreeSet<OrderId>,
) -> Vec<RecordId> {
    let (roster, me) = (local.roster(), local.fingerprint());
    let is_first = is_first(fleet, local);
    let is_orphan = |record: &Record| is_first && roster.by_fingerprint(&record.owner).is_none();
    let ids: BTreeSet<OrderId> = records.table(ORDERS).map(|record| record.serial).collect();
    let has_order = |record: &Record| {
        record.key.split('.').next().and_then(|id| id.parse().ok()).is_some_and(|id| ids.contains(&id))
    };
    let orders =
        records.table(ORDERS).filter(|it| (it.owner == me && archived.contains(&it.serial)) || is_orphan(it));
    let parts = records.table(PARTS).filter(|it| !has_order(it) && (it.owner == me || is_orphan(it)));
    let orders = orders.map(|record| RecordId::new(ORDERS, record.owner, record.key.clone()));
    let parts = parts.map(|record| RecordId::new(PARTS, record.owner, record.key.clone()));
    let name = fleet.orders.book().name.clone();
    let ledgers = fleet.orders.ledgers();
    let reopened = fleet.orders.book().reopened.clone();
    let excluding = ledgers
        .values()
        .filter(|it| ids.contains(&it.id) && (it.excludes(&name) || reopened.contains_key(&it.id)));
    let ends = excluding.map(|ledger| RecordId::new(PARTS, me, part_key(ledger.id)));
    let ends = ends.filter(|id| records.get(PARTS, &id.owner, &id.key).is_some());
    orders.chain(parts).chain(ends).take(DELETES_MAX).collect()
}

/// Whether this node is the first reachable member in the roster.
fn is_first(fleet: &Fleet, local: &LocalMember) -> bool {
    let ages = fleet.gossip.ages();
    let roster = local.roster();
    let first = roster.members.iter().find(|it| ages.get(&it.name).is_none_or(|age| *age < SILENT_AFTER));
    first.is_some_and(|member| member.fingerprint == local.fingerprint())
}

/// These keep one write within the cluster's limits on its operations and bytes.
const PUTS_MAX: usize = 8;
const DELETES_MAX: usize = 128;
const SETTLE_TIME: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(2);
