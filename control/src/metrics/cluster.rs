//! Consensus metrics. A node outside a cluster exports no `dwcp_acp_*` samples, so no alert fires.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::MemberInfo;
use dwcp_cluster::{Cluster, LATENCY_BOUNDS_S, Latency, LocalMember, MESSAGE_KINDS};
use dwcp_consensus::ProtocolKind;

use super::page::{Buckets, Page};

/// The label of the only consensus group.
const GROUP: (&str, &str) = ("group", "cluster");

/// Writes all consensus families.
pub(super) fn cluster(page: &mut Page, cluster: &Cluster) {
    let Ok(local) = cluster.member() else { return };
    decisions(page, &local);
    messages(page, &local);
    members(page, &local);
}

fn decisions(page: &mut Page, local: &LocalMember) {
    let view = local.view();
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
    page.one("dwcp_acp_epoch", view.stats.epoch);
    page.one("dwcp_acp_epochs_total", view.switches);
    page.one("dwcp_acp_position", view.stats.position);
    page.one("dwcp_acp_leaders_given_up_total", view.stats.leaders_given_up);
    page.one("dwcp_acp_dag_depth_vertices", view.stats.vertices as u64);
}

fn by_algorithm(page: &mut Page, latencies: &[Latency; ProtocolKind::ALL.len()]) {
    for (kind, latency) in ProtocolKind::ALL.into_iter().zip(latencies) {
        histogram(page, &[GROUP, ("algorithm", kind.name())], latency);
    }
}

fn histogram(page: &mut Page, labels: &[(&str, &str)], latency: &Latency) {
    page.histogram(labels, buckets(latency));
}

pub(super) fn buckets(latency: &Latency) -> Buckets<'_> {
    let count = latency.counts.iter().sum();
    Buckets { bounds: &LATENCY_BOUNDS_S, counts: &latency.counts, count, sum: latency.sum_s }
}

fn messages(page: &mut Page, local: &LocalMember) {
    page.family("dwcp_acp_messages_total");
    for (protocol, counts) in ProtocolKind::ALL.into_iter().zip(local.view().messages) {
        for (kind, count) in MESSAGE_KINDS.into_iter().zip(counts) {
            page.sample(&[("algorithm", protocol.name()), ("kind", kind)], count);
        }
    }
    page.one("dwcp_acp_peers_reached", local.reached().len() as u64);
}

fn members(page: &mut Page, local: &LocalMember) {
    let view = local.view();
    let seats = view.epoch_config.as_ref().map_or(0, |epoch_config| epoch_config.committee.len());
    page.one("dwcp_acp_committee_size", seats as u64);
    page.one("dwcp_acp_byzantine_suspects", view.suspects.len() as u64);
    page.family("dwcp_acp_trust");
    for (replica, millionths) in &view.trust {
        let member = view
            .epoch_config
            .iter()
            .flat_map(|epoch_config| &epoch_config.members)
            .find(|member| member.replica == *replica);
        let about = member.and_then(|member| MemberInfo::decode(&member.about).ok());
        let name = about.map(|about| String::from_utf8_lossy(about.name).into_owned());
        let name = name.unwrap_or_else(|| replica.0.to_string());
        page.sample(&[("peer", &name)], f64::from(*millionths) / 1e6);
    }
}
