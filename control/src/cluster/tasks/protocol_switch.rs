//! Adaptive protocol selection. Periodically asks the policy whether another consensus protocol would suit the cluster
//! better, and proposes it. All members see nearly the same inputs, so enough of them propose the same change.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::{ReplicatedCommand, ReplicatedProtocol};
use dwcp_cluster::LocalMember;
use dwcp_config::Mode;
use dwcp_consensus::ProtocolKind;
use dwcp_resilience::{ClusterSample, FaultAssumption, ProtocolChoice, ProtocolLimits, ProtocolSelector};

use crate::cluster::ClusterHandle;

/// Evaluates the policy periodically until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let start = Instant::now();
    let mut selector = ProtocolSelector::new(ProtocolLimits::default(), ProtocolChoice::Pbft);
    let mut before: Option<(Instant, u64)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(local) = handle.cluster.member().ok().filter(|local| local.is_voter()) else {
            before = None;
            continue;
        };
        let now = Instant::now();
        let applied = local.view().applied.iter().sum();
        let rate = before.map(|(at, count)| rate(now - at, count, applied));
        before = Some((now, applied));
        if !handle.node.settings().config.consensus.adaptive_mode {
            continue;
        }
        let Some(commands_per_s) = rate else {
            continue;
        };
        if let Some(choice) = evaluate(&handle, &local, &mut selector, commands_per_s, now - start) {
            change(&handle, &local, choice).await;
        }
    }
}

fn rate(elapsed: Duration, before: u64, now: u64) -> f64 {
    now.saturating_sub(before) as f64 / elapsed.as_secs_f64().max(0.001)
}

fn evaluate(
    handle: &ClusterHandle,
    local: &LocalMember,
    selector: &mut ProtocolSelector,
    commands_per_s: f64,
    now: Duration,
) -> Option<ProtocolChoice> {
    let view = local.view();
    let epoch_config = view.epoch_config?;
    selector.handle_present(choice(epoch_config.protocol), now);
    let faults = match handle.node.settings().config.mode {
        Mode::Datacenter => FaultAssumption::Crash,
        Mode::Hybrid | Mode::Internet => FaultAssumption::Byzantine,
    };
    selector
        .handle_sample(&ClusterSample { faults, members: epoch_config.members.len(), commands_per_s }, now)
}

async fn change(handle: &ClusterHandle, local: &LocalMember, choice: ProtocolChoice) {
    let settings = handle.node.settings();
    let consensus = &settings.config.consensus;
    let protocol = match choice {
        ProtocolChoice::Pbft => ProtocolKind::Pbft,
        ProtocolChoice::Bullshark => ProtocolKind::Bullshark,
        ProtocolChoice::TPbft => ProtocolKind::TPbft,
        ProtocolChoice::ProBft => ProtocolKind::ProBft,
        ProtocolChoice::Raft => ProtocolKind::Raft,
    };
    let rotates = protocol == ProtocolKind::TPbft;
    let command = ReplicatedProtocol {
        protocol: protocol as u8,
        positions: if rotates { u64::from(consensus.epoch_positions) } else { 0 },
        seats: if rotates { consensus.committee_size } else { 0 },
    };
    let wanted = protocol.name();
    match local.submit(&ReplicatedCommand::Protocol(command), None).await {
        Ok(_) => tracing::info!(component = "acp", wanted, "proposed a better-suited consensus protocol"),
        Err(error) => tracing::warn!(component = "acp", wanted, %error, "protocol change was not decided"),
    }
}

fn choice(protocol: ProtocolKind) -> ProtocolChoice {
    match protocol {
        ProtocolKind::Pbft => ProtocolChoice::Pbft,
        ProtocolKind::Bullshark => ProtocolChoice::Bullshark,
        ProtocolKind::TPbft => ProtocolChoice::TPbft,
        ProtocolKind::ProBft => ProtocolChoice::ProBft,
        ProtocolKind::Raft => ProtocolChoice::Raft,
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(5);
