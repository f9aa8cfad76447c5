//! The content of `dwcp orders explain`: an order's links and partners, and the reasons for them.
use std::collections::BTreeMap;

use dwcp_api::{ExplainedParticipant, LinkCapacity, OrderExplanation};
use dwcp_orchestration::calendar::{AccessLink, Demand, Member, Rank};
use dwcp_orchestration::order::{Ledger, OrderId};
use dwcp_orchestration::planner::{PARTNERS_MAX, PartnerPlan};

use super::describe::outlook;
use super::snapshot::Snapshot;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

/// Explains an unfinished order. It blocks like [`Snapshot::take`].
pub fn explain(fleet: &Fleet, id: OrderId) -> Result<OrderExplanation, OrderError> {
    let ledger =
        orders::with_unrecorded_ends(fleet, fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?.as_ref());
    let snapshot = Snapshot::take(fleet);
    let Some(demand) = snapshot.demands.iter().find(|demand| demand.id == id) else {
        return Err(OrderError::Finished(format!(
            "order {id} has ended; `dwcp orders show {id}` has its outcome"
        )));
    };
    let plan = snapshot.plan(demand);
    let members: Vec<&Member> = demand
        .sources
        .iter()
        .chain(demand.bytes_left.keys())
        .filter_map(|name| snapshot.member(name))
        .collect();
    let participant = |member: &&Member| ExplainedParticipant {
        name: member.name.clone(),
        site: member.site.clone(),
        uplink: capacity(&member.report.uplink, snapshot.now_ms),
        downlink: capacity(&member.report.downlink, snapshot.now_ms),
        upstream: plan.partners(&member.name).upstream,
    };
    let mut choices = sharing(&snapshot, &ledger, demand);
    choices.extend(forwarding(&snapshot, demand, &members, &plan));
    Ok(OrderExplanation {
        schema: OrderExplanation::SCHEMA,
        id,
        outlook: outlook(fleet, &ledger),
        choices,
        participants: members.iter().map(participant).collect(),
    })
}

/// The order's turn on the links, and the size with which it is planned.
fn sharing(snapshot: &Snapshot, ledger: &Ledger, demand: &Demand) -> Vec<String> {
    let sites = |demand: &Demand| -> Vec<&String> {
        let names = demand.sources.iter().chain(demand.bytes_left.keys());
        names.filter_map(|name| Some(&snapshot.member(name)?.site)).collect()
    };
    let (rank, own_sites) = (demand.rank(snapshot.now_ms), sites(demand));
    let (mut ahead, mut next_to) = (Vec::new(), Vec::new());
    for other in snapshot.demands.iter().filter(|other| other.id != demand.id && !other.is_paused) {
        match (other.rank(snapshot.now_ms), rank) {
            _ if !sites(other).iter().any(|site| own_sites.contains(site)) => {}
            (Rank::Shared { .. }, Rank::Shared { .. }) => next_to.push(other.id.to_string()),
            (other_rank, _) if other_rank < rank => ahead.push(other.id.to_string()),
            _ => {}
        }
    }
    let mut choices = vec![match rank {
        _ if demand.is_paused => "The order is paused.".to_owned(),
        Rank::Promised { .. } => {
            "The deadline is promised, so only promises with earlier deadlines go first.".to_owned()
        }
        Rank::Shared { weight } => {
            format!("The order has no open promise, so it shares what promises leave with weight {weight}.")
        }
    }];
    choices.extend(listed("Promised orders that go first at its sites", &ahead));
    choices.extend(listed("Orders that it shares its sites with", &next_to));
    let percent = ledger.order.coded_thousandths.div_ceil(10);
    choices.extend(
        (percent < 100).then(|| format!("A sample compressed to {percent} %, so the ETA assumes that much.")),
    );
    choices
}

fn forwarding(snapshot: &Snapshot, demand: &Demand, members: &[&Member], plan: &PartnerPlan) -> Vec<String> {
    let names = |keep: &dyn Fn(&Member) -> bool| -> Vec<String> {
        members.iter().filter(|member| keep(member)).map(|member| member.name.clone()).collect()
    };
    let is_silent = |member: &Member| snapshot.silent.contains(&member.name);
    let is_open = |member: &Member| {
        demand.bytes_left.get(&member.name).is_some_and(|&bytes| bytes > 0) && !is_silent(member)
    };
    let is_fed = |member: &Member| {
        plan.partners(&member.name).upstream.iter().any(|name| demand.sources.contains(name))
    };
    let mut choices = Vec::new();
    choices.extend(listed("The source sends to", &names(&is_fed)));
    choices.extend(listed(
        &format!(
            "Served by other receivers, because the source serves at most {PARTNERS_MAX} fast forwarders"
        ),
        &names(&|it| is_open(it) && !is_fed(it) && !plan.partners(&it.name).upstream.is_empty()),
    ));
    choices.extend(listed(
        "Waiting for a free partner",
        &names(&|it| is_open(it) && plan.partners(&it.name).upstream.is_empty()),
    ));
    choices.extend(listed(
        "Not forwarding, because of fleet.forward or a drain",
        &names(&|it| is_open(it) && !it.report.forwards),
    ));
    choices.extend(listed("Left out of the plan while unreachable", &names(&is_silent)));
    let mut sites: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
    members.iter().for_each(|member| sites.entry(&member.site).or_default().push(member));
    for (site, at_site) in sites.iter().filter(|(_, at_site)| at_site.len() > 1) {
        let is_remote = |name: &String| at_site.iter().all(|member| member.name != *name);
        let gateways =
            names(&|it| it.site == *site && plan.partners(&it.name).upstream.iter().any(is_remote));
        choices.extend(listed(&format!("Site {site} receives from other sites through"), &gateways));
    }
    choices
}

fn listed(subject: &str, items: &[String]) -> Option<String> {
    (!items.is_empty()).then(|| format!("{subject}: {}.", items.join(", ")))
}

/// Describes the capacity of a link.
pub fn capacity(link: &AccessLink, now_ms: u64) -> LinkCapacity {
    let limit =
        link.limits.iter().filter(|limit| limit.from_s <= now_ms / 1000).max_by_key(|limit| limit.from_s);
    LinkCapacity {
        low_bytes_per_s: link.forecast.map(|forecast| forecast.low),
        bytes_per_s: link.forecast.map(|forecast| forecast.median),
        high_bytes_per_s: link.forecast.map(|forecast| forecast.high),
        lower_bound: link.forecast.is_some_and(|forecast| forecast.is_lower_bound),
        limit_bytes_per_s: limit.and_then(|limit| limit.bytes_per_s),
    }
}
