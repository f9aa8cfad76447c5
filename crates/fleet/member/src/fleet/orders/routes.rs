//! Finds the orders for which no route exists, and explains why a receiver gets no data. docs/design/routes.md describes
//! the routes themselves.
use std::time::Duration;

use dwcp_orchestration::order::{Ledger, Order};
use dwcp_outcome::{Cause, CauseKind};

use super::error::OrderError;
use crate::fleet::{Fleet, deadlines};
use crate::ports::SILENT_AFTER;

/// Refuses an order if one of its receivers could never connect to a participant that has the data.
pub(super) async fn check_routes(fleet: &Fleet, order: &Order) -> Result<(), OrderError> {
    // Most sites of a rollback need no data.
    if order.undone().is_some() {
        return Ok(());
    }
    let deadline = fleet.now().instant + RELAY_DELAY_MAX;
    loop {
        let Some(reason) = missing_relay(fleet, order) else { return Ok(()) };
        // The operator may have just configured a relay, whose offer travels by gossip.
        if fleet.now().instant >= deadline {
            return Err(OrderError::Unsupported(reason));
        }
        fleet.runtime.sleep(POLL_INTERVAL).await;
    }
}

/// The upgrade for which the receivers of an order wait, if all of its remaining sources need one.
pub(crate) fn source_upgrade(fleet: &Fleet, ledger: &Ledger) -> Option<Cause> {
    let mut upgrades = fleet.gossip.needed_upgrades();
    if ledger.active_sources().any(|source| !upgrades.contains_key(source)) {
        return None;
    }
    upgrades.remove(ledger.active_sources().next()?)
}

/// Why this node's part as a receiver has made no progress for `stalled`, if a route is the cause.
pub(crate) fn route_error(fleet: &Fleet, ledger: &Ledger, stalled: Duration) -> Option<Cause> {
    // A lost lane is usually replaced before that.
    if stalled < STALLED_MIN {
        return None;
    }
    if let Some(cause) = source_upgrade(fleet, ledger) {
        return Some(cause);
    }
    let mesh = fleet.host.mesh();
    // The relay may have been turned off since the submission.
    if mesh.local()?.roles.dials_out
        && let Some(reason) = missing_relay(fleet, &ledger.order)
    {
        return Some(Cause::new(CauseKind::Unreachable, reason));
    }
    // The order already shows a participant that is down or needs an upgrade.
    let upgrades = fleet.gossip.needed_upgrades();
    let ages = fleet.gossip.ages();
    let running = ledger.swarm().filter(|name| ages.get(*name).is_some_and(|age| *age < SILENT_AFTER));
    let running = running.filter(|name| !upgrades.contains_key(*name));
    let peers = running.filter_map(|name| mesh.peer_name(&mesh.member_named(name)?.fingerprint));
    let since_ms = fleet.now().unix_ms.saturating_sub(stalled.min(ERROR_AGE_MAX).as_millis() as u64);

    let mut errors = peers.filter_map(|peer| Some((peer, fleet.host.peer_error(peer, since_ms)?)));
    let (peer, error) = errors.next()?;
    Some(Cause::new(CauseKind::Unreachable, format!("no data arrives from {peer}: {error}")))
}

/// The message for an order in which a receiver and all participants that could serve it only dial out.
fn missing_relay(fleet: &Fleet, order: &Order) -> Option<String> {
    let mesh = fleet.host.mesh();
    let dials_out = |name: &&String| mesh.member_named(name).is_some_and(|member| member.roles.dials_out);
    if mesh.membership().has_relay() || !order.sources.iter().all(|source| dials_out(&source)) {
        return None;
    }
    let (source, receiver) = (order.sources.first()?, order.receivers.iter().find(dials_out)?);
    let mut forwarders = deadlines::members(fleet).into_iter().filter(|member| member.report.forwards);
    if forwarders.any(|member| order.receivers.contains(&member.name) && !dials_out(&&member.name)) {
        return None;
    }
    Some(format!(
        "{source} and {receiver} both only dial out, and the cluster has no relay: run `dwcp config set \
         fleet.relay=RATE` on a member that accepts connections"
    ))
}

const RELAY_DELAY_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const STALLED_MIN: Duration = Duration::from_secs(8);
/// A failing dial is repeated more often than this.
const ERROR_AGE_MAX: Duration = Duration::from_secs(90);
