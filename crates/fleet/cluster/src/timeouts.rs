//! The consensus timeouts that a member's configuration selects. They affect only how soon a failed leader or a
//! non-voter's faulty voter is replaced, so members need not agree on them.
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

    /// The time between a non-voter's checks that its voter withholds no records.
    pub(crate) fn check_interval(self) -> Duration {
        self.election * ELECTIONS_PER_CHECK
    }

    pub(crate) fn apply(self, config: Config) -> Config {
        // A round of retransmissions costs each voter work for every other voter. If the next round started before that
        // work was done, the retransmissions would displace new messages, and no view would last.
        let scale = config.committee.members().len().div_ceil(VOTERS_PER_STEP).min(SCALE_MAX) as u64;
        let leader_timeout = self.election.as_nanos() as u64 * scale;
        Config {
            retry: config.retry * scale,
            leader_timeout,
            leader_timeout_max: config.leader_timeout_max.max(leader_timeout),
            heartbeat_interval: Some(self.heartbeat.as_nanos() as u64),
            ..config
        }
    }
}

const WIDE_AREA_ELECTION_MIN: Duration = Duration::from_millis(500);
const ELECTIONS_PER_CHECK: u32 = 30;
/// The timeouts grow by their configured values for each further group of this many voters.
const VOTERS_PER_STEP: usize = 7;
const SCALE_MAX: usize = 5;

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

    #[test]
    fn large_committee_retransmits_less_often_and_waits_longer_for_its_leader() {
        let timeouts = Timeouts::of(&dwcp_config::Config::default());
        for (voters, retry_ms, election_ms) in [(7, 200, 1000), (20, 600, 3000), (128, 1000, 5000)] {
            let config = timeouts.apply(Config::new(ReplicaId(0), voters, Digest::default()).unwrap());
            let expected = (retry_ms * MILLISECOND, election_ms * MILLISECOND);
            assert_eq!((config.retry, config.leader_timeout), expected, "{voters}");
        }
    }
}
