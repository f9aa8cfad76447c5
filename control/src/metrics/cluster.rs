//! Consensus metrics. A node outside a cluster exports no `dwcp_acp_*` samples, so no alert fires.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::ClusterAbout;
use dwcp_consensus::ProtocolKind;

use super::families::FAMILIES;
use super::text::Page;
use crate::cluster::{Cluster, LATENCY_BOUNDS_S, Latency, LocalMember, MESSAGES};

/// The label of the only consensus group.
const GROUP: (&str, &str) = ("group", "cluster");

/// Writes all consensus families.
pub(super) fn cluster(page: &mut Page, cluster: &Cluster) {
    let member = cluster.member();
    let rollout_percent = member.as_ref().map_or(0, |running| running.view().rollout_percent);
    page.one("dwcp_v3_rollout_percentage", u64::from(rollout_percent));
    let Ok(running) = member else {
        for family in FAMILIES.iter().filter(|family| family.name.starts_with("dwcp_acp_")) {
            page.family(family.name);
        }
        return;
    };
    decisions(page, &running);
    messages(page, &running);
    members(page, &running);
}

fn decisions(page: &mut Page, running: &LocalMember) {
    let view = running.view();
    page.family("dwcp_acp_consensus_latency_seconds");
    by_algorithm(page, &view.latency);
    page.family("dwcp_acp_fault_recovery_seconds");
    by_algorithm(page, &view.recovery);
    page.family("dwcp_acp_quorum_formation_seconds");
    histogram(page, &[GROUP], &view.quorum);
    page.family("dwcp_acp_finalization_seconds");
    histogram(page, &[("finality", "certain")], &view.certain);
    histogram(page, &[("finality", "probable")], &view.probable);
    page.family("dwcp_acp_round_seconds");
    histogram(page, &[GROUP], &view.round);
    page.family("dwcp_acp_consensus_failures_total").sample(&[GROUP], view.failures);
    page.family("dwcp_acp_transactions_total");
    for (kind, count) in ProtocolKind::ALL.into_iter().zip(view.applied) {
        page.sample(&[("algorithm", kind.name())], count);
    }
    page.one("dwcp_acp_deciding", view.is_deciding);
    page.one("dwcp_acp_epoch", view.figures.epoch);
    page.one("dwcp_acp_epochs_total", view.switches);
    page.one("dwcp_acp_position", view.figures.position);
    page.one("dwcp_acp_leaders_given_up_total", view.figures.leaders_given_up);
    page.one("dwcp_acp_dag_depth_vertices", view.figures.vertices as u64);
}

fn by_algorithm(page: &mut Page, latencies: &[Latency; ProtocolKind::ALL.len()]) {
    for (kind, latency) in ProtocolKind::ALL.into_iter().zip(latencies) {
        histogram(page, &[GROUP, ("algorithm", kind.name())], latency);
    }
}

fn histogram(page: &mut Page, labels: &[(&str, &str)], latency: &Latency) {
    let mut below = 0;
    let bounds = LATENCY_BOUNDS_S.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
    for (bound, count) in bounds.zip(latency.counts) {
        below += count;
        page.suffixed("_bucket", &[labels, &[("le", &bound)]].concat(), below);
    }
    page.suffixed("_sum", labels, latency.sum_s).suffixed("_count", labels, below);
}

fn messages(page: &mut Page, running: &LocalMember) {
    page.family("dwcp_acp_messages_total");
    for (protocol, counts) in ProtocolKind::ALL.into_iter().zip(running.view().messages) {
        for (kind, count) in MESSAGES.into_iter().zip(counts) {
            page.sample(&[("algorithm", protocol.name()), ("kind", kind)], count);
        }
    }
    page.one("dwcp_acp_peers_reached", running.reached().len() as u64);
}

fn members(page: &mut Page, running: &LocalMember) {
    let view = running.view();
    let seats = view.plan.as_ref().map_or(0, |plan| plan.committee.len());
    page.one("dwcp_acp_committee_size", seats as u64);
    page.one("dwcp_acp_byzantine_suspects", view.suspects.len() as u64);
    page.family("dwcp_acp_trust");
    for (replica, millionths) in &view.trust {
        let member =
            view.plan.iter().flat_map(|plan| &plan.members).find(|member| member.replica == *replica);
        let about = member.and_then(|member| ClusterAbout::decode(&member.about).ok());
        let name = about.map(|about| String::from_utf8_lossy(about.name).into_owned());
        let name = name.unwrap_or_else(|| replica.0.to_string());
        page.sample(&[("peer", &name)], f64::from(*millionths) / 1e6);
    }
}
