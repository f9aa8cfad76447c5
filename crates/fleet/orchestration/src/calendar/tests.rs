//! Tests of the calendar's schedule and of the meter.
use super::*;

const MB: f64 = 1e6;

fn link(rate: u64) -> AccessLink {
    let forecast = Forecast { low: rate, median: rate, high: rate, is_lower_bound: false };
    AccessLink { forecast: Some(forecast), ..AccessLink::default() }
}

/// Members named `a`, `b` and so on, each with its uplink and downlink.
fn members(rates: &[[u64; 2]]) -> Vec<Member> {
    let member = |rates: &[u64; 2], name: char| Member {
        name: name.into(),
        site: name.into(),
        report: LinkReport {
            uplink: link(rates[0]),
            downlink: link(rates[1]),
            forwards: true,
            ..LinkReport::default()
        },
    };
    rates.iter().zip('a'..).map(|(rates, name)| member(rates, name)).collect()
}

fn demand(receivers: &str, bytes: u64) -> Demand {
    Demand {
        id: 1,
        sources: vec!["a".into()],
        bytes_left: receivers.chars().map(|name| (name.into(), bytes)).collect(),
        weight: 4,
        deadline_ms: None,
        is_promised: false,
        is_paused: false,
    }
}

fn ends(members: &[Member], demands: &[Demand]) -> Vec<(f64, String)> {
    let calendar = Calendar::new(0, members);
    let jobs: Vec<Job> = demands.iter().map(|demand| calendar.job(demand)).collect();
    let ends = calendar.fill(&jobs.iter().collect::<Vec<_>>(), Level::Median);
    ends.into_iter()
        .map(|end| (end.seconds.round(), calendar.bottleneck(end.constraint).to_string()))
        .collect()
}

#[test]
fn one_order_takes_the_longest_term_of_the_bound() {
    let end = |rates: &[[u64; 2]]| ends(&members(rates), &[demand("bc", 6000)]).remove(0);
    assert_eq!(end(&[[10, 99], [50, 99], [50, 99]]), (600.0, "uplink of a".into()));
    assert_eq!(end(&[[50, 99], [50, 99], [50, 20]]), (300.0, "downlink of c".into()));
    assert_eq!(end(&[[50, 99], [5, 99], [5, 99]]), (200.0, "sum of the participants' uplinks".into()));
}

#[test]
fn a_site_takes_each_byte_once_if_one_of_its_members_forwards() {
    let mut members = members(&[[100, 100], [10, 10], [10, 10]]);
    members[2].site = "b".into();
    members[2].report.forwards = false;
    assert_eq!(ends(&members, &[demand("bc", 1000)])[0].0, 100.0);
    members[1].report.forwards = false;
    assert_eq!(ends(&members, &[demand("bc", 1000)])[0].0, 200.0);
}

#[test]
fn a_schedule_of_limits_applies_slot_by_slot() {
    let mut members = members(&[[100, 100], [100, 100]]);
    members[0].report.uplink.limits =
        vec![Limit { from_s: 50, bytes_per_s: None }, Limit { from_s: 0, bytes_per_s: Some(10) }];
    assert_eq!(ends(&members, &[demand("b", 1500)])[0].0, 60.0);
}

#[test]
fn promises_go_first_and_the_rest_is_shared_by_weight() {
    let members = members(&[[100, 100], [100, 100]]);
    let promised =
        |deadline_ms| Demand { deadline_ms: Some(deadline_ms), is_promised: true, ..demand("b", 9500) };
    let seconds =
        |demands: &[Demand]| ends(&members, demands).into_iter().map(|end| end.0).collect::<Vec<_>>();
    assert_eq!(seconds(&[promised(900_000), promised(800_000)]), [190.0, 95.0]);
    assert_eq!(seconds(&[demand("b", 500), promised(800_000)]), [100.0, 100.0]);
    assert_eq!(seconds(&[demand("b", 8000), Demand { weight: 1, ..demand("b", 8000) }]), [100.0, 160.0]);
    let reserved =
        Calendar::new(0, &members).reserved_uplink_bytes_per_s("a", &[promised(100_000), promised(950_000)]);
    assert_eq!(reserved, 95.0);
}

#[test]
fn merged_limits_and_transfers_never_allow_more_and_fit_into_a_fact() {
    let hours =
        (0..168).map(|hour| Limit { from_s: 1 << 31 | (hour * 3600), bytes_per_s: Some((1 << 37) - hour) });
    let limits = Limit::merge(hours);
    assert_eq!((limits.len(), limits[LIMITS_MAX - 1].bytes_per_s), (LIMITS_MAX, Some((1 << 37) - 167)));
    let transfers = (0..20).map(|at| PromisedTransfer { bytes_left: 1 << 44, deadline_ms: (1 << 41) + at });
    let transfers = PromisedTransfer::merge(transfers.collect(), TRANSFERS_MAX);
    assert_eq!(transfers.iter().map(|transfer| transfer.bytes_left).sum::<u64>(), 20 << 44);
    let link = AccessLink { limits, planning_bytes_per_s: Some(1 << 37), ..link(1 << 37) };
    let report = LinkReport {
        uplink: link.clone(),
        downlink: link,
        forwards: false,
        incoming: PromisedTransfer::merge(transfers.clone(), INCOMING_MAX),
        transfers,
    };
    assert!(serde_json::to_vec(&report).unwrap().len() <= 2048);
}

#[test]
fn a_few_seconds_of_traffic_give_a_close_lower_bound_that_expires() {
    let mut meter = Meter::default();
    for (now_s, rate) in [0.0, 0.3, 1.01, 0.99, 1.0, 1.0, 0.2, 0.2, 0.2].into_iter().enumerate() {
        meter.handle_traffic(now_s as f64, rate * MB);
    }
    let bound = meter.report(9.0, None, Vec::new(), 0).forecast.unwrap();
    assert!(bound.is_lower_bound && (900_000..1_000_000).contains(&bound.low), "{bound:?}");
    assert_eq!(meter.report(700.0, None, Vec::new(), 0).forecast, None);
}

#[test]
fn traffic_raises_an_estimate_and_only_a_probe_lowers_it() {
    let mut meter = Meter::default();
    let run = |meter: &mut Meter, from_s: u32, rate: f64| {
        (from_s..from_s + 400).for_each(|now_s| meter.handle_traffic(now_s.into(), rate));
        meter.report(f64::from(from_s + 400), None, Vec::new(), 0)
    };
    let bound = run(&mut meter, 0, MB);
    assert!(
        bound.needs_probe && bound.forecast.unwrap().is_lower_bound && bound.planning_bytes_per_s.is_none()
    );
    meter.handle_probe(400.0, 10.0 * MB);
    let idle = run(&mut meter, 400, MB);
    assert_eq!((idle.forecast.unwrap().median, idle.needs_probe), (10_000_000, false));
    assert!(run(&mut meter, 800, MB).needs_probe);
    let busy = run(&mut meter, 1200, 12.0 * MB);
    assert!(busy.forecast.unwrap().median > 11_500_000 && !busy.needs_probe);
    assert_eq!(busy.planning_bytes_per_s, Some(10_000_000));
    meter.handle_probe(1600.0, MB);
    assert!(run(&mut meter, 1600, 0.0).planning_bytes_per_s.unwrap() < 4_000_000);
}

#[test]
fn the_utilisation_leaves_out_the_time_before_the_meter_started() {
    let busy_percent = |seconds: u32| {
        let mut meter = Meter::default();
        meter.handle_probe(0.0, 10.0 * MB);
        (0..=seconds).for_each(|now_s| meter.handle_traffic(now_s.into(), 4.05 * MB));
        meter.report(seconds.into(), None, Vec::new(), 0).busy_percent
    };
    assert_eq!([60, 900, 20_000].map(busy_percent), [4, 40, 40]);
}
