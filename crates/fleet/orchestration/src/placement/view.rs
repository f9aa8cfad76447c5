//! Combines the catalog with the state of the members and the running orders, and answers where copies are missing and
//! where new ones should go.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::catalog::{Catalog, DataSet, Names, RecordedCopy};
use super::record::Spread;

/// A member counts as unreachable after this time without a heartbeat.
pub const SILENT_MS: u64 = 5_000;

/// What one member knows at one moment. Only `catalog` is agreed state; the rest is advice.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The data sets and their copies.
    pub catalog: Arc<Catalog>,
    /// All members, by name.
    pub nodes: BTreeMap<String, Node>,
    /// The copies and fetches in progress, by order.
    pub transfers: Vec<Transfer>,
    /// A time that this member's clock and those of a majority have reached, in milliseconds since the Unix epoch.
    /// Expiry uses no other time. It advances only when a data set is due; see [`super::Clocks`].
    pub agreed_ms: u64,
}

/// A member and its pool.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// Its site.
    pub site: String,
    /// Its region.
    pub region: String,
    /// The size of its pool; 0 if it has none.
    pub pool_bytes: u64,
    /// The free space of the pool's file system.
    pub free_bytes: u64,
    /// The members that may store in its pool.
    pub admits: Names,
    /// Whether it is draining or disabled.
    pub is_draining: bool,
    /// The time since its last heartbeat.
    pub silent_ms: u64,
    /// The share of its downlink that is booked for the next hour.
    pub booked: f64,
    /// Whether the dataplane refuses its lanes. Its copies count, but it takes no new ones and serves no read-back.
    pub needs_upgrade: bool,
    /// Why it cannot use its pool's directory.
    pub pool_error: Option<String>,
}

/// One receiver of an order that transfers a data set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transfer {
    /// The order.
    pub order: u64,
    /// The ID of the data set.
    pub set: String,
    /// The order's author.
    pub author: String,
    /// The members whose copies it reads; empty for the first copies.
    pub sources: Vec<String>,
    /// The member whose pool receives a copy; `None` for a fetch.
    pub target: Option<String>,
    /// Whether it has made no progress for so long that it must not be waited for.
    pub is_stalled: bool,
}

impl Transfer {
    /// Whether the target has recorded the copy. A damaged record precedes a repair, but follows a first copy.
    pub fn has_arrived(&self, set: &DataSet) -> bool {
        let Some(copy) = self.target.as_ref().and_then(|target| set.copy_at(target)) else { return false };
        copy.record.damage.is_none() || self.sources.is_empty()
    }
}

impl Node {
    /// Whether it has sent a heartbeat recently.
    pub fn is_reachable(&self) -> bool {
        self.silent_ms < SILENT_MS
    }
}

impl View {
    /// The bytes of a member's recorded copies and of those that it is receiving.
    pub fn used_bytes(&self, member: &str) -> u64 {
        let stored = self.catalog.stored_bytes.get(member).copied().unwrap_or(0);
        stored.saturating_add(self.reserved_bytes(member))
    }

    /// The used share of a member's pool.
    pub fn fill(&self, member: &str) -> f64 {
        let pool_bytes = self.nodes.get(member).map_or(0, |node| node.pool_bytes);
        self.used_bytes(member) as f64 / pool_bytes.max(1) as f64
    }

    /// The greater of a member's fill and the booked share of its downlink.
    pub fn load(&self, member: &str) -> f64 {
        self.fill(member).max(self.nodes.get(member).map_or(0.0, |node| node.booked))
    }

    /// Whether a member has a pool that takes new copies.
    pub fn is_accepting(&self, member: &str) -> bool {
        let is_open = |node: &Node| {
            node.pool_bytes > 0 && node.is_reachable() && !node.is_draining && !node.needs_upgrade
        };
        self.nodes.get(member).is_some_and(is_open) && self.is_staying(member)
    }

    /// The number of copies that the rule still needs. A holder counts until it has been silent for `grace_ms`.
    pub fn missing(&self, set: &DataSet, grace_ms: u64) -> usize {
        let counts = |copy: &&RecordedCopy| {
            set.is_genuine(copy)
                && set.distrust_of(&copy.holder) == 0
                && self.is_heard(&copy.holder, grace_ms)
        };
        let holders = set.copies.iter().filter(counts).map(|copy| copy.holder.as_str());
        usize::from(set.policy.copies) - self.sufficient(set, holders).len()
    }

    /// Whether the order that creates the first copies is still running.
    pub fn is_storing(&self, set: &DataSet) -> bool {
        self.incoming(set).any(|transfer| transfer.sources.is_empty() && !transfer.is_stalled)
    }

    /// The transfers that create or repair copies of a data set.
    pub fn incoming<'a>(&'a self, set: &'a DataSet) -> impl Iterator<Item = &'a Transfer> {
        self.transfers.iter().filter(move |transfer| {
            transfer.set == set.id && transfer.target.is_some() && !transfer.has_arrived(set)
        })
    }

    /// The reachable holders that report an intact copy, most trusted first.
    pub fn sources<'a>(&self, set: &'a DataSet) -> Vec<&'a str> {
        let usable =
            set.copies.iter().filter(|copy| set.is_genuine(copy) && self.is_heard(&copy.holder, SILENT_MS));
        let mut holders: Vec<&str> = usable.map(|copy| copy.holder.as_str()).collect();
        holders.sort_by_key(|holder| set.distrust_of(holder));
        holders
    }

    /// The current data sets of which a member has a copy, intact or damaged.
    pub fn held_by<'a>(&'a self, member: &'a str) -> impl Iterator<Item = &'a DataSet> {
        let current = self.catalog.sets.values().filter(|set| !set.has_ended(self.agreed_ms));
        current.filter(move |set| set.copy_at(member).is_some_and(|copy| set.has_pieces(copy)))
    }

    /// The holders that may still have a usable copy after `member` has left the cluster.
    pub fn remaining_holders<'a>(&self, set: &'a DataSet, member: &str) -> Vec<&'a str> {
        let mut holders = self.sources(set);
        holders.retain(|holder| {
            *holder != member && !self.catalog.leaving.contains(*holder) && set.distrust_of(holder) == 0
        });
        holders
    }

    /// The data sets that would have no usable copy without this member.
    pub fn last_copies<'a>(&'a self, member: &'a str) -> impl Iterator<Item = &'a DataSet> {
        self.held_by(member).filter(move |set| self.remaining_holders(set, member).is_empty())
    }

    /// The least loaded members that complete the rule in addition to `holders`. The result is shorter than needed if
    /// too few members qualify. `mover` is the member that will submit the order.
    pub fn choose(&self, set: &DataSet, mover: &str, holders: &[&str], excluded: &Names) -> Vec<String> {
        let candidates = self.nodes.keys().filter(|name| {
            !excluded.contains(*name)
                && (self.can_take(set, mover, name) || self.can_repair(set, mover, name))
        });
        // Large data sets fill small pools quickly, so the load is compared as it would be afterwards.
        let load = |name: &str| {
            let node = &self.nodes[name];
            (self.fill(name) + set.rule.bytes as f64 / node.pool_bytes as f64).max(node.booked)
        };
        // Members that choose at the same time for different data sets break ties differently.
        let tie = |name: &str| *blake3::hash(format!("{}{name}", set.id).as_bytes()).as_bytes();
        let mut candidates: Vec<_> = candidates.map(|name| (load(name), tie(name), name.as_str())).collect();
        candidates.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        // A damaged copy needs only its damaged pieces, so it comes first. The sort is stable.
        candidates.sort_by_key(|candidate| !set.is_damaged_at(candidate.2));
        let all = holders.iter().copied().chain(candidates.into_iter().map(|candidate| candidate.2));
        self.sufficient(set, all)
            .into_iter()
            .filter(|name| !holders.contains(name))
            .map(str::to_owned)
            .collect()
    }

    /// Whether other pools can satisfy the rule, so that `member` can give up its copy.
    pub fn can_replace(&self, set: &DataSet, member: &str) -> bool {
        if set.has_ended(self.agreed_ms) {
            return true;
        }
        let sources = self.sources(set);
        if sources.is_empty() {
            // Every reachable copy is damaged, so no new one can be completed.
            return false;
        }
        let is_reliable =
            |holder: &&str| *holder != member && self.is_staying(holder) && set.distrust_of(holder) == 0;
        let incoming = self.incoming(set).filter_map(|transfer| transfer.target.as_deref());
        let holders = self.sufficient(set, sources.into_iter().chain(incoming).filter(is_reliable));
        let possible = holders.len() + self.choose(set, member, &holders, &Names::new()).len();
        // A holder that needs an upgrade is no witness, and no copy is made to take its place.
        possible == usize::from(set.policy.copies) && !holders.iter().any(|holder| self.needs_upgrade(holder))
    }

    /// Whether a member would accept a new copy from `mover`.
    pub fn can_take(&self, set: &DataSet, mover: &str, member: &str) -> bool {
        self.is_allowed(set, mover, member) && self.room(member) >= set.rule.bytes
    }

    /// Whether a member has a damaged copy, and would let `mover` repair it.
    pub(super) fn can_repair(&self, set: &DataSet, mover: &str, member: &str) -> bool {
        member != mover && set.is_damaged_at(member) && self.is_open_to(set, mover, member)
    }

    pub(super) fn needs_upgrade(&self, member: &str) -> bool {
        self.nodes.get(member).is_some_and(|node| node.needs_upgrade)
    }

    /// Like [`Self::can_take`], without the check for room.
    pub(super) fn is_allowed(&self, set: &DataSet, mover: &str, member: &str) -> bool {
        set.copy_at(member).is_none() && self.is_open_to(set, mover, member)
    }

    fn is_open_to(&self, set: &DataSet, mover: &str, member: &str) -> bool {
        set.eligible.contains(member)
            && self.is_accepting(member)
            && self.nodes[member].admits.contains(set.requester(mover))
            && self.incoming(set).all(|transfer| transfer.target.as_deref() != Some(member))
    }

    /// The bytes that a member's pool can still take.
    pub(super) fn room(&self, member: &str) -> u64 {
        let Some(node) = self.nodes.get(member) else { return 0 };
        // The file system may have less free space than the pool's configured size leaves.
        let in_pool = node.pool_bytes.saturating_sub(self.used_bytes(member));
        in_pool.min(node.free_bytes.saturating_sub(self.reserved_bytes(member)))
    }

    /// The first of `holders` that count towards the rule: eligible members in different failure domains, and no more
    /// than the rule needs.
    pub(super) fn sufficient<'a>(
        &self,
        set: &DataSet,
        holders: impl Iterator<Item = &'a str>,
    ) -> Vec<&'a str> {
        let mut domains = BTreeSet::new();
        // A single copy shares its domain with no other, so its region may be unknown.
        let spread = if set.policy.copies == 1 { Spread::Node } else { set.policy.spread };
        let eligible = holders.filter(|name| set.eligible.contains(*name));
        let distinct =
            eligible.filter(|name| self.domain(spread, name).is_some_and(|domain| domains.insert(domain)));
        distinct.take(usize::from(set.policy.copies)).collect()
    }

    /// A member's failure domain. A member without a confirmed region has none, because it may be in any region.
    pub(super) fn domain(&self, spread: Spread, member: &str) -> Option<&str> {
        let (name, node) = self.nodes.get_key_value(member)?;
        Some(match spread {
            Spread::Node => name,
            Spread::Site => &node.site,
            Spread::Region if node.region.is_empty() => return None,
            Spread::Region => &node.region,
        })
    }

    /// Whether a member has been silent for less than `limit_ms`.
    pub(super) fn is_heard(&self, member: &str, limit_ms: u64) -> bool {
        self.nodes.get(member).is_some_and(|node| node.silent_ms < limit_ms.max(SILENT_MS))
    }

    /// Whether a member is neither being evacuated nor leaving the cluster.
    pub(super) fn is_staying(&self, member: &str) -> bool {
        !self.catalog.evacuating.contains(member) && !self.catalog.leaving.contains(member)
    }

    /// The bytes of the copies that a member is receiving.
    pub fn reserved_bytes(&self, member: &str) -> u64 {
        let incoming = self.transfers.iter().filter(|transfer| transfer.target.as_deref() == Some(member));
        let sets = incoming.filter_map(|transfer| self.catalog.sets.get(&transfer.set));
        sets.filter(|set| set.copy_at(member).is_none())
            .fold(0, |sum, set| sum.saturating_add(set.rule.bytes))
    }
}
