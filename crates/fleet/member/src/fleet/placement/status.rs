//! Describes data sets and pools for the API.
use dwcp_api::{
    CopyState, Dataset, DatasetCopy, DatasetList, DatasetState, PoolState, PoolStatus, Timestamp,
};
use dwcp_orchestration::order::Purpose;
use dwcp_orchestration::placement::{DataSet, Policy, RecordedCopy, Rule, SILENT_MS, Spread, View};
use dwcp_outcome::text::clean;

use super::view::set_of;
use crate::fleet::{Fleet, orders};

/// The current data sets, those that lack copies first. The list is empty outside a cluster.
pub fn datasets(fleet: &Fleet) -> DatasetList {
    let view = super::current_view(fleet);
    let mut sets: Vec<&DataSet> =
        view.catalog.sets.values().filter(|set| !set.has_ended(view.agreed_ms)).collect();
    sets.sort_by_cached_key(|set| (view.missing(set, SILENT_MS) == 0, set.rule.name.clone()));
    let omitted = sets.len().saturating_sub(LISTED_MAX) as u64;
    let datasets = sets.into_iter().take(LISTED_MAX).map(|set| dataset(fleet, &view, set)).collect();
    DatasetList { schema: DatasetList::SCHEMA, datasets, omitted, stale_s: fleet.stale_s() }
}

/// Describes one data set.
pub fn dataset(fleet: &Fleet, view: &View, set: &DataSet) -> Dataset {
    let Rule { name, bytes, files, created_ms, .. } = set.rule.clone();
    let Policy { holders, readers, copies, spread, expires_ms } = set.policy.clone();
    let recorded = set.copies.iter().map(|copy| {
        let repair = view.incoming(set).find(|transfer| transfer.target.as_ref() == Some(&copy.holder));
        DatasetCopy {
            member: copy.holder.clone(),
            state: copy_state(view, set, copy),
            order: repair.map(|transfer| transfer.order),
            bytes_done: bytes,
            damage: copy.record.damage.as_ref().map(|damage| clean(damage.text.as_bytes())),
        }
    });
    let incoming = view.incoming(set).filter_map(|transfer| {
        let member = transfer.target.clone().filter(|target| set.copy_at(target).is_none())?;
        let bytes_done =
            orders::progress(fleet, transfer.order).get(&member).map_or(0, |progress| progress.bytes_done);
        Some(DatasetCopy {
            member,
            state: CopyState::Incoming,
            order: Some(transfer.order),
            bytes_done: bytes_done.min(bytes),
            damage: None,
        })
    });
    let ledgers = fleet.orders.ledgers();
    let first = ledgers.values().find(|ledger| {
        ledger.order.purpose() == Purpose::Store
            && set_of(&view.catalog, &ledger.order).is_some_and(|other| other.id == set.id)
    });
    let missing = view.missing(set, SILENT_MS);
    Dataset {
        schema: Dataset::SCHEMA,
        name,
        id: set.id.clone(),
        author: set.author.clone(),
        state: match missing {
            0 => DatasetState::Healthy,
            _ if view.is_storing(set) => DatasetState::Storing,
            _ if view.sources(set).is_empty() => DatasetState::Unavailable,
            _ => DatasetState::Degraded,
        },
        bytes,
        files,
        holders,
        copies_wanted: copies,
        copies_missing: missing as u8,
        spread: match spread {
            Spread::Node => dwcp_api::Spread::Node,
            Spread::Site => dwcp_api::Spread::Site,
            Spread::Region => dwcp_api::Spread::Region,
        },
        readers,
        created_at: Timestamp::from_unix_ms(created_ms),
        expires_at: expires_ms.map(Timestamp::from_unix_ms),
        order: first.map(|ledger| ledger.id),
        copies: recorded.chain(incoming).collect(),
    }
}

fn copy_state(view: &View, set: &DataSet, copy: &RecordedCopy) -> CopyState {
    let holder = &copy.holder;
    if !view.nodes.get(holder).is_some_and(|node| node.is_reachable()) {
        CopyState::Unreachable
    } else if !set.is_genuine(copy) || set.distrust_of(holder) > 0 {
        CopyState::Suspect
    } else if !set.eligible.contains(holder) {
        CopyState::Misplaced
    } else if is_moving(view, copy) {
        CopyState::Moving
    } else {
        CopyState::Verified
    }
}

fn is_moving(view: &View, copy: &RecordedCopy) -> bool {
    copy.record.move_to.is_some() || view.catalog.evacuating.contains(&copy.holder)
}

/// The members that have a pool or hold copies. The list is empty outside a cluster.
pub fn pools(fleet: &Fleet) -> Vec<PoolStatus> {
    let view = super::current_view(fleet);
    let catalog = &view.catalog;
    let nodes = view
        .nodes
        .iter()
        .filter(|entry| entry.1.pool_bytes > 0 || catalog.stored_bytes.contains_key(entry.0));
    let pools = nodes.map(|(member, node)| {
        let held = || catalog.sets.values().filter_map(|set| Some((set, set.copy_at(member)?)));
        let is_evacuating = catalog.evacuating.contains(member);
        let has_size = node.pool_bytes > 0;
        PoolStatus {
            member: member.clone(),
            state: match () {
                () if !node.is_reachable() => PoolState::Unreachable,
                () if catalog.leaving.contains(member) => PoolState::Leaving,
                () if is_evacuating => PoolState::Evacuating,
                () if view.is_accepting(member) => PoolState::Accepting,
                () => PoolState::Closed,
            },
            size_bytes: node.pool_bytes,
            used_bytes: view.used_bytes(member),
            fill: if has_size { view.fill(member) } else { 0.0 },
            load: if has_size { view.load(member) } else { node.booked },
            copies: held().count() as u64,
            copies_moving: held().filter(|entry| is_moving(&view, entry.1)).count() as u64,
            copies_blocked: held().filter(|entry| is_evacuating && !view.can_replace(entry.0, member)).count()
                as u64,
            error: node.pool_error.clone(),
        }
    });
    pools.collect()
}

const LISTED_MAX: usize = 1000;
