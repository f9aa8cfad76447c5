//! Tests of verdicts, intervals and the watch over a running order.
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::calendar::{AccessLink, Forecast, Limit, LinkReport, Member, PromisedTransfer};

/// Members whose links carry 800 to 1,250 bytes a second.
fn members(count: usize) -> Vec<Member> {
    let forecast = Some(Forecast { low: 800, median: 1000, high: 1250, is_lower_bound: false });
    let link = AccessLink { forecast, ..AccessLink::default() };
    let report = LinkReport { uplink: link.clone(), downlink: link, forwards: true, ..LinkReport::default() };
    (0..count)
        .map(|n| Member { name: format!("n{n}"), site: format!("n{n}"), report: report.clone() })
        .collect()
}

/// An order from `n0` that needs 1,000 s at the median.
fn order(id: u64, receivers: usize, deadline_s: u64) -> Demand {
    Demand {
        id,
        sources: vec!["n0".into()],
        bytes_left: (1..=receivers).map(|n| (format!("n{n}"), 1_000_000)).collect(),
        weight: 4,
        deadline_ms: Some(deadline_s * 1000),
        is_promised: id > 0,
        is_paused: false,
    }
}

fn verdict(members: &[Member], running: &[Demand], deadline_s: u64) -> Verdict {
    quote(&Calendar::new(0, members), running, &order(0, 1, deadline_s)).verdict.unwrap()
}

#[test]
fn the_verdict_follows_the_low_and_the_median_forecast() {
    let verdicts = [900, 1200, 2000].map(|deadline_s| verdict(&members(2), &[], deadline_s));
    assert_eq!(verdicts, [Verdict::Infeasible, Verdict::AtRisk, Verdict::Promised]);
}

#[test]
fn an_earlier_promise_moves_but_never_breaks() {
    assert_eq!(verdict(&members(2), &[order(1, 1, 4000)], 2000), Verdict::Promised);
    assert_ne!(verdict(&members(2), &[order(1, 1, 2500)], 2000), Verdict::Promised);
    assert_ne!(
        verdict(&members(2), &[Demand { is_paused: true, ..order(1, 1, 2500) }], 2000),
        Verdict::Promised
    );
    assert_eq!(
        verdict(&members(2), &[Demand { is_promised: false, ..order(1, 1, 2500) }], 2000),
        Verdict::Promised
    );
    let changed = quote(&Calendar::new(0, &members(2)), &[order(1, 1, 2500)], &order(1, 1, 2000));
    assert_eq!(changed.verdict, Some(Verdict::Promised));
    let mut members = members(2);
    members[0].report.transfers = vec![PromisedTransfer { bytes_left: 1_000_000, deadline_ms: 2_500_000 }];
    assert_ne!(verdict(&members, &[], 2000), Verdict::Promised);
}

#[test]
fn the_earliest_deadline_is_promised_and_a_clearly_earlier_one_is_not() {
    let (members, running) = (members(2), [order(1, 1, 2500), order(2, 1, 90_000)]);
    let refused = quote(&Calendar::new(0, &members), &running, &order(0, 1, 100));
    let earliest_s = refused.earliest_ms.unwrap() / 1000;
    assert!(refused.is_delayed);
    assert_eq!(verdict(&members, &running, earliest_s), Verdict::Promised);
    assert_ne!(verdict(&members, &running, earliest_s * 95 / 100), Verdict::Promised);
}

#[test]
fn an_unmeasured_link_is_named_unless_a_limit_decides() {
    let mut members = members(2);
    members[1].report.downlink.forecast = None;
    let unknown = quote(&Calendar::new(0, &members), &[], &order(0, 1, 9000));
    assert_eq!((unknown.verdict, unknown.eta), (Some(Verdict::Unknown), None));
    assert_eq!(unknown.bottleneck, Some(Bottleneck::Downlink("n1".into())));
    members[1].report.downlink.limits = vec![Limit { from_s: 0, bytes_per_s: Some(10) }];
    assert_eq!(verdict(&members, &[], 9000), Verdict::Infeasible);
    members[1].report.downlink = AccessLink::default();
    members[1].report.downlink.forecast =
        Some(Forecast { low: 8, median: 10, high: 12, is_lower_bound: true });
    assert_eq!(verdict(&members, &[], 9000), Verdict::Unknown);
}

#[test]
fn a_downlink_that_was_probed_through_the_limit_of_the_source_is_not_named() {
    let limit = |bytes_per_s| vec![Limit { from_s: 0, bytes_per_s }];
    let named = |uplink_limit, downlink_limit, measured| {
        let mut members = members(2);
        members[0].report.uplink.limits = limit(uplink_limit);
        members[1].report.downlink.limits = limit(downlink_limit);
        members[1].report.downlink.forecast =
            Some(Forecast { low: measured, median: measured, high: measured, is_lower_bound: false });
        let calendar = Calendar::new(0, &members);
        let bottleneck = quote(&calendar, &[], &order(0, 1, 9000)).bottleneck;
        assert_eq!(outlooks(&calendar, &[order(1, 1, 9000)])[0].bottleneck, bottleneck);
        bottleneck.unwrap()
    };
    assert_eq!(named(Some(500), None, 470), Bottleneck::Uplink("n0".into()));
    for bottleneck in [named(Some(500), None, 300), named(None, None, 950), named(Some(500), Some(450), 470)]
    {
        assert_eq!(bottleneck, Bottleneck::Downlink("n1".into()));
    }
}

#[test]
fn the_eta_is_about_the_last_receiver() {
    let eta = |receivers| quote(&Calendar::new(0, &members(41)), &[], &order(0, receivers, 1)).eta.unwrap();
    assert!(eta(40).expected_ms > eta(2).expected_ms && eta(40).high_ms > eta(2).high_ms);
    let mut members = members(3);
    members[2].report.downlink.limits = vec![Limit { from_s: 0, bytes_per_s: Some(100) }];
    let outlook = outlooks(&Calendar::new(0, &members), &[order(1, 2, 90_000)]).remove(0);
    assert_eq!(outlook.eta, Some(outlook.receivers["n2"]));
    assert!(outlook.receivers["n1"].expected_ms < outlook.receivers["n2"].expected_ms / 5);
}

#[test]
fn the_first_interval_allows_for_a_link_that_falls_below_a_steady_lower_bound() {
    let mut members = members(2);
    members[0].report.uplink.forecast =
        Some(Forecast { low: 495, median: 500, high: 505, is_lower_bound: true });
    let eta = quote(&Calendar::new(0, &members), &[], &order(0, 1, 9000)).eta.unwrap();
    assert!((3_000_000..3_100_000).contains(&eta.high_ms), "{eta:?}");
}

/// The first second at which a promise for 2,000 s is at risk, if its receiver makes progress at `rate`.
fn first_risk(rate: u64, silent: &str) -> Option<(u64, Risk)> {
    let mut watch = Watch::default();
    (0..900).find_map(|now_s| {
        let mut demand = order(1, 1, 2000);
        demand.bytes_left.insert("n1".into(), 1_000_000 - rate * now_s);
        let outlook = outlooks(&Calendar::new(now_s * 1000, &members(2)), &[demand.clone()]).remove(0);
        Some((now_s, watch.update(now_s * 1000, &demand, outlook, |name| name == silent).risk?))
    })
}

#[test]
fn a_promise_is_at_risk_as_soon_as_the_progress_shows_it() {
    assert_eq!(first_risk(850, ""), None);
    assert!(matches!(first_risk(300, ""), Some((..=40, Risk::Slow))));
    assert!(matches!(first_risk(0, ""), Some((..=40, Risk::Stalled))));
    assert_eq!(first_risk(1000, "n1"), Some((2, Risk::Silent("n1".into()))));
}

#[test]
fn the_eta_of_an_order_narrows_on_a_steady_link_and_follows_a_step() {
    let mut watch = Watch::default();
    let mut demand = order(1, 1, 9000);
    let mut left = 100_000;
    for now_s in 0..=30 {
        let rate = if now_s <= 20 { 1000 } else { 500 };
        left -= rate;
        demand.bytes_left.insert("n1".into(), left);
        let outlook = outlooks(&Calendar::new(now_s * 1000, &members(2)), &[demand.clone()]).remove(0);
        let eta = watch.update(now_s * 1000, &demand, outlook, |_| false).eta.unwrap();
        let left_ms = 1000 * left / rate;
        let is_close = eta.expected_ms.abs_diff(1000 * now_s + left_ms) < left_ms / 50;
        let is_narrow = eta.high_ms - eta.low_ms < left_ms / 12;
        assert!(![20, 30].contains(&now_s) || is_close && is_narrow, "{now_s} s: {eta:?}");
    }
}

#[test]
fn extreme_reports_and_orders_give_ordered_intervals() {
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut number = || [0, 1, 1000, 1 << 40, u64::MAX][random.random_range(0..5)];
        let mut members = members(4);
        for member in &mut members {
            for link in [&mut member.report.uplink, &mut member.report.downlink] {
                link.forecast =
                    Some(Forecast { low: number(), median: number(), high: number(), is_lower_bound: false });
                link.limits =
                    (0..3).map(|_| Limit { from_s: number(), bytes_per_s: Some(number()) }).collect();
            }
            member.report.forwards = number() > 1;
            member.report.transfers = vec![PromisedTransfer { bytes_left: number(), deadline_ms: number() }];
        }
        let mut demands: Vec<Demand> = (0..4).map(|id| order(id, 5, 0)).collect();
        for demand in &mut demands {
            demand.bytes_left.values_mut().for_each(|bytes| *bytes = number());
            (demand.deadline_ms, demand.sources) = (Some(number()), vec![format!("n{}", number() % 5)]);
        }
        let calendar = Calendar::new(500, &members);
        let etas = outlooks(&calendar, &demands).into_iter().map(|outlook| outlook.eta);
        for eta in etas.chain([quote(&calendar, &demands[1..], &demands[0]).eta]).flatten() {
            assert!(
                500 <= eta.low_ms && eta.low_ms <= eta.expected_ms && eta.expected_ms <= eta.high_ms,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn only_the_unknown_links_of_an_order_are_probed_and_once_for_each_site() {
    let mut members = members(5);
    members[1..].iter_mut().for_each(|member| member.report.downlink = AccessLink::default());
    members[0].report.uplink.needs_probe = true;
    members[2].site = "n1".into();
    let describe = |probe: &LinkProbe| format!("{}: {}", probe.member, probe.partners.join(" "));
    let probes = |direction| -> Vec<String> {
        probe_rounds(&members, &order(0, 3, 1), direction).iter().flatten().map(describe).collect()
    };
    assert_eq!(probes(Direction::Uplink), ["n0: n1 n2 n3 n4"]);
    assert_eq!(probes(Direction::Downlink), ["n1: n0 n3 n4", "n3: n0 n1 n2 n4"]);
}
