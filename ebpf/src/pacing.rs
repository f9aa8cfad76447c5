//! Computes a connection's pacing rate: the policy's limit, but never more than the application had set. The sockops
//! program calls it when a connection starts or the policy changes.
use dwcp_abi::bpf::SavedPacingRate;

/// Returns the new pacing state of a socket. `found` is its current rate (0 if the kernel does not report it), `held`
/// is the saved state, and `policy` is the limit in bytes per second (0 for none).
#[inline(always)]
#[must_use]
pub const fn hold(found: u32, held: SavedPacingRate, policy: u64) -> SavedPacingRate {
    let is_unchanged = held.set != 0 && (found == 0 || found == held.set);
    let own = match found {
        _ if is_unchanged => held.own,
        0 => UNPACED,
        // The application has changed the rate since it was last set here.
        found => found,
    };
    SavedPacingRate { own, set: rate(own, policy) }
}

/// The value for SO_MAX_PACING_RATE. An eBPF program can write only four bytes of it.
#[inline(always)]
const fn rate(own: u32, policy: u64) -> u32 {
    if policy == 0 || policy >= own as u64 { own } else { policy as u32 }
}

/// No limit (`~0U` in `sk_setsockopt`, net/core/sock.c). Limits above 34 Gbit/s are not enforced either.
pub const UNPACED: u32 = u32::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_limit_applies() {
        assert_eq!(rate(UNPACED, 1_000_000), 1_000_000);
        assert_eq!(rate(500_000, 1_000_000), 500_000);
        assert_eq!(rate(UNPACED, u64::MAX), UNPACED);
    }

    #[test]
    fn removing_policy_restores_application_rate() {
        for (own, found) in [(UNPACED, UNPACED), (UNPACED, 0), (5_000_000, 5_000_000)] {
            let held = hold(found, SavedPacingRate::default(), 1_000_000);
            assert_eq!(held, SavedPacingRate { own, set: 1_000_000 });
            let lower = hold(if found == 0 { 0 } else { held.set }, held, 500_000);
            assert_eq!(lower, SavedPacingRate { own, set: 500_000 });
            assert_eq!(hold(lower.set, lower, 0), SavedPacingRate { own, set: own });
        }
    }

    #[test]
    fn application_rate_change_is_honoured() {
        let held = SavedPacingRate { own: UNPACED, set: 1_000_000 };
        assert_eq!(hold(700_000, held, 1_000_000), SavedPacingRate { own: 700_000, set: 700_000 });
        assert_eq!(hold(3_000_000, held, 0), SavedPacingRate { own: 3_000_000, set: 3_000_000 });
    }
}
