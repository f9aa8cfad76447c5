//! The facts about orders that only this node knows. They are stored in its journal.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_orchestration::order::{End, Ledger, OrderId};
use dwcp_orchestration::release::{Fallback, Tree, Trees};
use serde::{Deserialize, Serialize};

use super::Details;

/// The facts about orders that only this node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Own {
    /// The open orders whose part this node has started.
    pub(crate) started: BTreeSet<OrderId>,
    /// The ends of its parts that are not in the records yet.
    pub(crate) ends: BTreeMap<OrderId, End>,
    /// The receivers that are unreachable, and the time in milliseconds since the Unix epoch at which that began.
    pub(crate) away_since_ms: BTreeMap<String, u64>,
    /// The idempotency keys of orders whose writes have no result yet, and the time of each last write.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) in_doubt: BTreeMap<String, u64>,
    /// What it runs and keeps at the path of each release.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) trees: BTreeMap<String, Trees>,
    /// The paths at which an operator holds it. A restart without a quorum must not end a hold.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) held: BTreeSet<String>,
    /// The releases whose reopened parts move all local data out of the current tree.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) repairing: BTreeSet<OrderId>,
    /// The failed or aborted releases from which it is returning to an earlier tree.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) returning: BTreeMap<OrderId, Returning>,
    /// The switches that it has begun, until their parts have ended.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) switches: BTreeMap<OrderId, Switch>,
    /// The private texts about its latest parts that have any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) details: BTreeMap<OrderId, Details>,
    /// The stamp that the source had at the submission of each of its orders in force, unless that source is watched.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) stamps: BTreeMap<OrderId, u64>,
}

/// Everything that a site needs to finish or undo a switch alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Switch {
    /// The order, which may be cancelled or deleted before the switch ends.
    pub(crate) ledger: Ledger,
    /// It tells one attempt at the release from another.
    pub(crate) began_ms: u64,
    /// The root of the manifest that has delivered the tree.
    pub(crate) root: Option<String>,
    /// The digests of the trees that must stay.
    pub(crate) pinned: Vec<String>,
    /// The tree to which the site returns if the hook fails.
    pub(crate) fallback: Option<Fallback>,
    /// The value of [`Trees::proven`] after the exchange.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) proven: Option<Tree>,
    /// How often the node has restarted during the switch.
    pub(crate) interruptions: u32,
    /// Whether the release's hook has failed here before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_retry: bool,
    /// The end of the part, once there is one.
    pub(crate) result: Option<End>,
}

/// An unfinished return from a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Returning {
    /// The result of the release's hook.
    pub(crate) end: End,
    pub(crate) fallback: Fallback,
    /// An operator has chosen that tree, so no other one will do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_chosen: bool,
}

impl Own {
    /// Notes the end of this node's part.
    pub(crate) fn finish(&mut self, id: OrderId, end: End) {
        self.ends.insert(id, end);
        self.repairing.remove(&id);
        self.returning.remove(&id);
        self.switches.remove(&id);
    }

    /// Notes that the order with this key is being written. Returns whether an earlier write is in doubt.
    pub(crate) fn mark_in_doubt(&mut self, key: &str, now_ms: u64) -> bool {
        let was_in_doubt = self.is_in_doubt(key, now_ms);
        self.in_doubt.insert(key.to_owned(), now_ms);
        if self.in_doubt.len() > IN_DOUBT_MAX {
            let oldest = self.in_doubt.iter().min_by_key(|entry| *entry.1).map(|entry| entry.0.clone());
            self.in_doubt.retain(|key, _| Some(key) != oldest.as_ref());
        }
        was_in_doubt
    }

    /// Whether a write of the order with this key may still be applied.
    pub(crate) fn is_in_doubt(&self, key: &str, now_ms: u64) -> bool {
        self.in_doubt.get(key).is_some_and(|at_ms| now_ms.saturating_sub(*at_ms) < IN_DOUBT_MS_MAX)
    }
}

const IN_DOUBT_MAX: usize = 256;
pub(super) const IN_DOUBT_MS_MAX: u64 = 24 * 3600 * 1000;
