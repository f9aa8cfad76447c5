//! One job over two links, compared in virtual time with the same job on the first link alone. A run draws its deltas
//! and in-flight limits at random, which moves its end by up to a second, so the tests compare means.
use std::sync::LazyLock;

use dwcp_transfersim::{TwoLinks, run_with_two_links};

const SEEDS: u64 = 4;
const BOTH: TwoLinks = TwoLinks { slowdown: 1, has_standby: false, cut_at_ns: None };
static ALONE_MS: LazyLock<u64> =
    LazyLock::new(|| mean_end_ms(TwoLinks { has_standby: true, ..BOTH }, |bytes| bytes[1] == 0));

/// `is_expected` checks the bytes that each link has carried.
fn mean_end_ms(links: TwoLinks, is_expected: impl Fn([u64; 2]) -> bool) -> u64 {
    let end = |seed| {
        let summary = run_with_two_links(seed, links);
        assert!(summary.done == 1 && is_expected(summary.link_bytes), "seed {seed}: {summary:?}");
        summary.jobs_ended
    };
    (0..SEEDS).map(end).sum::<u64>() / SEEDS / 1_000_000
}

#[test]
fn two_links_share_a_job() {
    let end_ms = mean_end_ms(BOTH, |bytes| bytes.iter().all(|&bytes| bytes > 10_000_000));
    assert!(end_ms < *ALONE_MS, "{end_ms} against {}", *ALONE_MS);
}

/// One chunk takes ten seconds on the second link.
#[test]
fn a_slow_link_does_not_hold_up_the_end() {
    let end_ms = mean_end_ms(TwoLinks { slowdown: 100, ..BOTH }, |bytes| bytes[1] > 0);
    assert!(end_ms < *ALONE_MS + 700, "{end_ms} against {}", *ALONE_MS);
}

#[test]
fn the_other_link_takes_over_from_one_that_drops_everything() {
    for has_standby in [false, true] {
        let links = TwoLinks { has_standby, cut_at_ns: Some(1_200_000_000), ..BOTH };
        let end_ms = mean_end_ms(links, |bytes| bytes[1] > 0);
        assert!(end_ms < *ALONE_MS + 3000, "{end_ms} against {}", *ALONE_MS);
    }
}
