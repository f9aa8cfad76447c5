//! Tests of the outlooks and the hourly replay, with fixed forecasts.
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::DeadlineState::{AtRisk, Feasible, Infeasible, Unknown};
use dwcp_api::{DeadlineState, Direction, PathText, TransferState};
use dwcp_config::Config;
use dwcp_inference::allocator::Observation;
use dwcp_inference::gate::Source;
use dwcp_job_adapter::JobOptions;
use dwcp_scheduler::replay;

use super::allocator::Chooser;
use super::links::{Estimate, Links};
use super::*;
use crate::jobs::{Deadline, JobRequest, Outgoing, Outlook, WireBytes};
use crate::peers::usage::PathUsage;
use crate::util::{Now, fake_clock};

const START_MS: u64 = 1_800_000_000_000;
/// 80 Mbit/s, and 40 Mbit/s at the low end.
const MEASURED: Estimate = Estimate { low: 5e6, median: 10e6, is_lower_bound: false };

pub(crate) fn job(id: u64, megabytes: f64, due_in_s: u64) -> Outgoing {
    let request = JobRequest {
        direction: Direction::Send,
        peer: "paris".into(),
        sources: vec![PathText::new("/srv/a").unwrap()],
        destination: PathText::new("in/a").unwrap(),
        options: JobOptions::default(),
        deadline: Some(Deadline { at_ms: START_MS + 1000 * due_in_s, expected_bytes: None }),
    };
    Outgoing {
        id,
        request: Arc::new(request),
        state: TransferState::Running,
        is_running: true,
        is_promised: false,
        is_size_known: true,
        bytes_total: megabytes * 1e6,
        bytes_left: megabytes * 1e6,
        bytes_sent: 0,
        size: WireBytes::exact(megabytes * 1e6),
        ends_after_s: None,
    }
}

pub(crate) fn at(seconds: u64) -> Now {
    Now { uptime: Duration::from_secs(seconds), unix_ms: START_MS + 1000 * seconds }
}

/// Always chooses this factor.
pub(super) struct Fixed(pub(super) f64);

impl Chooser for Fixed {
    fn factor(&mut self, _: &[u64], _: &Observation) -> (f64, Source) {
        (self.0, Source::Heuristic)
    }

    fn record(&mut self, _: f64, _: f64) {}
}

fn judge(config: &Config, estimate: Option<Estimate>, jobs: Vec<Outgoing>) -> Vec<Outlook> {
    judge_all(
        &Links {
            config,
            now: at(0),
            orders: OrderLoad::default(),
            site: &SiteLoad::default(),
            usage: Arc::default(),
            forecast: &|_, _| estimate,
        },
        jobs,
    )
}

fn judge_all(links: &Links, mut jobs: Vec<Outgoing>) -> Vec<Outlook> {
    let outlooks = Planner::default().judge(&mut jobs, links, &fake_clock(Duration::ZERO));
    outlooks.into_iter().map(|(_, outlook)| outlook).collect()
}

#[track_caller]
fn assert_outlook(outlook: &Outlook, state: DeadlineState, reason: &str) {
    assert_eq!((outlook.state, outlook.reason.as_deref().unwrap_or_default()), (state, reason));
}

#[test]
fn the_forecast_decides_the_outlook() {
    let alone = |estimate, job| judge(&Config::default(), estimate, vec![job]).remove(0);
    assert_outlook(&alone(Some(MEASURED), job(1, 400.0, 100)), Feasible, "");
    let reason = "it needs 64.0 Mbit/s, which may be too much for the path to paris";
    assert_outlook(&alone(Some(MEASURED), job(1, 800.0, 100)), AtRisk, reason);
    let late = alone(Some(MEASURED), job(1, 1900.0, 100));
    assert_outlook(&late, Infeasible, "it needs 152.0 Mbit/s, which is too much for the path to paris");
    assert!(late.earliest_ms.unwrap().abs_diff(START_MS + 403_200) < 1000, "{late:?}");
    assert_outlook(&alone(None, job(1, 1.0, 100)), Unknown, "the path to paris has not been measured yet");
    let never_full = Some(Estimate { is_lower_bound: true, ..MEASURED });
    assert_eq!(alone(never_full, job(1, 1900.0, 100)).state, Unknown);
    let unsized_job = Outgoing { is_size_known: false, ..job(1, 1.0, 100) };
    assert_outlook(&alone(Some(MEASURED), unsized_job), Unknown, "its size is not known until the scan ends");
    let waiting = Outgoing { state: TransferState::Queued, is_running: false, ..job(1, 1.0, 100) };
    assert_outlook(&alone(Some(MEASURED), waiting), AtRisk, "the transfer is waiting to start");
    let paused = Outgoing { state: TransferState::Paused, ..job(1, 1.0, 100) };
    assert_outlook(&alone(Some(MEASURED), paused), AtRisk, "the transfer is paused");
}

#[test]
fn a_round_that_runs_out_of_time_leaves_the_other_deadlines_to_the_next() {
    let config = Config::default();
    let mut jobs = [1, 2, 3].map(|id| job(id, 1.0, 100));
    let mut planner = Planner::default();
    let mut judged = |second, each_ms| {
        let links = Links {
            config: &config,
            now: at(second),
            orders: OrderLoad::default(),
            site: &SiteLoad::default(),
            usage: Arc::default(),
            forecast: &|_, _| Some(MEASURED),
        };
        let outlooks = planner.judge(&mut jobs, &links, &fake_clock(Duration::from_millis(each_ms)));
        Vec::from_iter(outlooks.into_iter().map(|(id, _)| id))
    };
    assert_eq!(judged(0, 11), [1, 2]);
    assert_eq!(judged(1, 1000), [3]);
    assert_eq!(judged(2, 1000), [1]);
    assert_eq!(judged(3, 10), [2, 3, 1]);
}

#[test]
fn a_later_deadline_cannot_take_a_promise() {
    let steady = Some(Estimate { low: 10e6, ..MEASURED });
    let promised = Outgoing { is_promised: true, ..job(1, 700.0, 100) };
    let outlooks = judge(&Config::default(), steady, vec![promised, job(2, 400.0, 50)]);
    assert_outlook(&outlooks[0], Feasible, "");
    let reason = "it needs 64.0 Mbit/s, which is too much for the bandwidth that earlier deadlines leave";
    assert_outlook(&outlooks[1], Infeasible, reason);
}

#[test]
fn a_promise_leaves_room_for_an_earlier_deadline_and_for_each_handover() {
    let states = |jobs| -> Vec<DeadlineState> {
        let steady = Some(Estimate { low: 10e6, ..MEASURED });
        judge(&Config::default(), steady, jobs).iter().map(|outlook| outlook.state).collect()
    };
    assert_eq!(states(vec![job(1, 180.0, 20)]), [AtRisk]);
    assert_eq!(states(vec![job(1, 180.0, 20), job(2, 200.0, 30)]), [AtRisk, AtRisk]);
    assert_eq!(states(vec![job(1, 180.0, 20), job(2, 200.0, 50)]), [AtRisk, Feasible]);
}

#[test]
fn a_promise_leaves_room_for_a_late_deadline_unless_that_is_hopeless() {
    let state_behind = |megabytes| {
        let steady = Some(Estimate { low: 10e6, ..MEASURED });
        judge(&Config::default(), steady, vec![job(1, megabytes, 20), job(2, 200.0, 30)])[1].state
    };
    assert_eq!([240.0, 400.0].map(state_behind), [AtRisk, Feasible]);
}

#[test]
fn margins_do_not_hide_a_promise_that_has_little_slack() {
    let steady = Some(Estimate { low: 10e6, ..MEASURED });
    let promised = Outgoing { is_promised: true, ..job(1, 93.0, 10) };
    let outlooks = judge(&Config::default(), steady, vec![promised, job(2, 80.0, 15)]);
    assert_eq!(outlooks[1].state, Infeasible, "{outlooks:?}");
}

#[test]
fn limits_and_their_schedules_count_even_without_a_forecast() {
    let mut config = Config::default();
    config.transport.bandwidth_limit = "8Mbps".parse().unwrap();
    let reason = "it needs 16.0 Mbit/s, but the bandwidth limits allow 8.0 Mbit/s";
    assert_outlook(&judge(&config, None, vec![job(1, 200.0, 100)])[0], Infeasible, reason);
    let at_limit = Some(Estimate { low: 0.4e6, median: 0.97e6, is_lower_bound: true });
    assert_outlook(&judge(&config, at_limit, vec![job(1, 75.0, 100)])[0], Feasible, "");
    // Over a whole day the mean is 2 MB/s in every time zone.
    config.transport.bandwidth_limit = "00:00,8Mbps 12:00,24Mbps".parse().unwrap();
    let over_a_day =
        |rate: f64| judge(&config, Some(MEASURED), vec![job(1, rate * 86_400.0, 86_400)])[0].state;
    assert_eq!([over_a_day(1.7), over_a_day(2.3)], [Feasible, Infeasible]);
}

#[test]
fn a_job_that_is_slower_than_its_link_is_at_risk() {
    let state = |ends_after_s| {
        judge(&Config::default(), Some(MEASURED), vec![Outgoing { ends_after_s, ..job(1, 100.0, 100) }])[0]
            .state
    };
    assert_eq!([None, Some(90.0), Some(110.0)].map(state), [Feasible, Feasible, AtRisk]);
}

#[test]
fn a_promise_needs_the_pessimistic_size_and_a_refusal_needs_a_sample() {
    let state = |estimate, megabytes: f64, change: fn(&mut WireBytes)| {
        let mut job = job(1, megabytes, 100);
        change(&mut job.size);
        judge(&Config::default(), Some(estimate), vec![job])[0].state
    };
    assert_eq!(state(MEASURED, 400.0, |size| size.left_high = 2e9), AtRisk);
    assert_eq!(state(MEASURED, 1900.0, |size| size.is_ratio_known = false), Unknown);
    assert_eq!(state(MEASURED, 400.0, |size| size.is_ratio_known = false), Feasible);
    // The link would carry the compressed data in time, but no core compresses a terabyte in 100 s.
    assert_eq!(state(MEASURED, 400.0, |size| size.payload_left = 1e12), AtRisk);
}

#[test]
fn jobs_are_promised_only_what_the_uplinks_in_use_allow() {
    let yaml = "transport: {uplinks: [{interface: a, bandwidth_limit: 3MB/s}, {interface: b, bandwidth_limit: 3MB/s}, \
                {interface: c, standby: true}]}";
    let config = dwcp_config::parse(yaml, "f.yaml").unwrap();
    let states = ["a b", "a", "c"].map(|names| {
        let usage = Arc::new(PathUsage {
            uplinks: names.split(' ').map(String::from).collect(),
            ..PathUsage::default()
        });
        let links = Links {
            config: &config,
            now: at(0),
            orders: OrderLoad::default(),
            site: &SiteLoad::default(),
            usage,
            forecast: &|_, _| Some(MEASURED),
        };
        judge_all(&links, vec![job(1, 350.0, 100)])[0].state
    });
    assert_eq!(states, [Feasible, DeadlineState::Infeasible, Feasible]);
}

#[test]
fn jobs_are_promised_only_what_orders_leave() {
    let config = Config::default();
    let orders = OrderLoad { reserved_bytes_per_s: 4e6 };
    let links = Links {
        config: &config,
        now: at(0),
        orders,
        site: &SiteLoad::default(),
        usage: Arc::default(),
        forecast: &|_, _| Some(MEASURED),
    };
    let outlooks = judge_all(&links, vec![job(1, 50.0, 100), job(2, 300.0, 100)]);
    let states: Vec<DeadlineState> = outlooks.iter().map(|outlook| outlook.state).collect();
    assert_eq!(states, [Feasible, AtRisk]);
}

#[test]
fn an_hour_is_replayed_once_and_shows_the_gain_over_fair_sharing() {
    let (config, mut planner) = (Config::default(), Planner::default());
    let links = Links {
        config: &config,
        now: at(0),
        orders: OrderLoad::default(),
        site: &SiteLoad::default(),
        usage: Arc::default(),
        forecast: &|_, _| Some(MEASURED),
    };
    planner.share(
        &[job(1, 4000.0, 500), job(2, 4000.0, 1000)],
        &Traffic::default(),
        &links,
        Vec::new(),
        &mut Fixed(1.0),
    );
    assert!(planner.poll_history(at(3599)).is_none());
    let score = replay(&planner.poll_history(at(3600)).unwrap()).unwrap();
    assert_eq!((score.deadlines, score.fair, score.scheduler), (2, 0.5, 1.0));
    assert!(planner.poll_history(at(7200)).is_none());
    let scheduler = Scheduler::default();
    for _ in 0..50 {
        assert_eq!(scheduler.status().optimization_ratio(), None);
        scheduler.record_replay(&score);
    }
    assert_eq!(scheduler.status().optimization_ratio(), Some(1.0));
}

#[test]
fn arrivals_are_written_oldest_first() {
    let record = |id| crate::jobs::JobRecord::new(id, job(id, 1.0, 1).request, START_MS + 1500 * id);
    let expected = "TIMESTAMP,bytes\n2027-01-15T08:00:01.500Z,0\n2027-01-15T08:00:03.000Z,0\n";
    assert_eq!(crate::models::arrivals::arrivals_csv(&[record(2), record(1)]), expected);
}

#[test]
fn a_neighbours_deadline_can_prevent_a_promise_but_never_makes_a_deadline_infeasible() {
    let state = |megabytes: f64, due_in_s, is_promised| {
        let neighbour = dwcp_scheduler::Job {
            path: 0,
            priority: dwcp_scheduler::Priority::Normal,
            bytes_left: megabytes * 1e6,
            bytes_total: megabytes * 1e6,
            rate_max: f64::INFINITY,
            deadline: Some(dwcp_scheduler::Deadline { due_in_s, is_promised }),
        };
        let links = Links {
            config: &Config::default(),
            now: at(0),
            orders: OrderLoad::default(),
            site: &SiteLoad { neighbours: 1, deadlines: vec![neighbour] },
            usage: Arc::default(),
            forecast: &|_, _| Some(MEASURED),
        };
        judge_all(&links, vec![job(1, 400.0, 100)]).remove(0).state
    };
    assert_eq!(state(10.0, 50.0, true), Feasible);
    assert_eq!(state(200.0, 110.0, true), AtRisk);
    assert_eq!(state(200.0, 110.0, false), Feasible);
    assert_eq!(state(200.0, 90.0, false), AtRisk);
    assert_eq!(state(9000.0, 90.0, true), AtRisk);
}

fn state_beside(neighbours: usize, job: Outgoing) -> DeadlineState {
    let links = Links {
        config: &Config::default(),
        now: at(0),
        orders: OrderLoad::default(),
        site: &SiteLoad { neighbours, deadlines: Vec::new() },
        usage: Arc::default(),
        forecast: &|_, _| Some(MEASURED),
    };
    judge_all(&links, vec![job]).remove(0).state
}

#[test]
fn beside_neighbours_a_short_job_is_promised_only_with_the_whole_margin() {
    assert_eq!(state_beside(0, job(1, 4.0, 2)), Feasible);
    assert_eq!(state_beside(1, job(1, 4.0, 2)), AtRisk);
    assert_eq!(state_beside(1, job(1, 4.0, 5)), Feasible);
}

#[test]
fn a_deadline_is_not_infeasible_if_the_shares_of_the_neighbours_would_suffice() {
    assert_eq!(state_beside(0, job(1, 1500.0, 100)), Infeasible);
    assert_eq!(state_beside(1, job(1, 1500.0, 100)), AtRisk);
    assert_eq!(state_beside(1, job(1, 2500.0, 100)), Infeasible);
}
