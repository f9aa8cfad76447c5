//! The consensus timeouts that a member's configuration selects. They affect only how soon a failed leader is replaced,
//! so members need not agree on them.
use std::time::Duration;

use dwcp_config::Mode;
use dwcp_consensus::Config;

/// This member's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    election: Duration,
    heartbeat: Duration,
}

impl Timeouts {
    /// The timeouts of a configuration. Outside a datacenter, the election timeout must cover long round trips.
    #[must_use]
    pub fn of(config: &dwcp_config::Config) -> Self {
        let floor = if config.mode == Mode::Datacenter { Duration::ZERO } else { WIDE_AREA_ELECTION_MIN };
        let election = config.consensus.election_timeout.max(floor);
        Self { election, heartbeat: config.consensus.heartbeat_interval.min(election / 3) }
    }

    pub(crate) fn apply(self, config: Config) -> Config {
        let leader_timeout = self.election.as_nanos() as u64;
        Config {
            leader_timeout,
            leader_timeout_max: config.leader_timeout_max.max(leader_timeout),
            heartbeat_interval: Some(self.heartbeat.as_nanos() as u64),
            ..config
        }
    }
}

const WIDE_AREA_ELECTION_MIN: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use dwcp_consensus::{Digest, MILLISECOND, ReplicaId};

    use super::*;

    #[test]
    fn configured_timeouts_reach_the_replica_within_their_bounds() {
        for (text, election_ms, heartbeat_ms) in [
            ("", 1000, 200),
            ("consensus: {election_timeout: 5s, heartbeat_interval: 1s}", 5000, 1000),
            ("consensus: {election_timeout: 150ms, heartbeat_interval: 50ms}", 500, 50),
            ("mode: datacenter\nconsensus: {election_timeout: 150ms}", 150, 50),
        ] {
            let timeouts = Timeouts::of(&dwcp_config::parse(text, "f.yaml").unwrap());
            let config = timeouts.apply(Config::new(ReplicaId(0), 4, Digest::default()).unwrap());
            let expected = (election_ms * MILLISECOND, Some(heartbeat_ms * MILLISECOND));
            assert_eq!((config.leader_timeout, config.heartbeat_interval), expected, "{text}");
        }
    }
}
