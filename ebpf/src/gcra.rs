//! Rate limiting for unknown sources with the generic cell rate algorithm (ITU-T I.371, virtual scheduling). It is
//! equivalent to a token bucket with a one-second burst, and its state is one timestamp. Called per packet.
use dwcp_abi::bpf::{mapped, source_slot};

/// Returns the slot of the bucket that limits `source`. All addresses of an IPv6 /64 share one, because a single host
/// can use any of them.
#[inline(always)]
pub fn slot(source: &[u32; 4]) -> u32 {
    let is_ipv4 = source[0] | source[1] == 0 && source[2] == mapped(0)[2];
    source_slot(&if is_ipv4 { mapped(source[3]) } else { [source[0], source[1], 0, 0] })
}

/// Returns whether a packet conforms to a rate of one per `gap_ns`, and charges it if so. `spent_ns` is the time up to
/// which the allowance has been used; 0 means unused.
#[inline(always)]
pub fn take(spent_ns: &mut u64, now_ns: u64, gap_ns: u64) -> bool {
    // Unused allowance expires after one second. A coarse clock is sufficient: its resolution does not change how many
    // packets pass per second.
    let oldest_ns = now_ns.saturating_sub(NS_PER_S);
    let from_ns = if *spent_ns > oldest_ns { *spent_ns } else { oldest_ns };
    let until_ns = from_ns + gap_ns;
    if until_ns > now_ns {
        return false;
    }
    *spent_ns = until_ns;
    true
}

const NS_PER_S: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::bpf::gap_ns;

    const START_NS: u64 = 7 * NS_PER_S;

    /// Counts the packets that pass in `seconds` if one arrives every `every_ns` and the clock advances in steps of
    /// `tick_ns`.
    fn passed(per_s: u64, every_ns: u64, seconds: u64, tick_ns: u64) -> u64 {
        let mut spent_ns = 0;
        let times = (0..seconds * NS_PER_S / every_ns).map(|number| START_NS + number * every_ns);
        times.filter(|time| take(&mut spent_ns, time / tick_ns * tick_ns, gap_ns(per_s))).count() as u64
    }

    #[test]
    fn flood_is_limited_to_rate_plus_burst() {
        for (every_ns, tick_ns) in [(100, 1), (1_000, 4_000_000), (9_999, 10_000_000)] {
            let passed = passed(200, every_ns, 3, tick_ns);
            assert!((795..=801).contains(&passed), "{passed} of 200 + 3 × 200 at {every_ns} ns");
        }
    }

    #[test]
    fn traffic_below_the_rate_passes() {
        assert_eq!(passed(200, 6_000_000, 6, 4_000_000), 1000);
    }

    #[test]
    fn a_rate_of_zero_lets_nothing_pass() {
        assert_eq!(passed(0, 1_000_000, 3, 1), 0);
    }

    #[test]
    fn backward_clock_consumes_no_allowance() {
        let mut spent_ns = START_NS;
        assert!(!take(&mut spent_ns, START_NS - 5, 1000));
        assert_eq!(spent_ns, START_NS);
        assert!(take(&mut spent_ns, START_NS + 1000, 1000));
    }

    #[test]
    fn a_source_is_an_ipv4_address_or_an_ipv6_prefix() {
        let slot = |text: &str| {
            slot(&dwcp_abi::bpf::address_words(text.parse::<std::net::Ipv6Addr>().unwrap().octets()))
        };
        assert_eq!(slot("2001:db8::1"), slot("2001:db8::1:2:3:4"));
        assert_ne!(slot("2001:db8::1"), slot("2001:db8:0:1::1"));
        assert_ne!(slot("::ffff:192.0.2.1"), slot("::ffff:192.0.2.2"));
    }
}
