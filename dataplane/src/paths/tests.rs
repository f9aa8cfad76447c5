//! What workers hear for what they measured.
use dwcp_abi::link::PathLimit;
use dwcp_engine::BURST_BYTES_PER_S;

use super::*;

const QUIET: Measured = Measured {
    delivered_bytes: 0,
    sent_bytes: 0,
    resent_bytes: 0,
    rtt_ns: 0,
    rtt_min_ns: 100_000,
    busy: 0,
    spare_thousandths: 0,
    sharing: 0,
    standing: 32,
    busy_us: 0,
    receiver_us: 0,
    buffer_us: 0,
    rationed: false,
};

fn busy(lanes: u16) -> Measured {
    Measured { busy: lanes, sharing: lanes, rtt_ns: 100_000, delivered_bytes: 1 << 20, ..QUIET }
}

#[test]
fn workers_share_what_the_path_carries() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let mut rtt_ns = 50_000_000;
    let (mut advice, mut found) = ([None, None], 0);
    for round in 1..200u32 {
        for worker in 0..2 {
            let measured = Measured { delivered_bytes: 2_500_000, rtt_ns, rtt_min_ns: 50_000_000, ..busy(2) };
            let now = start + Duration::from_millis(50) * round;
            let told = paths.report(PeerId(1), worker, &measured, &Terms::default(), now);
            found = told.decided.map_or(found, |decided| decided.event(b"b", "bbr").rate_bytes_per_s);
            advice[usize::from(worker)] = Some(told);
        }
        rtt_ns = if round == 20 { 80_000_000 } else { 52_000_000 };
    }
    let advice = advice[0].take().expect("reported");
    let all = advice.rates(false).of(true).expect("paced") * 4;
    assert!((80_000_000..126_000_000).contains(&all), "{all} of 100 MB/s");
    assert_eq!(advice.lanes, Some(16));
    assert!((60_000_000..170_000_000).contains(&found), "control knows it, too: {found}");
}

#[test]
fn a_path_that_was_only_met_takes_a_piece_for_each_lane() {
    let measured = Measured { rtt_min_ns: 50_000_000, ..QUIET };
    let advice = Paths::default().report(PeerId(1), 0, &measured, &Terms::default(), Instant::now());
    assert_eq!((advice.lanes, advice.window_bytes), (Some(16), 16 * u64::from(PIECE_BYTES)));
}

#[test]
fn a_ceiling_is_divided_among_lanes_that_send() {
    let (mut paths, now) = (Paths::default(), Instant::now());
    let terms = Terms { total: Some(8_000_000), ..Terms::default() };
    let idle = paths.report(PeerId(1), 0, &QUIET, &terms, now);
    assert_eq!(idle.rates(false).of(false), Some(held(BURST_BYTES_PER_S)), "six that begin keep to it");
    let far = Measured { rtt_min_ns: 50_000_000, ..QUIET };
    let idle = Paths::default().report(PeerId(1), 0, &far, &terms, now);
    assert_eq!(idle.rates(false).of(false), Some(held(250_000)), "32 that begin at once keep to it");
    let first = paths.report(PeerId(2), 0, &busy(4), &terms, now);
    assert_eq!(first.rates(false).of(true), Some(held(2_000_000)), "lanes of others that rest take nothing");
    paths.report(PeerId(1), 1, &busy(4), &terms, now);
    let both = paths.report(PeerId(2), 0, &busy(4), &terms, now);
    assert_eq!(both.rates(false).of(true), Some(held(1_000_000)));
    let slow = Terms { peer: Some(2_000_000), ..terms };
    assert_eq!(paths.report(PeerId(1), 1, &busy(4), &slow, now).rates(false).of(true), Some(held(500_000)));
    let rest = paths.report(PeerId(2), 0, &busy(4), &terms, now);
    assert_eq!(rest.rates(false).of(true), Some(held(1_500_000)), "what the slow one may not use");
    let later = paths.report(PeerId(2), 0, &busy(4), &terms, now + STALE);
    assert_eq!(later.rates(false).of(true), Some(held(2_000_000)), "lanes that are gone take nothing");
}

#[test]
fn tunnels_go_first_and_leave_the_rest_to_bulk() {
    let (mut paths, now) = (Paths::default(), Instant::now());
    let terms = Terms { total: Some(10_000_000), ..Terms::default() };
    assert_eq!(paths.report_tunnels(PeerId(1), (6_000_000, 2), &terms, now), Some(4_500_000));
    assert_eq!(
        paths.report(PeerId(2), 0, &busy(2), &terms, now).rates(false).of(true),
        Some(held(2_000_000))
    );
    paths.report_tunnels(PeerId(1), (20_000_000, 2), &terms, now);
    assert_eq!(paths.report(PeerId(2), 0, &busy(2), &terms, now).rates(false).of(true), Some(held(500_000)));
    assert_eq!(paths.report_tunnels(PeerId(1), (1, 2), &Terms::default(), now), None);
}

#[test]
fn control_hears_of_a_ceiling_that_holds() {
    // Two MiB arrive in the first second.
    for (total, limit) in [(2_200_000, PathLimit::Configured), (4_000_000, PathLimit::Short)] {
        let (mut paths, start) = (Paths::default(), Instant::now());
        let terms = Terms { total: Some(total), ..Terms::default() };
        let mut known = |seconds| {
            paths.report(PeerId(1), 0, &busy(4), &terms, start + Duration::from_secs(seconds)).known
        };
        assert_eq!(known(0), None, "not yet a second");
        let known = known(1).expect("a second of traffic");
        let figures = known.figures(b"b", b"cubic");
        assert_eq!((figures.limit, figures.configured_bytes_per_s), (limit, total), "{figures:?}");
        assert_eq!(figures.congestion, b"cubic");
    }
}

#[test]
fn a_decision_tells_of_the_congestion_control_that_the_kernel_has() {
    let (mode, reason) = (PathMode::Internet, PathControl::default().reason());
    for (congestion, expected) in [(Congestion::Bbr, [1, 0, 0, 0]), (Congestion::Cubic, [0, 2, 0, 0])] {
        let decided = Decided { mode, active: 2, target: None, reason, congestion, rtt_min_us: 7, rate: 0 };
        let told = |name| decided.event(b"paris", name).congestion;
        assert_eq!(["bbr", "cubic", "reno", ""].map(told), expected, "{congestion:?}");
    }
}

#[test]
fn a_rate_is_news_when_it_is_another_and_once_a_minute() {
    let start = Instant::now();
    let mut told = RateTold::new(start);
    let rates = [(1, 100), (70, 120), (71, 130), (72, 60), (130, 60), (131, 60), (200, 0)];
    let news = rates.map(|(seconds, rate)| told.follow(rate, start + Duration::from_secs(seconds)));
    assert_eq!(news, [true, false, true, false, false, true, true]);
}

/// A program that reads such a line keeps the last of two fields that have the same name.
#[test]
fn no_field_of_the_log_hides_another() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let format = tracing_subscriber::fmt().json().flatten_event(true);
    let subscriber = format.with_writer(log.reopen().unwrap()).finish();
    tracing::subscriber::with_default(subscriber, || {
        let measured = Measured { rtt_min_ns: 50_000_000, rtt_ns: 50_000_000, ..busy(4) };
        let (mut paths, start) = (Paths::default(), Instant::now());
        for now in [start, start + Duration::from_secs(1)] {
            paths.report(PeerId(1), 0, &measured, &Terms::default(), now);
        }
    });
    let said = std::fs::read_to_string(log.path()).unwrap();
    let scaling = said.lines().find(|line| line.contains("Stream scaling triggered")).expect(&said);
    assert_eq!(scaling.matches("\"target\":").count(), 1, "{scaling}");
    assert!(scaling.contains("\"target_streams\":16"), "{scaling}");
}

#[test]
fn a_ceiling_is_named_from_the_first_measurement_on() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let terms = Terms { total: Some(2_000_000), ..Terms::default() };
    let mut known = |ms, measured: &Measured| {
        paths.report(PeerId(1), 0, measured, &terms, start + Duration::from_millis(ms)).known
    };
    // The path is met long before there is something to send, which then begins in the middle of a measurement.
    for half in 0..20 {
        assert_eq!(known(half * 500, &QUIET), None);
    }
    let quarter = Measured { delivered_bytes: 500_000, ..busy(4) };
    for (ms, measured) in [(10_000, &QUIET), (10_250, &QUIET), (10_500, &quarter), (10_750, &quarter)] {
        assert_eq!(known(ms, measured), None, "not yet a second");
    }
    // The lanes are done when control hears of them.
    let heard = known(11_000, &Measured { delivered_bytes: 500_000, ..QUIET }).expect("a second of traffic");
    let figures = heard.figures(b"b", b"cubic");
    assert_eq!((figures.limit, figures.configured_bytes_per_s), (PathLimit::Configured, 2_000_000));
}

#[test]
fn the_rest_after_a_transfer_is_no_measurement() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let (fast, slow) = (Measured { delivered_bytes: 44 << 20, ..busy(4) }, busy(4));
    // Lanes say a last word, and rest.
    let upkeep = Measured { delivered_bytes: 14 << 10, ..QUIET };
    let half_seconds = [fast, fast, fast, upkeep, QUIET, upkeep, QUIET, slow, slow];
    let heard: Vec<u64> = (0..)
        .zip(half_seconds)
        .filter_map(|(at, measured)| {
            let now = start + Duration::from_millis(500) * at;
            paths.report(PeerId(1), 0, &measured, &Terms::default(), now).known
        })
        .map(|known| known.figures(b"b", b"cubic").delivered_bytes_per_s)
        .collect();
    assert_eq!(heard, [132 << 20, 2 << 20]);
}

#[test]
fn control_hears_that_nothing_arrives_any_more() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let mut limit = |half_seconds: u64, measured: &Measured| {
        let now = start + Duration::from_millis(500 * half_seconds);
        let known = paths.report(PeerId(1), 0, measured, &Terms::default(), now).known;
        known.map(|known| known.figures(b"b", b"cubic").limit)
    };
    let flows = Measured { busy_us: 500_000, ..busy(4) };
    let stuck = Measured { delivered_bytes: 0, ..flows };
    let heard: Vec<PathLimit> = (0..12)
        .filter_map(|half_second| limit(half_second, if half_second < 4 { &flows } else { &stuck }))
        .collect();
    assert!(heard.starts_with(&[PathLimit::Short]) && heard.ends_with(&[PathLimit::Silent]), "{heard:?}");
    let rests = Measured { busy: 0, busy_us: 0, ..stuck };
    assert!((20..40).all(|half_second| limit(half_second, &rests).is_none()));
}

/// Or lanes that are added to get more would take a third from those that carry it all.
#[test]
fn what_lanes_with_small_windows_leave_goes_to_the_others() {
    let each = |spare_thousandths| {
        let (mut paths, start) = (Paths::default(), Instant::now());
        let (rtt_ns, rtt_min_ns) = (50_000_000, 50_000_000);
        let measured = Measured { rtt_ns, rtt_min_ns, spare_thousandths, ..busy(6) };
        let report = |span: u32| {
            let now = start + Duration::from_nanos(rtt_ns) * span;
            paths.report(PeerId(1), 0, &measured, &Terms::default(), now).rates(false).of(true)
        };
        (0..3).map(report).fold(None, |_, latest| latest).expect("a long path is paced")
    };
    let alike = each(0);
    assert_eq!([each(2000) * 100 / alike, each(6000) * 100 / alike], [150, 200]);
}
