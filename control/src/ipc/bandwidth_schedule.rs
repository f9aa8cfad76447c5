//! Notices when the rate limits change with the time of day. The IPC thread polls once a second.
use std::time::Duration;

use dwcp_config::Config;

use crate::util::{Limits, Now};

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

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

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
}
