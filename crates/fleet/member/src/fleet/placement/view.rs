//! Derives the placement view from the records, the roster, the orders and the pools that members announce by gossip.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{Records, Roster, RosterMember};
use dwcp_config::MemberSelector;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Ledger, Ledgers, Location, Order, Outcome};
use dwcp_orchestration::placement::{
    COPIES, Catalog, DATASETS, DataSet, Node, POOLS, RawRecord, Tables, Transfer, View, hex,
};
use dwcp_outcome::text::clean;
use serde::{Deserialize, Serialize};

use super::pool::{admitted, own_pool};
use crate::fleet::Fleet;
use crate::fleet::state::pools::CachedView;
use crate::ports::LocalMember;

/// What a member announces about its pool. It is advice: the member checks each new copy itself.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct PoolFact {
    bytes: u64,
    free_bytes: u64,
    /// The replica numbers of the members that may store in it. Names could exceed the size of a fact.
    admits: Vec<u16>,
    is_closed: bool,
    /// Always true. Without it, a holder of 0.6.0 does not accept this member as a witness.
    can_verify: bool,
    /// Why it cannot use the pool's directory.
    error: Option<String>,
}

/// The current view. Its catalog and orders are always up to date; the rest may be half a second old.
pub(crate) fn view(fleet: &Fleet, local: &LocalMember) -> Arc<View> {
    let (records, roster, ledgers) = (local.records(), local.roster(), fleet.orders.ledgers());
    let versions = [DATASETS, COPIES, POOLS].map(|table| records.table_version(table));
    let catalog = {
        let state = fleet.pools.state();
        let cached =
            state.cached.as_ref().filter(|it| it.versions == versions && Arc::ptr_eq(&it.roster, &roster));
        if let Some(cached) =
            cached.filter(|it| Arc::ptr_eq(&it.ledgers, &ledgers) && fleet.now().instant < it.expires_at)
        {
            return Arc::clone(&cached.view);
        }
        cached.map(|cached| Arc::clone(&cached.view.catalog))
    };
    let catalog = catalog.unwrap_or_else(|| Arc::new(read_catalog(fleet, &records, &roster)));
    let unix_ms = fleet.now().unix_ms;
    let (nodes, transfers) = (nodes(fleet, &roster), transfers(fleet, &catalog, &ledgers, unix_ms));
    let agreed_ms = {
        // If clocks that were ahead have been corrected, their time must be forgotten. Otherwise it would later confirm
        // a forward step of this clock alone.
        let mut state = fleet.pools.state_mut();
        state.agreed_ms = state.agreed_ms.min(unix_ms);
        state.agreed_ms
    };
    let view = Arc::new(View { catalog, nodes, transfers, agreed_ms });
    let cached = CachedView {
        view: Arc::clone(&view),
        versions,
        roster,
        ledgers,
        expires_at: fleet.now().instant + AGE_MAX,
    };
    fleet.pools.state_mut().cached = Some(cached);
    view
}

/// The data set that an order transfers.
pub(crate) fn set_of<'a>(catalog: &'a Catalog, order: &Order) -> Option<&'a DataSet> {
    let dataset = order.dataset()?;
    catalog.by_serial(dataset.id).filter(|set| set.rule.name == dataset.name)
}

/// Announces this node's pool to the other members.
pub(crate) fn publish_pool(fleet: &Fleet, local: &LocalMember) {
    let mesh = fleet.host.mesh();
    let Some(pool) = own_pool(&mesh) else { return fleet.gossip.retract(TOPIC) };
    let (admitted, roster) = (admitted(&mesh), local.roster());
    let admits = roster.members.iter().filter(|member| admitted.contains(&member.name));
    let is_draining = !mesh.config.enabled || fleet.host.is_draining();
    let error = fleet.pools.state().pool_error.clone();
    let listing = fleet.pools.state().listing.clone();
    let free_bytes = if error.is_none() { listing.map(|listing| listing.free_bytes) } else { None };
    let fact = PoolFact {
        bytes: pool.pool.map_or(0, |size| size.0),
        free_bytes: free_bytes.unwrap_or(0),
        admits: admits.map(|member| member.replica.0).collect(),
        is_closed: is_draining || free_bytes.is_none(),
        can_verify: true,
        error: error.map(|error| error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned()),
    };
    if let Err(error) = fleet.gossip.publish(TOPIC, &fact) {
        tracing::debug!(component = "itp", %error, "cannot announce the pool");
    }
    // This node must not refuse a copy because it knows less about itself than the others do.
    if let Some(cached) = &mut fleet.pools.state_mut().cached {
        cached.expires_at = fleet.now().instant;
    }
}

fn read_catalog(fleet: &Fleet, records: &Records, roster: &Roster) -> Catalog {
    let names: BTreeMap<_, _> =
        roster.members.iter().map(|member| (member.fingerprint, member.name.as_str())).collect();
    let [datasets, copies, pools] = [DATASETS, COPIES, POOLS].map(|table| {
        let raw = records.table(table).map(|record| RawRecord {
            owner: names.get(&record.owner).copied(),
            fingerprint: record.owner,
            key: &record.key,
            serial: record.serial,
            version: record.version,
            is_by_owner_key: record.by_owner_key,
            value: &record.value,
        });
        raw.collect()
    });
    let members = names.iter().map(|(fingerprint, name)| (hex(fingerprint), *name)).collect();
    let remembered = fleet.pools.state().amendments.clone();
    Catalog::read(
        Tables { datasets, copies, pools, pools_version: records.table_version(POOLS), members, remembered },
        |text| {
            let selector: MemberSelector = text.parse().ok()?;
            let matches = |it: &&RosterMember| selector.matches(&it.name, &it.site, &it.region, &it.labels);
            Some(roster.members.iter().filter(matches).map(|member| member.name.clone()).collect())
        },
    )
}

fn nodes(fleet: &Fleet, roster: &Roster) -> BTreeMap<String, Node> {
    let facts = fleet.gossip.facts::<PoolFact>(TOPIC).into_iter();
    let (mut facts, ages): (BTreeMap<_, _>, _) =
        (facts.map(|fact| (fact.member, fact.value)).collect(), fleet.gossip.ages());
    let booked = fleet.deadlines.board().booked_downlinks.clone();
    let mut upgrades = fleet.gossip.needed_upgrades();
    let nodes = roster.members.iter().map(|member| {
        let upgrade = upgrades.remove(&member.name);
        let fact = facts.remove(&member.name).unwrap_or_default();
        let admits = fact.admits.iter().filter_map(|replica| roster.by_replica(ReplicaId(*replica)));
        let node = Node {
            site: member.site.clone(),
            region: member.region.clone(),
            pool_bytes: fact.bytes,
            free_bytes: fact.free_bytes,
            admits: admits.map(|other| other.name.clone()).collect(),
            is_draining: fact.is_closed,
            silent_ms: ages.get(&member.name).map_or(0, |age| age.as_millis() as u64),
            booked: booked.get(&member.site).copied().unwrap_or(0.0),
            needs_upgrade: upgrade.is_some(),
            pool_error: fact.error.map(|error| clean(error.as_bytes())).or(upgrade.map(|cause| cause.reason)),
        };
        (member.name.clone(), node)
    });
    nodes.collect()
}

fn transfers(fleet: &Fleet, catalog: &Catalog, ledgers: &Ledgers, unix_ms: u64) -> Vec<Transfer> {
    let (state, mut transfers) = (fleet.pools.state(), Vec::new());
    for ledger in ledgers.values() {
        let Ledger { id, author, order, .. } = &**ledger;
        let Some(set) = set_of(catalog, order) else { continue };
        let (is_running, is_placed) = (!ledger.state().is_final(), order.into == Location::Pool);
        for receiver in &order.receivers {
            let key = (*id, receiver.clone());
            // A receiver records its copy shortly after its end, and must not be replaced in between.
            let is_pending = ledger.ends.get(receiver).map_or(is_running, |end| {
                let is_recent = end.at_ms.abs_diff(unix_ms) < RECORDING_MS;
                is_placed && end.outcome == Outcome::Done && is_recent && !state.recorded.contains(&key)
            });
            if is_pending {
                transfers.push(Transfer {
                    order: *id,
                    set: set.id.clone(),
                    author: author.clone(),
                    sources: if order.from == Location::Pool { order.sources.clone() } else { Vec::new() },
                    target: is_placed.then(|| receiver.clone()),
                    is_stalled: state.stalled.contains(&key),
                });
            }
        }
    }
    transfers
}

/// The current view, which is empty outside a cluster.
pub fn current_view(fleet: &Fleet) -> Arc<View> {
    fleet.cluster.member().map(|local| view(fleet, &local)).unwrap_or_default()
}

const TOPIC: &str = "pool";
const ERROR_BYTES_MAX: usize = 400;
const AGE_MAX: Duration = Duration::from_millis(500);
const RECORDING_MS: u64 = 30_000;
