//! Pauses the orders through which a restored hub would mirror its sources. Those may be empty or outdated, because
//! the hub is a new machine or has returned to a snapshot.
use std::rc::Rc;
use std::time::Duration;

use dwcp_cluster::ClusterError;
use dwcp_orchestration::order::{Intent, Ledger, OrderId, Role};

use super::change::change;
use super::error::OrderError;
use crate::fleet::Fleet;

/// Pauses those orders, and returns their IDs.
pub async fn pause_mirrors(fleet: &Rc<Fleet>) -> Result<Vec<OrderId>, OrderError> {
    let mut paused = Vec::new();
    for ledger in fleet.orders.ledgers().values().filter(|ledger| mirrors_own_source(fleet, ledger)) {
        match change(fleet, ledger.id, None, |terms| terms.intent = Intent::Pause).await {
            Ok(()) => paused.push(ledger.id),
            // An order that has ended sends nothing.
            Err(OrderError::Finished(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(paused)
}

/// Whether this node must not read the order's source, because a restore is about to pause the order or may have done so.
/// That includes a standing order that counts as done, because a later receiver would get the listing that is made now.
pub(crate) fn withholds_source(fleet: &Fleet, ledger: &Ledger) -> bool {
    (fleet.host.is_restoring() || ledger.terms.intent == Intent::Pause) && mirrors_own_source(fleet, ledger)
}

fn mirrors_own_source(fleet: &Fleet, ledger: &Ledger) -> bool {
    let name = fleet.orders.book().name.clone();
    let order = &ledger.order;
    let is_own = ledger.author == name && ledger.role(&name) == Some(Role::Source);
    is_own && ledger.terms.intent != Intent::Cancel && (order.merge().delete || order.watched().is_some())
}

/// Waits until `count` members have reconnected after a restore, and returns the orders in force.
pub async fn await_members(fleet: &Fleet, count: usize) -> Result<Vec<OrderId>, ClusterError> {
    let local = fleet.cluster.member()?;
    let reconnecting = async {
        while local.replica.reached().len() < count || !super::refresh(fleet, &local) {
            fleet.runtime.sleep(POLL_INTERVAL).await;
        }
    };
    // The cluster is restored even if the wait times out.
    let _has_all = fleet.runtime.timeout(RECONNECT_TIMEOUT, reconnecting).await;
    Ok(fleet
        .orders
        .ledgers()
        .values()
        .filter(|ledger| ledger.is_in_force())
        .map(|ledger| ledger.id)
        .collect())
}

const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
