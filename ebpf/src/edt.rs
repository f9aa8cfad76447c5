//! Earliest departure time (EDT) scheduling for an aggregate (the traffic of one class to one remote address), as in
//! Carousel (Saeed et al., SIGCOMM 2017) and Cilium's bandwidth manager (bpf/lib/edt.h). Called per packet by the
//! egress program.
use core::ops::Range;

/// The scheduling decision for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// Send without extra delay, and advance the aggregate's clock to `next_ns`.
    Now {
        /// When the next packet may leave.
        next_ns: u64,
    },
    /// The aggregate is at its rate limit, so delay the packet.
    Wait {
        /// The departure time in nanoseconds.
        at_ns: u64,
        /// When the next packet may leave.
        next_ns: u64,
    },
    /// The departure time would be beyond the horizon.
    Drop,
}

/// Schedules a packet of `length` bytes with the requested departure time `wanted_ns`, in an aggregate whose clock is
/// at `clock_ns`. `now_ns` may be up to one tick old. That does not affect TCP, which stamps its packets with the exact
/// time. Other senders may send one tick's worth of packets early.
#[inline(always)]
#[must_use]
pub fn departure(now_ns: u64, wanted_ns: u64, clock_ns: u64, length: u32, bytes_per_s: u64) -> Departure {
    // TCP stamps the packets that it paces. Keep that stamp if it is later.
    let wanted_ns = if wanted_ns > now_ns { wanted_ns } else { now_ns };
    let at_ns = if clock_ns > wanted_ns { clock_ns } else { wanted_ns };
    // This also catches stamps from a different clock, so no sender can move the aggregate's clock beyond the horizon.
    if at_ns - now_ns > HORIZON_NS {
        return Departure::Drop;
    }
    // The largest packet, 512 KiB (BIG TCP), times 10⁹ stays below 2⁶⁴; a rate of zero never gets here.
    let next_ns = at_ns + u64::from(length) * NS_PER_S / if bytes_per_s == 0 { 1 } else { bytes_per_s };
    if at_ns == wanted_ns { Departure::Now { next_ns } } else { Departure::Wait { at_ns, next_ns } }
}

/// Reserves the time in which a path or an uplink sends `payload` bytes. Unlike [`departure`], it ignores the packet's
/// own stamp, because one slow lane would otherwise hold up the others. The rate must not be zero.
#[inline(always)]
#[must_use]
pub fn reserve(now_ns: u64, clock_ns: u64, payload: u32, bytes_per_s: u64) -> Range<u64> {
    let start = clock_ns.max(now_ns).min(now_ns + LANE_DELAY_MAX_NS);
    start..start + u64::from(payload) * NS_PER_S / bytes_per_s.max(1)
}

/// The TCP payload of a frame with the usual headers: Ethernet, IPv4, and TCP with time stamps. Sockets count the same.
#[inline(always)]
#[must_use]
pub const fn payload_bytes(frame_bytes: u32) -> u32 {
    frame_bytes.saturating_sub(14 + 20 + 32)
}

/// Replaces `TC_PRIO_CONTROL`. Before Linux 6.7, `fq` sends that priority at once, whatever the departure time
/// (`fq_classify` in net/sched/sch_fq.c). The next lower one is in the same band of later kernels
/// (`sch_default_prio2band`).
#[inline(always)]
#[must_use]
pub const fn paced_priority(priority: u32) -> u32 {
    const TC_PRIO_MAX: u32 = 15;
    const TC_PRIO_CONTROL: u32 = 7;
    if priority & TC_PRIO_MAX == TC_PRIO_CONTROL { priority - 1 } else { priority }
}

/// Packets of lanes with no more payload than this wait only for the earlier data of their own lane.
pub const SMALL_PAYLOAD_BYTES: u32 = 256;
/// A lane's packet is never dropped, and waits at most this long, so that other traffic cannot make the lane time out.
const LANE_DELAY_MAX_NS: u64 = NS_PER_S / 2;
/// Packets that would wait longer are dropped, because their sender ignores backpressure. The value is Cilium's.
pub const HORIZON_NS: u64 = 2 * NS_PER_S;
const NS_PER_S: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// A burst of ten packets at a rate of 1 MB/s.
    #[test]
    fn a_burst_is_spread_at_the_rate() {
        let (now, mut clock, mut times) = (5_000, 0, Vec::new());
        for _ in 0..10 {
            match departure(now, 0, clock, 1000, 1_000_000) {
                Departure::Now { next_ns } => {
                    times.push(now);
                    clock = next_ns;
                }
                Departure::Wait { at_ns, next_ns } => {
                    times.push(at_ns);
                    clock = next_ns;
                }
                Departure::Drop => panic!("within the horizon"),
            }
        }
        let gaps: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(gaps, [1_000_000; 9]);
    }

    #[test]
    fn idle_aggregate_accumulates_no_credit() {
        let idle = departure(9_000_000_000, 0, 1_000, 1500, 1_500_000);
        assert_eq!(idle, Departure::Now { next_ns: 9_001_000_000 });
    }

    #[test]
    fn a_reservation_follows_the_last_one_but_waits_for_a_limited_time() {
        assert_eq!(reserve(5_000, 0, 100, NS_PER_S), 5_000..5_100);
        assert_eq!(reserve(5_000, 5_100, 100, NS_PER_S), 5_100..5_200);
        assert_eq!(reserve(5_000, 60 * NS_PER_S, 100, NS_PER_S).start, 5_000 + LANE_DELAY_MAX_NS);
    }

    const WAIT_AT_6_000: Departure = Departure::Wait { at_ns: 6_000, next_ns: 6_001 };

    #[test]
    fn later_sender_timestamp_is_kept() {
        assert_eq!(departure(1_000, 5_000, 4_000, 1, 1_000_000_000), Departure::Now { next_ns: 5_001 });
        assert_eq!(departure(1_000, 5_000, 6_000, 1, 1_000_000_000), WAIT_AT_6_000);
    }

    #[test]
    fn packets_beyond_the_horizon_are_dropped() {
        let last = departure(7, 0, 7 + HORIZON_NS, 1, 1_000_000_000);
        assert_eq!(last, Departure::Wait { at_ns: 7 + HORIZON_NS, next_ns: 8 + HORIZON_NS });
        assert_eq!(departure(7, 0, 8 + HORIZON_NS, 1, 1_000_000_000), Departure::Drop);
    }

    #[test]
    fn a_stamp_of_another_clock_does_not_stop_the_aggregate() {
        let since_1970 = 1_767_225_600 * NS_PER_S;
        assert_eq!(departure(7, since_1970, 9, 1, 1_000_000_000), Departure::Drop);
    }

    #[test]
    fn the_largest_packet_at_the_lowest_rate_does_not_overflow() {
        assert!(matches!(departure(0, 0, 1, 512 << 10, 1), Departure::Wait { next_ns, .. } if next_ns > 1));
    }
}
