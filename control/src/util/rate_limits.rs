//! Computes the current rate limits from the fixed limits and the bandwidth schedules, in local time.
use dwcp_config::week_time;
use dwcp_config::{Config, Schedule};

/// Rate limits in bytes per second; 0 means unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The limit for all lanes together.
    pub(crate) total: u64,
    /// The limit for each peer, in configuration order.
    pub(crate) peers: Vec<u64>,
    /// The limit for each uplink, in configuration order.
    pub(crate) uplinks: Vec<u64>,
}

impl Limits {
    /// The limits at the given Unix time.
    pub(crate) fn at(config: &Config, unix_seconds: u64) -> Self {
        let ceiling = config.resources.bandwidth.bytes_per_s();
        let now = week_time(unix_seconds);
        let uplinks =
            config.transport.uplinks.iter().map(|uplink| config.transport.uplink_limit(uplink, now));
        let uplinks = uplinks.map(|limit| limit.map_or(0, dwcp_config::Rate::bytes_per_s)).collect();
        if !config.transport.enable_pacing {
            return Self { total: ceiling, peers: vec![0; config.peers.len()], uplinks };
        }
        let limit = |timetable: &Schedule| timetable.limit_at(now).map_or(0, dwcp_config::Rate::bytes_per_s);
        let (fixed, timed) =
            (config.transport.pacing_rate.bytes_per_s(), limit(&config.transport.bandwidth_limit));
        let total = [fixed, timed, ceiling].into_iter().filter(|&rate| rate > 0).min().unwrap_or(0);
        Self { total, peers: config.peers.iter().map(|peer| limit(&peer.bandwidth_limit)).collect(), uplinks }
    }

    /// The most that the node may send to one peer, or to all together. `config` must be the source of these limits.
    pub(crate) fn sending_to(&self, config: &Config, peer: Option<&str>) -> Option<u64> {
        let index = config.peers.iter().position(|other| Some(other.name.as_str()) == peer);
        let own = index.map(|index| self.peers[index]);
        own.into_iter().chain([self.total]).filter(|&rate| rate > 0).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(text: &str) -> Limits {
        Limits::at(&dwcp_config::parse(text, "f.yaml").unwrap(), 1_800_000_000)
    }

    #[test]
    fn lower_limit_applies_and_disabling_pacing_removes_all() {
        let peer = "peers: [{name: a, identity: 'sha256:00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff', bandwidth_limit: 8Mbps}]";
        let of = |transport: &str| limits(&format!("transport: {{{transport}}}\n{peer}\n"));
        let expect = |total, peer| Limits { total, peers: vec![peer], uplinks: Vec::new() };
        assert_eq!(of("pacing_rate: 80Mbps"), expect(10_000_000, 1_000_000));
        assert_eq!(of("pacing_rate: 80Mbps, bandwidth_limit: 16Mbps"), expect(2_000_000, 1_000_000));
        assert_eq!(of("pacing_rate: 80Mbps, bandwidth_limit: 160Mbps"), expect(10_000_000, 1_000_000));
        assert_eq!(of("bandwidth_limit: off"), expect(0, 1_000_000));
        assert_eq!(of("bandwidth_limit: 16Mbps, enable_pacing: false"), expect(0, 0));
    }
}
