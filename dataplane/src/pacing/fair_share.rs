//! Divides a configured rate limit max-min fairly among the lanes that have data to send, and computes the initial rate
//! of an idle lane. These are pure functions.
use dwcp_engine::BURST_BYTES_PER_S;

/// The demand of one peer's lanes on a shared limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    /// Lanes with something to send.
    pub(super) lanes: u64,
    /// The most that they can or may send in total, in bytes per second; `None` means unlimited.
    pub(super) most: Option<u64>,
}

impl Claim {
    /// The most that each lane can use.
    fn each(&self) -> u64 {
        self.most.map_or(u64::MAX, |most| most / self.lanes.max(1))
    }
}

/// The per-lane rate at which all lanes together send `total` bytes per second.
pub(super) fn each_lane(total: u64, claims: impl Iterator<Item = Claim> + Clone) -> u64 {
    let mut level = 0;
    // Water-filling: the level only rises, and each step but the last satisfies at least one claim.
    loop {
        let (mut left, mut lanes) = (total, 0);
        for claim in claims.clone() {
            if claim.each() <= level {
                left = left.saturating_sub(claim.each() * claim.lanes);
            } else {
                lanes += claim.lanes;
            }
        }
        let next = left.checked_div(lanes).unwrap_or(total).max(1);
        if next <= level || lanes == 0 {
            return next.max(level);
        }
        level = next;
    }
}

/// The initial rate of an idle lane in bytes per second, while `sending` of the `established` lanes are busy. The
/// kernel uses this rate to schedule the packets after the first burst, even if the rate changes soon after. If an
/// equal share is so low that it would stall the lane, the lane gets more, but at most the share that it would have
/// among the busy lanes.
pub(super) fn first_rate(total: u64, sending: u64, established: u64) -> u64 {
    let busy_share = total / (sending + 1);
    (total / established.max(1)).max(busy_share.min(BURST_BYTES_PER_S))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn each(total: u64, claims: &[(u64, Option<u64>)]) -> u64 {
        each_lane(total, claims.iter().map(|&(lanes, most)| Claim { lanes, most }))
    }

    #[test]
    fn lanes_share_the_limit_max_min_fairly() {
        assert_eq!(each(1_000, &[(4, None)]), 250);
        assert_eq!(each(1_000, &[(4, None), (0, None)]), 250, "an idle peer gets nothing");
        assert_eq!(each(1_000, &[(4, None), (6, None)]), 100);
        assert_eq!(each(1_000, &[(4, Some(200)), (6, None)]), 133, "800 for six");
        assert_eq!(each(1_000, &[(1, Some(10)), (1, Some(400)), (2, None)]), 330);
        assert_eq!(each(1_000, &[(1, Some(10)), (1, Some(20))]), 1_000, "the limit is not reached");
        assert_eq!(each(1_000, &[]), 1_000);
        assert_eq!(each(3, &[(8, None)]), 1, "no lane gets zero");
    }

    /// A twentieth of 8 Mbit/s would hold a lane up for 2.7 s after 128 KiB.
    #[test]
    fn idle_lanes_do_not_lower_the_initial_rate_too_far() {
        assert_eq!(first_rate(1_000_000, 0, 20), 1_000_000);
        assert_eq!(first_rate(1_000_000, 1, 20), 500_000, "with one busy lane");
        assert_eq!(first_rate(1_000_000, 20, 20), 50_000, "all send");
        assert_eq!(first_rate(8_000_000, 0, 20), BURST_BYTES_PER_S, "six may begin at once");
        assert_eq!(first_rate(100_000_000, 0, 20), 5_000_000, "all may begin at once");
        assert_eq!(first_rate(1_000_000, 0, 0), 1_000_000);
    }
}
