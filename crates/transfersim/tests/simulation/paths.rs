//! One job over two links, compared in virtual time with the same job on the first link alone.
use dwcp_transfersim::{Summary, TwoLinks, run_with_two_links};

const MS: u64 = 1_000_000;
const ALONE: TwoLinks = TwoLinks { slowdown: 1, has_standby: true, cut_at_ns: None };

/// Checks the run with `links` against the one in which the second link is on standby.
fn compare(links: TwoLinks, holds: impl Fn(&Summary, &Summary) -> bool) {
    for seed in 0..8 {
        let alone = run_with_two_links(seed, ALONE);
        assert_eq!(alone.link_bytes[1], 0, "seed {seed}: the standby link was used");
        let both = run_with_two_links(seed, links);
        assert!(both.done == 1 && holds(&both, &alone), "seed {seed}: {both:?} against {alone:?}");
    }
}

#[test]
fn two_links_share_a_job() {
    compare(TwoLinks { has_standby: false, ..ALONE }, |both, alone| {
        both.link_bytes.iter().all(|&bytes| bytes > 10_000_000) && both.jobs_ended < alone.jobs_ended
    });
}

/// One chunk takes ten seconds on the second link.
#[test]
fn a_slow_link_does_not_hold_up_the_end() {
    compare(TwoLinks { slowdown: 100, has_standby: false, ..ALONE }, |both, alone| {
        both.jobs_ended < alone.jobs_ended + 1000 * MS
    });
}

#[test]
fn the_other_link_takes_over_from_one_that_drops_everything() {
    for has_standby in [false, true] {
        let links = TwoLinks { has_standby, cut_at_ns: Some(1200 * MS), ..ALONE };
        compare(links, |both, alone| {
            both.link_bytes[1] > 0 && both.jobs_ended < alone.jobs_ended + 3000 * MS
        });
    }
}
