//! This node's state in the placement of data sets. The rules are in `dwcp_orchestration::placement`, the operations are in
//! `fleet::placement`, and `fleet::tasks::placement` drives them.
use std::cell::{Ref, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use dwcp_api::{CopyStats, PlacementCounts};
use dwcp_cluster::Roster;
use dwcp_orchestration::order::{Ledgers, OrderId};
use dwcp_orchestration::placement::{Holder, Names, Policy, Rule, Verifier, View};

use crate::ports::Trouble;
use crate::runtime::Signal;
use crate::swarm::{DeclaredPart, FoundDamage, OrderKey};

/// The pool of this node, and what it knows about the others.
#[derive(Default)]
pub(crate) struct Pools {
    state: RefCell<PoolsState>,
    /// Makes the task list the pool now.
    pub(crate) wake: Signal,
    /// Fires when the verifier gets a request or a result.
    pub(crate) verifier_changed: Signal,
}

/// What this node knows about its pool and the data sets.
#[derive(Default)]
pub(crate) struct PoolsState {
    pub(crate) cached: Option<CachedView>,
    /// The amendments that this node has stored, by the ID of the data set.
    pub(crate) amendments: BTreeMap<String, Policy>,
    /// `None` unless this node is a member.
    pub(crate) holder: Option<Holder>,
    /// The last successful listing of the pool's directory.
    pub(crate) listing: Option<Arc<Listing>>,
    /// Why the pool's directory cannot be listed.
    pub(crate) pool_error: Option<String>,
    /// The same as blocked work.
    pub(crate) obstacle: Option<Trouble>,
    /// The damage that this process has found in its copies, by the ID of the data set.
    pub(crate) damage: BTreeMap<String, FoundDamage>,
    /// The requests to verify this node's copies.
    pub(crate) verifier: Verifier,
    /// This node's requests to witnesses.
    pub(crate) inquiries: BTreeMap<Subject, Inquiry>,
    /// The latest time that a majority of the members' clocks had reached when they were last read.
    pub(crate) agreed_ms: u64,
    pub(crate) read_backs: BTreeMap<OrderKey, ReadBack>,
    /// The receivers, by order, that have made no progress for too long.
    pub(crate) stalled: BTreeSet<(OrderId, String)>,
    /// The orders that this pool has taken from doubted sources, by the ID of the data set and the source.
    pub(crate) doubted_orders: BTreeMap<(String, String), DoubtedOrder>,
    /// The finished receivers, by order, whose copies have appeared in the records.
    pub(crate) recorded: BTreeSet<(OrderId, String)>,
    /// The receivers of this node's own orders whose results are still to come.
    pub(crate) choices: BTreeMap<OrderId, Choice>,
    /// The gauges are those of the task's last round.
    pub(crate) stats: CopyStats,
}

/// A view, and what it was derived from.
pub(crate) struct CachedView {
    pub(crate) view: Arc<View>,
    pub(crate) versions: [u64; 3],
    pub(crate) roster: Arc<Roster>,
    pub(crate) ledgers: Arc<Ledgers>,
    /// The time after which the gossip in it is read again.
    pub(crate) expires_at: Instant,
}

/// The content of this node's pool.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) free_bytes: u64,
    /// By the ID of the data set.
    pub(crate) copies: BTreeMap<String, DiskCopy>,
}

/// A copy on disk.
#[derive(Debug)]
pub(crate) struct DiskCopy {
    pub(crate) rule: Rule,
    /// The digest of its manifest; `None` if it is incomplete.
    pub(crate) manifest: Option<String>,
    /// When it was last verified in full, in milliseconds since the Unix epoch.
    pub(crate) verified_ms: u64,
}

/// The reason for which this node needs witnesses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// It deletes its copy of the data set with this ID.
    Deletion(String),
    Leave,
}

/// The requests for one subject, which are repeated until every witness has a result.
pub(crate) struct Inquiry {
    pub(crate) nonce: u64,
    /// When all witnesses last answered.
    pub(crate) answered_at: Instant,
}

/// A stored copy that is opened to another holder, or to check that holder's copy against.
pub(crate) struct ReadBack {
    pub(crate) part: DeclaredPart,
    /// The member that reads, unless it is this node.
    pub(crate) reader: Option<String>,
    pub(crate) expires_at: Instant,
}

/// An order whose source has recorded no copy, or is distrusted.
pub(crate) struct DoubtedOrder {
    pub(crate) id: OrderId,
    /// Until this time, the pool takes no other order of that source for the data set.
    pub(crate) expires_at: Instant,
}

/// The members that this node has chosen for new copies of a data set.
pub(crate) struct Choice {
    pub(crate) set: String,
    pub(crate) pending: Names,
    /// The first choices. A substitute for a member that refused or failed is not counted again.
    pub(crate) counted: Names,
}

impl Pools {
    pub(crate) fn state(&self) -> Ref<'_, PoolsState> {
        self.state.borrow()
    }

    pub(crate) fn state_mut(&self) -> RefMut<'_, PoolsState> {
        self.state.borrow_mut()
    }

    /// The parts that the dataplane must run in addition to those of orders.
    pub(crate) fn read_back_parts(&self, now: Instant) -> Vec<DeclaredPart> {
        let mut state = self.state_mut();
        state.read_backs.retain(|_, read_back| read_back.expires_at > now);
        state.read_backs.values().map(|read_back| read_back.part.clone()).collect()
    }

    pub(crate) fn stats(&self) -> CopyStats {
        let stats = self.state().stats;
        let PlacementCounts { placed, late, refused, failed } = stats.placements;
        let total = placed + late + refused + failed;
        CopyStats { success_ratio: (total > 0).then(|| placed as f64 / total as f64), ..stats }
    }
}
