//! Seeded runs that hold the members' planning, quotes and promises to their floors.
use dwcp_fleetsim::{Conditions, Site, Star, Tally, Variation, mean_time_over_bound, predict};

/// 256 MiB to 8 sites with 50 Mbit/s up and 100 down.
fn small_star() -> Star {
    Star { sites: vec![Site::new(6.25e6, 12.5e6); 9], rtt_s: 0.04, bytes: 256 << 20 }
}

#[test]
fn the_source_sends_one_copy_and_all_end_near_the_bound() {
    let outcome = predict(&small_star());
    assert!((1.0..1.15).contains(&(outcome.seconds / outcome.bound_seconds)), "{outcome:?}");
    assert!((1.0..1.15).contains(&(outcome.source_bytes / f64::from(256 << 20))), "{outcome:?}");
}

#[test]
fn mixed_links_end_near_the_bound() {
    let ratio = mean_time_over_bound(12, 200..201);
    assert!((1.0..1.25).contains(&ratio), "{ratio}");
}

#[test]
fn a_slow_killed_or_non_forwarding_receiver_does_not_delay_the_others() {
    let usual_s = predict(&small_star()).seconds;
    let others_s = |last: Site, conditions: Conditions| {
        let mut star = small_star();
        star.sites[8] = last;
        star.run(&conditions).site_seconds[..8].iter().copied().fold(0.0, f64::max)
    };
    let (usual, slow) = (small_star().sites[8], Site::new(6.25e5, 12.5e5));
    let ratios = [
        others_s(slow, Conditions::default()),
        others_s(slow, Conditions { has_deadline: true, ..Conditions::default() }),
        others_s(usual, Conditions { killed: Some((8, usual_s / 2.0)), ..Conditions::default() }),
        others_s(Site { forwards: false, ..usual }, Conditions::default()),
    ]
    .map(|seconds| seconds / usual_s);
    assert!(ratios.iter().all(|ratio| *ratio < 1.2), "{ratios:?}");
}

#[test]
fn promises_are_kept_on_varying_links_with_outages() {
    let mut tally = Tally::default();
    // The orders of one campaign delay each other, so its coverage alone varies widely.
    (200..205).for_each(|seed| tally.run(&Variation::Generated, 16, seed));
    assert!(tally.kept_ratio() >= 0.95 && tally.admitted_ratio() >= 0.55, "{tally:?}");
    assert!(tally.coverage() >= 0.88 && tally.oversold == 0, "{tally:?}");
    assert_eq!(tally.warned, tally.promised - tally.kept, "{tally:?}");
}
