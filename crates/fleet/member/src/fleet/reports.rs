//! What the rest of a node needs to know about the fleet: for its scheduler, its status and its metrics.
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_api::{CopyStats, OrderState, ReleaseDestination};
use dwcp_orchestration::order::{Ledgers, OrderId};

pub use crate::fleet::state::deadlines::Counts;
use crate::fleet::{Fleet, orders, releases};
use crate::ports::Trouble;

/// The state that is cheap enough to copy after each input.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    /// This node's name in the cluster; empty until it is known.
    pub name: String,
    /// The valid orders in the records.
    pub ledgers: Arc<Ledgers>,
    /// Whether those may have missed changes.
    pub is_stale: bool,
    /// The wire bytes that this site's uplink still has to send for each order.
    pub uplink_bytes: BTreeMap<OrderId, f64>,
    /// The share of the uplink that promised orders need.
    pub reserved_bytes_per_s: f64,
    /// The state of the data sets.
    pub copies: CopyStats,
}

impl Summary {
    /// The order in force of this node's watched source whose first version was the order `first`.
    pub fn own_version(&self, first: OrderId) -> Option<OrderId> {
        orders::version_in_force(&self.ledgers, &self.name, first).map(|ledger| ledger.id)
    }
}

/// The values behind the fleet's metrics.
#[derive(Debug)]
pub struct Metrics {
    /// The state of each known order.
    pub orders: Vec<OrderState>,
    /// The number of this node's ends that are not in the records yet.
    pub unrecorded_ends: u64,
    /// The releases.
    pub destinations: Vec<ReleaseDestination>,
    /// The outcomes of promises and ETAs.
    pub counts: Counts,
    /// The number of promises that are at risk.
    pub promises_at_risk: u64,
}

/// The current summary.
pub fn summary(fleet: &Fleet) -> Summary {
    let book = fleet.orders.book();
    let board = fleet.deadlines.board();
    Summary {
        name: book.name.clone(),
        ledgers: Arc::clone(&book.ledgers),
        is_stale: book.stale_since.is_some(),
        uplink_bytes: board.uplink_bytes.clone(),
        reserved_bytes_per_s: board.reserved_bytes_per_s,
        copies: fleet.pools.stats(),
    }
}

/// `None` unless this node is a member.
pub fn metrics(fleet: &Fleet) -> Option<Metrics> {
    fleet.cluster.member().ok()?;
    let orders = orders::listing(fleet).map(|order| order.state()).collect();
    let destinations = releases::list(fleet).destinations;
    let board = fleet.deadlines.board();
    Some(Metrics {
        orders,
        unrecorded_ends: fleet.orders.book().own.ends.len() as u64,
        destinations,
        counts: board.counts,
        promises_at_risk: board.outlooks.values().filter(|outlook| outlook.risk.is_some()).count() as u64,
    })
}

/// The work that cannot advance now. Each item raises an alert if it lasts.
pub fn blocked(fleet: &Fleet) -> Vec<Trouble> {
    let mut blocked = Vec::new();
    blocked.extend(fleet.orders.book().journal_error.clone());
    blocked.extend(fleet.orders.book().store_error.clone());
    blocked.extend(fleet.pools.state().obstacle.clone());
    orders::add_blocked(fleet, &mut blocked);
    releases::add_blocked(fleet, &mut blocked);
    blocked
}
