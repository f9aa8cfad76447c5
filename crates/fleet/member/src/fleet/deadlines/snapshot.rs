//! One consistent view of the members and the unfinished orders, in the form that the planner and the calendar take.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_cluster::Roster;
use dwcp_orchestration::calendar::{Calendar, Demand, Member};
use dwcp_orchestration::order::{Intent, Ledger, Ledgers, Order, OrderId, Outcome, Terms};
use dwcp_orchestration::planner::{self, Node, PartnerPlan, Reach};
use dwcp_orchestration::quote::Direction;

use crate::fleet::{Fleet, orders};
use crate::mesh::Mesh;
use crate::ports::SILENT_AFTER;
use crate::swarm::{OrderKey, PartStatus};

/// The fleet as this node sees it. It rests on gossip, so it is advice.
pub(crate) struct Snapshot {
    pub(crate) now_ms: u64,
    /// By name. A silent member does not forward.
    pub(crate) members: Vec<Member>,
    /// The members that move no data, because they are unreachable or need an upgrade.
    pub(crate) silent: BTreeSet<String>,
    /// The unfinished orders, by ID.
    pub(crate) demands: Vec<Demand>,
    regions: BTreeMap<String, String>,
    /// The members that only dial out.
    reach: BTreeMap<String, Reach>,
    roster: Arc<Roster>,
    ledgers: Arc<Ledgers>,
}

impl Snapshot {
    /// Its cost grows with the orders and their participants.
    pub(crate) fn take(fleet: &Fleet) -> Self {
        let ledgers = fleet.orders.ledgers();
        let unfinished = ledgers.values().filter(|ledger| !ledger.state().is_final());
        let demands =
            unfinished.filter_map(|ledger| remaining(fleet, &orders::with_unrecorded_ends(fleet, ledger)));
        Self { demands: demands.collect(), ..Self::without_orders(fleet) }
    }

    pub(super) fn without_orders(fleet: &Fleet) -> Self {
        let ages = fleet.gossip.ages().into_iter();
        let mut silent: BTreeSet<String> =
            ages.filter(|(_, age)| *age >= SILENT_AFTER).map(|(name, _)| name).collect();
        silent.extend(fleet.gossip.needed_upgrades().into_keys());
        let mut members = super::links::members(fleet);
        members.iter_mut().for_each(|member| member.report.forwards &= !silent.contains(&member.name));
        let roster = fleet.cluster.member().map(|local| local.roster()).unwrap_or_default();
        let regions =
            roster.members.iter().map(|member| (member.name.clone(), member.region.clone())).collect();
        let mesh = fleet.host.mesh();
        let reach = if mesh.membership().has_relay() { Reach::DialsOutWithRelay } else { Reach::DialsOut };
        let dialling_out = mesh.membership().members.iter().filter(|member| member.roles.dials_out);
        let reach = dialling_out.map(|member| (member.name.clone(), reach)).collect();
        Self {
            now_ms: fleet.now().unix_ms,
            members,
            silent,
            demands: Vec::new(),
            regions,
            reach,
            roster,
            ledgers: fleet.orders.ledgers(),
        }
    }

    pub(super) fn calendar(&self) -> Calendar {
        // A member that dials out cannot serve every receiver at its full rate, so no promise counts on it.
        let mut members = self.members.clone();
        members
            .iter_mut()
            .for_each(|member| member.report.forwards &= !self.reach.contains_key(&member.name));
        Calendar::new(self.now_ms, &members)
    }

    /// The share of each site's downlink that orders need in the next hour. A link that was never measured has none.
    pub(super) fn booked_downlinks(&self) -> BTreeMap<String, f64> {
        let mut booked = BTreeMap::<String, f64>::new();
        for (name, bytes) in
            self.demands.iter().filter(|demand| !demand.is_paused).flat_map(|demand| &demand.bytes_left)
        {
            let Some(member) = self.member(name) else { continue };
            if let Some(rate) = member.report.downlink.planning_bytes_per_s.filter(|&rate| rate > 0) {
                let share = booked.entry(member.site.clone()).or_default();
                *share = (*share + *bytes as f64 / rate as f64 / 3600.0).min(1.0);
            }
        }
        booked
    }

    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        self.members
            .binary_search_by(|member| member.name.as_str().cmp(name))
            .ok()
            .map(|index| &self.members[index])
    }

    /// The partners of the participants that respond.
    pub(crate) fn plan(&self, demand: &Demand) -> PartnerPlan {
        let mut sites = BTreeMap::<&str, Vec<&Member>>::new();
        self.members.iter().for_each(|member| sites.entry(&member.site).or_default().push(member));
        let node = |name: &String| {
            if self.silent.contains(name) {
                return None;
            }
            let member = self.member(name)?;
            let rate = |direction: Direction| {
                let at_site = sites[member.site.as_str()].iter();
                at_site.filter_map(|other| other.report.link(direction).planning_bytes_per_s).max()
            };
            Some(Node {
                name: name.clone(),
                site: member.site.clone(),
                region: self.regions.get(name).cloned().unwrap_or_default(),
                uplink_bytes_per_s: rate(Direction::Uplink),
                downlink_bytes_per_s: rate(Direction::Downlink),
                forwards: member.report.forwards,
                reach: self.reach.get(name).copied().unwrap_or(Reach::Dialable),
                is_complete: demand.bytes_left.get(name) == Some(&0),
            })
        };
        let nodes: Vec<Node> =
            demand.sources.iter().chain(demand.bytes_left.keys()).filter_map(node).collect();
        let selector = self.ledgers.get(&demand.id).and_then(|ledger| ledger.order.selector());
        match selector {
            Some(selector) if self.roster.is_large() => {
                planner::plan_in_overlay(&demand.sources, &nodes, &self.roster.partners(selector))
            }
            Some(_) | None => planner::plan(demand.id, &demand.sources, &nodes),
        }
    }
}

/// An order that has not begun. Its bytes are compressed as much as its sample was.
pub(super) fn demand(id: OrderId, order: &Order, terms: &Terms) -> Demand {
    Demand {
        id,
        sources: order.sources.clone(),
        bytes_left: order.receivers.iter().map(|name| (name.clone(), coded(order, order.bytes))).collect(),
        weight: terms.priority.weight(),
        deadline_ms: terms.deadline_ms,
        is_promised: terms.quote.is_promised,
        is_paused: terms.intent == Intent::Pause,
    }
}

/// The work that remains of an order, unless it has ended.
pub(super) fn remaining(fleet: &Fleet, ledger: &Ledger) -> Option<Demand> {
    if ledger.state().is_final() {
        return None;
    }
    let (order, progress) = (&ledger.order, orders::progress(fleet, ledger.id));
    // The data may have changed between the scan and the hashing.
    let hashed = order
        .sources
        .iter()
        .filter_map(|name| Some(progress.get(name)?.bytes_total))
        .find(|&bytes| bytes > 0);
    let left = |name: &String| match ledger.ends.get(name) {
        Some(end) => (end.outcome == Outcome::Done).then(|| (name.clone(), 0)),
        None => {
            let done = progress.get(name).map_or(0, |progress| progress.bytes_done);
            Some((name.clone(), coded(order, hashed.unwrap_or(order.bytes).saturating_sub(done))))
        }
    };
    Some(Demand {
        sources: ledger.active_sources().map(str::to_owned).collect(),
        bytes_left: order.receivers.iter().filter_map(left).collect(),
        ..demand(ledger.id, order, &ledger.terms)
    })
}

/// Like [`remaining`], but the data that has arrived may have been the part that compresses best.
pub(super) fn remaining_at_worst(fleet: &Fleet, ledger: &Ledger) -> Option<Demand> {
    let mut demand = remaining(fleet, ledger)?;
    let whole = coded(&ledger.order, ledger.order.bytes);
    let thousandths = u64::from(ledger.order.coded_thousandths.clamp(1, 1000));
    for bytes in demand.bytes_left.values_mut() {
        let uncompressed = bytes.saturating_mul(1000) / thousandths;
        *bytes = uncompressed.min(whole).max(*bytes);
    }
    Some(demand)
}

/// At least one byte, because only a receiver's end makes it complete.
pub fn coded(order: &Order, bytes: u64) -> u64 {
    ((bytes as f64 * f64::from(order.coded_thousandths.min(1000)) / 1000.0) as u64).max(1)
}

/// The rates at which orders send to and receive from other sites. If the fleet has only one site, all partners count.
pub fn order_rates(mesh: &Mesh, statuses: &[(OrderKey, PartStatus)]) -> [f64; 2] {
    let (members, site) = (&mesh.membership().members, mesh.local().map(|member| &member.site));
    let (near, far): (Vec<_>, Vec<_>) = members.iter().partition(|member| Some(&member.site) == site);
    let is_near = |peer: &str| near.iter().any(|member| mesh.peer_name(&member.fingerprint) == Some(peer));
    let partners = statuses
        .iter()
        .filter(|(_, status)| status.age < SILENT_AFTER)
        .flat_map(|(_, status)| &status.partners);
    partners.filter(|partner| far.is_empty() || !is_near(&partner.name)).fold([0.0; 2], |sum, partner| {
        [sum[0] + partner.send_bytes_per_s as f64, sum[1] + partner.receive_bytes_per_s as f64]
    })
}

/// The rate at which orders send to each peer.
pub fn order_sends(statuses: &[(OrderKey, PartStatus)]) -> BTreeMap<String, f64> {
    let recent = statuses.iter().filter(|(_, status)| status.age < SILENT_AFTER);
    let mut rates = BTreeMap::<String, f64>::new();
    for partner in recent.flat_map(|(_, status)| &status.partners) {
        *rates.entry(partner.name.clone()).or_default() += partner.send_bytes_per_s as f64;
    }
    rates
}

/// The current [`order_rates`] of this node.
pub(crate) fn own_rates(fleet: &Fleet) -> [f64; 2] {
    order_rates(&fleet.host.mesh(), &fleet.swarms.statuses())
}
