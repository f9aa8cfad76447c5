//! Assembles the view of the fleet from the roster, the records and gossip. It makes no calls to other members.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_api::{
    FleetMember, FleetMemberState, FleetView, HealthStatus, MemberTraffic, Order, OrderState, Timestamp,
};
use dwcp_cluster::{LocalMember, RosterMember};
use dwcp_member::fleet::{self as member, deadlines, orders, placement, releases, reports};

use crate::cluster::gossip::facts::{SILENT_AFTER, STANDBY_TOPIC};
use crate::fleet::Fleet;

/// The fleet as this node sees it.
pub(crate) fn fleet(fleet: &Fleet, core: &member::Fleet, local: &LocalMember) -> FleetView {
    let unfinished =
        reports::summary(core).ledgers.values().filter(|ledger| !ledger.state().is_final()).count();
    let (orders, orders_omitted) = select(orders::list(core).take(unfinished + ENDED_ORDERS_MAX).collect());
    let roster = local.roster();
    let own = roster.members.iter().find(|member| member.replica == local.me);
    let stale_s = core.stale_s();
    let incoming = fleet.node.lock().incoming.list();
    FleetView {
        schema: FleetView::SCHEMA,
        node: own.map_or(&fleet.node.node_id, |member| &member.name).clone(),
        now: Timestamp::from_unix_ms(fleet.node.now().unix_ms),
        stale_s,
        orders,
        orders_omitted,
        incoming,
        members: members(fleet, core, local),
        pools: placement::pools(core),
        releases: releases::list(core).destinations,
    }
}

/// The traffic of this node's workers, which carry both transfers and orders.
pub(crate) fn own_traffic(fleet: &Fleet) -> MemberTraffic {
    let mut traffic = MemberTraffic::default();
    let mut add = |sent: u64, received: u64| {
        traffic.send_rate_bytes_per_s = traffic.send_rate_bytes_per_s.saturating_add(sent);
        traffic.receive_rate_bytes_per_s = traffic.receive_rate_bytes_per_s.saturating_add(received);
    };
    let state = fleet.node.lock();
    let workers = if state.dataplane.is_attached() { state.dataplane.stats().workers.len() } else { 0 };
    for core in (0..workers).filter_map(|index| state.dataplane.rates().core(index)) {
        add(core.sent.per_second().unwrap_or(0.0) as u64, core.received.per_second().unwrap_or(0.0) as u64);
    }
    traffic.incoming_active = state.incoming.running().count() as u64;
    traffic
}

pub(crate) fn publish_traffic(fleet: &Fleet, traffic: &MemberTraffic) {
    if let Err(error) = fleet.gossip.publish(TOPIC, traffic) {
        tracing::debug!(component = "fleet", %error, "cannot publish this node's traffic");
    }
}

/// Puts running orders first, and returns the number of unfinished orders that do not fit.
fn select(mut orders: Vec<Order>) -> (Vec<Order>, u64) {
    orders.sort_by_key(|order| match order.state {
        OrderState::Running => 0,
        OrderState::Waiting => 1,
        OrderState::Paused => 2,
        _ => 3,
    });
    let unfinished = orders.iter().filter(|order| !order.state.is_final()).count();
    orders.truncate(ORDERS_MAX.min(unfinished + ENDED_ORDERS_MAX));
    (orders, unfinished.saturating_sub(ORDERS_MAX) as u64)
}

fn members(fleet: &Fleet, core: &member::Fleet, local: &LocalMember) -> Vec<FleetMember> {
    let (reached, silences, now_ms) = (local.reached(), fleet.gossip.ages(), fleet.node.now().unix_ms);
    let nodes = fleet.gossip.state().map(|state| state.nodes).unwrap_or_default();
    let links = deadlines::members(core);
    let facts = fleet.gossip.facts::<MemberTraffic>(TOPIC).into_iter();
    let traffic: BTreeMap<String, MemberTraffic> = facts.map(|fact| (fact.member, fact.value)).collect();
    let standby_uplinks = fleet.gossip.facts::<String>(STANDBY_TOPIC);
    let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (&node.name, node)).collect();
    let links: BTreeMap<_, _> = links.iter().map(|link| (&link.name, link)).collect();
    let describe = |member: &RosterMember| {
        let node = nodes.get(&member.name);
        let report = links.get(&member.name).map(|link| link.report.clone());
        let report = report.unwrap_or_default();
        let state = state(
            member.replica == local.me || reached.contains(&member.replica),
            silences.get(&member.name).copied().unwrap_or_default(),
            node.and_then(|node| node.report).map(|report| report.health),
        );
        let is_current = !matches!(state, FleetMemberState::Unreachable | FleetMemberState::Unknown);
        let standby = standby_uplinks.iter().find(|fact| is_current && fact.member == member.name);
        FleetMember {
            name: member.name.clone(),
            site: member.site.clone(),
            region: member.region.clone(),
            labels: member.labels.clone(),
            state,
            age_s: node.and_then(|node| node.age_seconds).map(|seconds| seconds as u64),
            uplink: deadlines::capacity(&report.uplink, now_ms),
            downlink: deadlines::capacity(&report.downlink, now_ms),
            traffic: traffic.get(&member.name).copied().filter(|_| is_current),
            standby_uplink: standby.map(|fact| fact.value.chars().take(UPLINK_NAME_MAX).collect()),
            version: node.and_then(|node| node.presence.as_ref()).map(|presence| presence.version.clone()),
        }
    };
    let mut members: Vec<FleetMember> = local.roster().members.iter().map(describe).collect();
    members.sort_by(|a, b| (a.state, &a.site, &a.name).cmp(&(b.state, &b.site, &b.name)));
    members
}

/// A recent heartbeat is not enough: after this node restarts, the others relay a dead member's last report, which then
/// looks new. A connection is not enough either, because a member that hangs keeps its connections.
fn state(is_connected: bool, silence: Duration, reported: Option<HealthStatus>) -> FleetMemberState {
    match reported {
        _ if !is_connected || silence >= SILENT_AFTER => FleetMemberState::Unreachable,
        None => FleetMemberState::Unknown,
        Some(HealthStatus::Unhealthy) => FleetMemberState::Unhealthy,
        Some(HealthStatus::Degraded) => FleetMemberState::Degraded,
        Some(HealthStatus::Healthy) => FleetMemberState::Healthy,
    }
}

const TOPIC: &str = "traffic";
const UPLINK_NAME_MAX: usize = 64;
const ORDERS_MAX: usize = 100;
const ENDED_ORDERS_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_or_disconnected_member_is_not_healthy_whatever_it_reported() {
        let healthy = Some(HealthStatus::Healthy);
        assert_eq!(state(true, Duration::from_secs(1), healthy), FleetMemberState::Healthy);
        assert_eq!(state(true, SILENT_AFTER, healthy), FleetMemberState::Unreachable);
        assert_eq!(state(false, Duration::ZERO, healthy), FleetMemberState::Unreachable);
        assert_eq!(state(true, Duration::ZERO, None), FleetMemberState::Unknown);
    }

    #[test]
    fn an_old_running_order_comes_before_any_number_of_others() {
        let fleet: FleetView =
            serde_json::from_str(include_str!("../../../cli/tests/fixtures/fleet.json")).unwrap();
        let order = |id, state| Order { id, state, ..fleet.orders[0].clone() };
        for (state, listed, omitted) in [(OrderState::Paused, 100, 51), (OrderState::Done, 11, 0)] {
            let others = (2..152).rev().map(|id| order(id, state));
            let selected = select(others.chain([order(1, OrderState::Running)]).collect());
            assert_eq!((selected.0[0].id, selected.0[1].id), (1, 151));
            assert_eq!((selected.0.len(), selected.1), (listed, omitted));
        }
    }
}
