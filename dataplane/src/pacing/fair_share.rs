//! Divides a rate by weighted max-min fairness (Bertsekas and Gallager, "Data Networks", 6.5.2), and computes the
//! initial rate of an idle lane. These are pure functions.
use dwcp_engine::BURST_BYTES_PER_S;

/// A demand on a shared rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Claim {
    /// It is positive.
    pub(super) weight: f64,
    /// The most that the claim can or may use, in bytes per second. It may be infinite.
    pub(super) most: f64,
}

/// The rate per unit of weight at which the claims together use `total`. It is infinite if they need less.
pub(super) fn level(total: f64, claims: impl Iterator<Item = Claim> + Clone) -> f64 {
    let mut level = 0.0;
    // Water-filling: the level only rises, and each step but the last satisfies at least one claim.
    while total.is_finite() {
        let mut left = total;
        let mut weights = 0.0;
        for claim in claims.clone() {
            if claim.most <= level * claim.weight {
                left -= claim.most;
            } else {
                weights += claim.weight;
            }
        }
        if weights == 0.0 {
            break;
        }
        if left / weights <= level {
            return level;
        }
        level = left / weights;
    }
    f64::INFINITY
}

/// The part of `total` that a claim of this weight gets beside `others`, if it takes all that it can.
pub(super) fn share(total: f64, weight: f64, others: impl Iterator<Item = Claim> + Clone) -> f64 {
    weight * level(total, others.chain([Claim { weight, most: f64::INFINITY }]))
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

    #[test]
    fn a_rate_is_divided_by_weight_and_nothing_is_wasted() {
        let of = |weight, others: &[(f64, f64)]| {
            share(1000.0, weight, others.iter().map(|&(weight, most)| Claim { weight, most }))
        };
        assert_eq!(of(4.0, &[]), 1000.0);
        assert_eq!(of(4.0, &[(16.0, 0.0)]), 1000.0, "an idle claim gets nothing");
        assert_eq!(of(4.0, &[(16.0, f64::INFINITY)]), 200.0);
        assert_eq!(of(1.0, &[(16.0, 200.0)]), 800.0);
        assert_eq!(of(2.0, &[(1.0, 10.0), (1.0, 400.0)]), 660.0);
        assert_eq!(level(1000.0, [Claim { weight: 1.0, most: 10.0 }].into_iter()), f64::INFINITY);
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
