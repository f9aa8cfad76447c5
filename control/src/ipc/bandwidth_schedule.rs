//! Computes the current rate limits from the fixed limits and the bandwidth schedules, in local time. They change with
//! the time of day, so the IPC thread polls once a second.
use std::time::Duration;

use dwcp_config::{Config, Schedule};

use crate::util::{Now, week_time};

/// Rate limits in bytes per second; 0 means unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Limits {
    /// The limit for all lanes together.
    pub(super) total: u64,
    /// The limit for each peer, in configuration order.
    pub(super) peers: Vec<u64>,
    /// The limit for each uplink, in configuration order.
    pub(super) uplinks: Vec<u64>,
}

/// The limits last sent to the dataplane.
#[derive(Default)]
pub(super) struct LimitWatcher {
    /// The configuration that they were computed from.
    config: Config,
    sent: Limits,
    last_poll: Duration,
}

impl LimitWatcher {
    /// Computes and records the limits for a new runtime configuration.
    pub(super) fn begin(&mut self, config: &Config, now: Now) -> &Limits {
        self.last_poll = now.uptime;
        self.config.clone_from(config);
        self.sent = Limits::at(config, now.unix_ms / 1000);
        &self.sent
    }

    /// Whether the limits have changed since they were sent. Checks at most once a second, which also catches clock
    /// changes.
    pub(super) fn has_expired(&mut self, config: &Config, now: Now) -> bool {
        if now.uptime.saturating_sub(self.last_poll) < POLL_INTERVAL {
            return false;
        }
        self.last_poll = now.uptime;
        // A configuration change triggers its own update.
        let has_expired = *config == self.config && Limits::at(config, now.unix_ms / 1000) != self.sent;
        if has_expired {
            tracing::info!(component = "link", "scheduled bandwidth limits changed");
        }
        has_expired
    }
}

impl Limits {
    /// The limits at the given Unix time.
    pub(super) fn at(config: &Config, unix_seconds: u64) -> Self {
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
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(text: &str) -> Limits {
        Limits::at(&dwcp_config::parse(text, "f.yaml").unwrap(), 1_800_000_000)
    }

    /// The limits expire when the clock moves into another schedule entry, in either direction, and not otherwise.
    #[test]
    fn limits_expire_only_with_the_clock() {
        let text: String = (0..24).map(|hour| format!("{hour:02}:00,{}Mbps ", hour + 1)).collect();
        let config =
            dwcp_config::parse(&format!("transport: {{bandwidth_limit: '{text}'}}"), "f.yaml").unwrap();
        let mut schedule = LimitWatcher::default();
        let at =
            |uptime_s, unix_s: u64| Now { uptime: Duration::from_secs(uptime_s), unix_ms: unix_s * 1000 };
        // Time zone offsets are multiples of 15 minutes, so 7 minutes past a quarter hour is never a boundary.
        let begin = 1_800_000_000 / 900 * 900 + 420;
        let first = schedule.begin(&config, at(0, begin)).clone();
        assert!(!schedule.has_expired(&config, at(1, begin + 1)));
        assert!(!schedule.has_expired(&config, at(1, begin + 3600)), "polls once a second");
        assert!(schedule.has_expired(&config, at(2, begin + 3600)));
        assert_ne!(*schedule.begin(&config, at(2, begin + 3600)), first);
        assert!(!schedule.has_expired(&config, at(4, begin + 3600)));
        let with_peer = Config { peers: vec![dwcp_config::Peer::default()], ..config.clone() };
        assert!(!schedule.has_expired(&with_peer, at(5, begin + 3600)), "only the configuration changed");
        assert!(schedule.has_expired(&config, at(6, begin)), "the clock was put back");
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
