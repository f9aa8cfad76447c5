//! Converts the dataplane's path reports to API values and node events. Used by [`crate::peers`].
use dwcp_abi::ipc::{PathDecision, PathLimit as Measured, PathStats};
use dwcp_api::{PacingMethod, PathLimit, SenderLimit};

/// Converts a bottleneck to the API type.
pub(crate) fn limit(limit: Measured) -> PathLimit {
    match limit {
        Measured::Unknown => PathLimit::Unknown,
        Measured::Short => PathLimit::Short,
        Measured::Startup => PathLimit::Searching,
        Measured::Queue => PathLimit::Queue,
        Measured::Loss => PathLimit::Loss,
        Measured::Headroom => PathLimit::Room,
        Measured::AppLimited
        | Measured::Cpu
        | Measured::Storage
        | Measured::BufferMemory
        | Measured::Source
        | Measured::Confirmations => PathLimit::Demand,
        Measured::Configured => PathLimit::Configured,
        Measured::Receiver => PathLimit::Receiver,
        Measured::Buffer => PathLimit::Buffer,
        Measured::Losses => PathLimit::Losses,
        Measured::Stalled => PathLimit::Silent,
    }
}

/// Converts a bottleneck to the API's limit and the sender's part in it. A short path stays `Short`, because the hosts
/// are its normal limit.
pub(crate) fn limits(path: &PathStats<'_>) -> (PathLimit, Option<SenderLimit>) {
    let sender_limit = match path.limit {
        Measured::Cpu => SenderLimit::Cpu,
        Measured::Storage => SenderLimit::Storage,
        Measured::BufferMemory => SenderLimit::BufferMemory,
        Measured::Source => SenderLimit::Source,
        Measured::Confirmations => SenderLimit::Confirmations,
        other => return (limit(other), None),
    };
    (if path.internet { PathLimit::Demand } else { PathLimit::Short }, Some(sender_limit))
}

/// What enforces the path's rate, if it has one.
pub(crate) fn pacing_method(path: &PathStats<'_>) -> Option<PacingMethod> {
    if path.is_paced_by_ebpf {
        return Some(PacingMethod::Ebpf);
    }
    (path.internet || path.configured_bytes_per_s > 0).then_some(PacingMethod::Sockets)
}

/// The last rate control decision reported for a peer. A path starts in datacenter mode with BBR.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LastDecision {
    is_long: bool,
    is_cubic: bool,
    target: u16,
    rate: u64,
}

impl LastDecision {
    /// Records a decision and logs an event for each change.
    pub(crate) fn follow(&mut self, peer: &str, decision: &PathDecision<'_>) {
        let &PathDecision { internet, congestion, active, target, rate_bytes_per_s, .. } = decision;
        let is_cubic = if congestion == 0 { self.is_cubic } else { congestion == 2 };
        let now = Self { is_long: internet, is_cubic, target, rate: rate_bytes_per_s };
        let before = std::mem::replace(self, now);
        if before.is_long != now.is_long {
            let mode = if internet { "internet" } else { "datacenter" };
            let rtt_ms = f64::from(decision.rtt_min_us) / 1000.0;
            tracing::info!(component = "path", peer, mode, rtt_ms, "Path mode changed");
        }
        if before.is_cubic != now.is_cubic {
            let (congestion, reason) = match now.is_cubic {
                true => ("cubic", "no packet loss"),
                false => ("bbr", "packet loss, or the lanes are idle"),
            };
            tracing::info!(component = "path", peer, congestion, reason, "Congestion control changed");
        }
        let reason = reason(decision.limit);
        if before.target != target && target > 0 {
            tracing::info!(
                component = "amst",
                peer,
                active_streams = active,
                target_streams = target,
                reason,
                "Stream scaling triggered"
            );
        }
        if before.rate != now.rate && now.rate > 0 {
            tracing::info!(component = "path", peer, rate_bytes_per_s, reason, "Path rate changed");
        }
    }
}

/// Explains a path's lane count and rate.
fn reason(limit: Measured) -> &'static str {
    match limit {
        Measured::Unknown | Measured::Short => "the path has a high RTT",
        Measured::Startup => "the rate is still increasing",
        Measured::Queue => "queueing delay indicates the path's capacity",
        Measured::Loss => "packet loss indicates the path's capacity",
        Measured::Headroom => "the path has headroom",
        Measured::AppLimited
        | Measured::Cpu
        | Measured::Storage
        | Measured::BufferMemory
        | Measured::Source
        | Measured::Confirmations => "the sender is app-limited",
        Measured::Configured => "the configured limit is reached",
        Measured::Receiver => "the receiver is the bottleneck",
        Measured::Buffer => "the send buffers are smaller than the bandwidth-delay product",
        Measured::Losses => "packet loss",
        Measured::Stalled => "no data is being delivered",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unspecified_congestion_control_is_not_a_change() {
        let decision = |congestion| PathDecision {
            peer: b"paris",
            internet: true,
            congestion,
            active: 1,
            target: 0,
            limit: Measured::Unknown,
            rtt_min_us: 1,
            rate_bytes_per_s: 0,
        };
        let mut last_decision = LastDecision::default();
        for (reported, is_cubic) in [(1, false), (2, true), (0, true), (1, false), (0, false)] {
            last_decision.follow("paris", &decision(reported));
            assert_eq!(last_decision.is_cubic, is_cubic, "{reported}");
        }
    }
}
