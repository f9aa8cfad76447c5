//! Probes of the links that a quote needs. The member that quotes asks each participant to measure its own link, and
//! the participant does so only if its estimate is missing or old, so no member can keep another's link busy.
use std::rc::Rc;
use std::time::Duration;

use dwcp_orchestration::calendar::{Demand, LinkReport};
use dwcp_orchestration::quote::{Direction, LinkProbe, PROBE_PARTNERS_MAX, probe_rounds};
use serde::{Deserialize, Serialize};

use super::links::publish_report;
use super::snapshot::{Snapshot, own_rates};
use crate::fleet::Fleet;
use crate::fleet::state::deadlines::Dated;
use crate::ports::LocalMember;
use crate::swarm::ProbeDirection;

/// The name of the service. A request is a [`Request`] in JSON, and the reply is the member's `LinkReport`.
pub(crate) const PROBE_SERVICE: &str = "link probe";

#[derive(Serialize, Deserialize)]
struct Request {
    direction: Direction,
    partners: Vec<String>,
}

/// Whether a link of `demand` has no recent measurement of its capacity.
pub(super) fn needs_probes(fleet: &Fleet, demand: &Demand) -> bool {
    let members = Snapshot::without_orders(fleet).members;
    let directions = [Direction::Uplink, Direction::Downlink];
    directions.into_iter().any(|direction| !probe_rounds(&members, demand, direction).is_empty())
}

/// Has the participants of `demand` probe the links that need it. A link whose probe fails stays unknown.
pub(super) async fn probe_links(fleet: &Fleet, local: &Rc<LocalMember>, demand: &Demand) {
    let mut reports = Vec::new();
    for direction in [Direction::Uplink, Direction::Downlink] {
        let Snapshot { mut members, silent, .. } = Snapshot::without_orders(fleet);
        members.retain(|member| !silent.contains(&member.name));
        for round in probe_rounds(&members, demand, direction) {
            let mut calls = fleet.runtime.task_set();
            round.into_iter().for_each(|probe| calls.spawn(ask(Rc::clone(local), probe)));
            reports.extend(calls.join_all().await.into_iter().flatten());
            // The earlier reports are renewed too, because a cluster without orders may not gossip yet.
            let dated = reports.iter().map(|(name, report)| {
                (String::clone(name), Dated::new(LinkReport::clone(report), fleet.now().instant))
            });
            fleet.deadlines.board_mut().probed.extend(dated);
        }
    }
}

async fn ask(local: Rc<LocalMember>, probe: LinkProbe) -> Option<(String, LinkReport)> {
    let LinkProbe { member, direction, partners } = probe;
    let replica = local.roster().by_name(&member)?.replica;
    let request = serde_json::to_vec(&Request { direction, partners }).ok()?;
    let reply = local.call(replica, PROBE_SERVICE, request, CALL_TIMEOUT).await;
    let reply = reply
        .inspect_err(|error| tracing::debug!(component = "fleet", member, %error, "no answer to a probe"));
    let reply = reply.ok().filter(|reply| reply.len() <= dwcp_crdt::VALUE_BYTES_MAX)?;
    Some((member, serde_json::from_slice(&reply).ok()?))
}

/// Probes this node's link if it needs it, and returns its report. A malformed request gets the report too.
pub(crate) async fn answer_probe(fleet: &Rc<Fleet>, request: &[u8]) -> Vec<u8> {
    if let Ok(Request { direction, partners }) = serde_json::from_slice(request) {
        let mut ended = fleet.deadlines.probing[direction as usize].lock().await;
        if publish_report(fleet).link(direction).needs_probe
            && ended.is_none_or(|at| fleet.elapsed(at) >= RETRY_PAUSE)
        {
            measure(fleet, direction, &partners).await;
            *ended = Some(fleet.now().instant);
        }
    }
    serde_json::to_vec(&publish_report(fleet)).unwrap_or_default()
}

/// The link's capacity is the sum of the probes and of the orders' traffic next to them.
async fn measure(fleet: &Rc<Fleet>, direction: Direction, partners: &[String]) {
    let mesh = fleet.host.mesh();
    let peers = partners.iter().filter_map(|name| mesh.peer_name(&mesh.member_named(name)?.fingerprint));
    let way = if direction == Direction::Uplink { ProbeDirection::Send } else { ProbeDirection::Receive };
    let mut probes = fleet.runtime.task_set();
    for peer in peers.take(PROBE_PARTNERS_MAX).map(str::to_owned) {
        let fleet = Rc::clone(fleet);
        probes.spawn(async move {
            let result = fleet.swarms.probe(&peer, &way, &DURATION).await;
            result
                .inspect_err(|error| tracing::info!(component = "fleet", peer, %error, "a probe has failed"))
                .ok()
        });
    }
    let traffic = async {
        fleet.runtime.sleep(DURATION).await;
        own_rates(fleet)[direction as usize]
    };
    let (probes, traffic) = tokio::join!(probes.join_all(), traffic);
    let rate: f64 = probes.into_iter().flatten().map(|probe| probe.bytes_per_s as f64).sum();
    if rate > 0.0 {
        let bytes_per_s = (rate + traffic) as u64;
        tracing::info!(component = "fleet", ?direction, bytes_per_s, "link probed");
        fleet.deadlines.board_mut().meters[direction as usize]
            .handle_probe(fleet.now().uptime.as_secs_f64(), rate + traffic);
    }
}

const DURATION: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// It allows for a partner that cannot be dialled, and for a probe that another quote has started.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
