//! Tests of forecasts and ETAs on a simulated node, in virtual time.
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_api::{
    Counts, Direction, EtaBasis, PathLimit, PathMode, PathText, PeerPath, Timestamp, TransferEta,
};
use dwcp_config::Config;
use dwcp_inference::gate::{Fallback, Source};
use dwcp_inference::model::ModelFile;
use dwcp_inference::predictor::{Model, SHIPPED};
use tempfile::TempDir;

use super::*;
use crate::jobs::{Completion, JobRequest, RunningJob, WireBytes};
use crate::peers::usage::PeerUsage;
use crate::util::fake_clock;

const MB: f64 = 1e6;

/// A node whose running jobs share one bottleneck equally.
struct Node {
    directory: TempDir,
    predictions: Predictions,
    config: Config,
    model: Option<(Model, Source)>,
    second: u64,
    /// How long the update of one link takes.
    update_time: Duration,
    jobs: Vec<RunningJob>,
    /// The verdict on every busy path.
    limit: PathLimit,
    wire_ratio: f64,
    usage: PathUsage,
    order_rates: [f64; 2],
    order_sends: BTreeMap<String, f64>,
    backlogs: BTreeMap<u64, f64>,
    /// The last report of each path whose jobs send nothing.
    stopped: BTreeMap<String, PeerPath>,
}

impl Node {
    fn new() -> Self {
        let peer = |name: &str| dwcp_config::Peer { name: name.into(), ..dwcp_config::Peer::default() };
        let mut config = Config { peers: vec![peer("paris"), peer("rome")], ..Config::default() };
        config.prediction.update_interval = Duration::from_secs(2);
        config.prediction.prediction_horizon = Duration::from_secs(10);
        let directory = TempDir::new().unwrap();
        let predictions = Predictions::open(directory.path(), &config.prediction);
        Self {
            directory,
            predictions,
            config,
            model: None,
            second: 0,
            update_time: Duration::ZERO,
            jobs: Vec::new(),
            limit: PathLimit::Queue,
            wire_ratio: 1.0,
            usage: PathUsage::default(),
            order_rates: [0.0; 2],
            order_sends: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            stopped: BTreeMap::new(),
        }
    }

    fn now(&self) -> Now {
        Now { uptime: Duration::from_secs(self.second), unix_ms: 1_800_000_000_000 + 1000 * self.second }
    }

    fn start(&mut self, direction: Direction, peer: &str, bytes: f64) -> u64 {
        let request = JobRequest {
            direction,
            peer: peer.to_owned(),
            sources: vec![PathText::new("/a").unwrap()],
            destination: PathText::new("/b").unwrap(),
            options: dwcp_job_adapter::JobOptions::default(),
            deadline: None,
        };
        let id = 10 * self.second + self.jobs.len() as u64;
        let counts = Counts { bytes_total: bytes as u64, ..Counts::default() };
        let request = Arc::new(request);
        self.jobs.push(RunningJob {
            id,
            attempt: 1,
            request,
            counts,
            size: WireBytes::exact(bytes * self.wire_ratio),
            is_finishing: false,
            is_capped: false,
        });
        id
    }

    /// Sets the paths in use to paris, and the sum of their capacities.
    fn use_paths(&mut self, names: &[&str], capacity: f64) {
        let paths = names.iter().map(|name| (*name).to_owned()).collect();
        self.usage
            .peers
            .insert("paris".into(), PeerUsage { paths, capacity, has_several: true, ..PeerUsage::default() });
    }

    /// Runs one second at a wire rate.
    fn tick(&mut self, rate: f64) -> TickResult {
        self.second += 1;
        let now = self.now();
        let mut paths = self.stopped.clone();
        let is_sending = |job: &&mut RunningJob| !self.stopped.contains_key(&job.request.peer);
        let sending: Vec<&mut RunningJob> = self.jobs.iter_mut().filter(is_sending).collect();
        let each = rate / sending.len() as f64;
        for job in sending {
            job.counts.bytes_wire += each as u64;
            job.counts.bytes_done += (each / self.wire_ratio) as u64;
            job.counts.bytes_moved = job.counts.bytes_done;
            job.size.payload_left = job.counts.bytes_total.saturating_sub(job.counts.bytes_done) as f64;
            job.size.left = job.size.payload_left * self.wire_ratio;
            if job.request.direction == Direction::Send {
                let path = paths.entry(job.request.peer.clone()).or_insert_with(|| report(self.limit, now));
                path.delivered_bytes_per_s += each as u64;
            }
        }
        for (peer, path) in &mut paths {
            path.delivered_bytes_per_s += self.order_sends.get(peer).map_or(0, |rate| *rate as u64);
        }
        let done = self.jobs.extract_if(.., |job| job.counts.bytes_done >= job.counts.bytes_total);
        let completions = done.map(|job| Completion { id: job.id, attempt: 1, uptime: now.uptime }).collect();
        let (jobs, config) = (self.jobs.clone(), &self.config);
        let model =
            self.model.as_ref().map(|(model, source)| ActiveModel { model, id: "0123", source: *source });
        self.predictions.handle_tick(
            Observation {
                now,
                clock: &fake_clock(self.update_time),
                config,
                jobs,
                completions,
                incoming: Vec::new(),
                paths,
                usage: self.usage.clone(),
                order_rates: self.order_rates,
                order_sends: self.order_sends.clone(),
                backlogs: self.backlogs.clone(),
            },
            model,
        )
    }

    /// Runs at a constant rate, and returns the last ETAs.
    fn run(&mut self, seconds: usize, rate: f64) -> BTreeMap<u64, TransferEta> {
        (0..seconds).map(|_| self.tick(rate).etas).last().unwrap()
    }

    fn forecast(&self, link: &str) -> Option<RateForecast> {
        self.predictions.forecast(&ForecastLink::parse(link).unwrap(), Duration::from_secs(10), self.now())
    }

    #[track_caller]
    fn assert_forecast(&self, link: &str, rate: f64, is_lower_bound: bool) {
        let forecast = self.forecast(link).unwrap();
        assert!((forecast.bytes_per_s as f64 / rate - 1.0).abs() < 0.05, "{forecast:?}");
        assert_eq!(forecast.lower_bound, is_lower_bound, "{forecast:?}");
    }
}

fn report(limit: PathLimit, now: Now) -> PeerPath {
    PeerPath {
        sender_limit: None,
        mode: PathMode::Internet,
        limit,
        rtt_us: 60_000,
        rtt_min_us: 50_000,
        resent_share: 0.0,
        delivered_bytes_per_s: 0,
        ceiling_bytes_per_s: None,
        configured_bytes_per_s: None,
        congestion: None,
        pacing: None,
        busy_lanes: 8,
        mode_transitions: 0,
        measured_at: Timestamp::from_unix_ms(now.unix_ms),
    }
}

#[track_caller]
fn assert_eta(eta: TransferEta, seconds: f64, basis: EtaBasis) {
    assert!((eta.seconds / seconds - 1.0).abs() < 0.1 && eta.basis == basis, "{eta:?}, not {seconds} s");
    assert!(
        eta.low_seconds < seconds && seconds < eta.high_seconds && eta.high_seconds < 3.0 * seconds,
        "{eta:?}"
    );
}

#[test]
fn only_a_full_path_shows_its_capacity() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 1e6 * MB);
    node.limit = PathLimit::Configured;
    node.run(10, MB);
    node.assert_forecast("to-paris", MB, true);
    node.limit = PathLimit::Room;
    node.run(30, 10.0 * MB);
    for limit in [
        PathLimit::Configured,
        PathLimit::Demand,
        PathLimit::Receiver,
        PathLimit::Searching,
        PathLimit::Silent,
    ] {
        node.limit = limit;
        node.run(10, MB);
        node.assert_forecast("to-paris", 10.0 * MB, false);
    }
    node.assert_forecast("uplink", 10.0 * MB, true);
    assert_eq!((node.forecast("to-rome"), node.forecast("downlink")), (None, None));
}

#[test]
fn paths_that_are_full_together_measure_the_uplink() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 1e6 * MB);
    node.run(30, 10.0 * MB);
    node.start(Direction::Send, "rome", 1e6 * MB);
    node.run(30, 12.0 * MB);
    node.assert_forecast("uplink", 12.0 * MB, false);
    node.assert_forecast("to-paris", 10.0 * MB, false);
    node.assert_forecast("to-rome", 6.0 * MB, true);
}

#[test]
fn the_last_report_of_a_path_that_has_stopped_does_not_add_to_the_uplink() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 1e6 * MB);
    node.start(Direction::Send, "rome", 1e6 * MB);
    node.run(10, 10.0 * MB);
    let last = PeerPath { delivered_bytes_per_s: 5_000_000, ..report(PathLimit::Queue, node.now()) };
    node.stopped.insert("rome".into(), last);
    node.run(5, 10.0 * MB);
    let forecast = node.forecast("uplink").unwrap();
    assert!((forecast.bytes_per_s as f64) < 11.0 * MB, "{forecast:?}");
}

#[test]
fn sharing_caps_and_ramp_up_do_not_lower_the_forecast_of_a_path() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 1e6 * MB);
    node.run(10, 10.0 * MB);
    for _ in 0..5 {
        node.start(Direction::Send, "rome", 1e6 * MB);
        node.run(8, 10.0 * MB);
        node.jobs.pop();
        // The rate controller already reports a full path while it takes up the freed bandwidth.
        for rate in [5.0, 5.5, 6.5, 8.0, 9.5, 10.0, 10.0] {
            node.tick(rate * MB);
        }
        node.jobs[0].is_capped = true;
        node.run(5, 2.0 * MB);
        node.jobs[0].is_capped = false;
        for rate in [2.0, 4.0, 8.0, 10.0, 10.0] {
            node.tick(rate * MB);
        }
        let forecast = node.forecast("to-paris").unwrap();
        assert!(forecast.low_bytes_per_s as f64 > 9.0 * MB && !forecast.lower_bound, "{forecast:?}");
    }
}

#[test]
fn the_first_chunks_of_a_slow_fetch_do_not_raise_the_forecast() {
    let mut node = Node::new();
    node.start(Direction::Fetch, "paris", 1e6 * MB);
    // The path carries 0.6 MB/s, but all lanes complete their first chunks at about the same time.
    let first = [0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1.835, 0.0, 0.131, 0.0, 3.67, 1.704, 0.393];
    for rate in first.into_iter().chain([0.655, 0.524].repeat(8)) {
        node.tick(rate * MB);
        let forecast = node.forecast("from-paris");
        assert!(forecast.as_ref().is_none_or(|it| (it.low_bytes_per_s as f64) < 0.6 * MB), "{forecast:?}");
    }
    node.assert_forecast("from-paris", 0.59 * MB, false);
}

#[test]
fn without_a_verdict_only_a_job_without_a_cap_shows_the_capacity() {
    for (direction, link, limit) in [
        (Direction::Fetch, "from-paris", PathLimit::Unknown),
        (Direction::Send, "to-paris", PathLimit::Unknown),
        (Direction::Send, "to-paris", PathLimit::Short),
    ] {
        let mut node = Node::new();
        node.limit = limit;
        node.start(direction, "paris", 1e6 * MB);
        node.run(20, 10.0 * MB);
        node.jobs[0].is_capped = true;
        node.run(20, MB);
        node.assert_forecast(link, 10.0 * MB, false);
    }
}

#[test]
fn an_eta_counts_compression_and_the_jobs_that_finish_first() {
    for peer in ["paris", "rome"] {
        let mut node = Node::new();
        node.wire_ratio = 0.5;
        let (short, long) = (
            node.start(Direction::Send, "paris", 600.0 * MB),
            node.start(Direction::Send, peer, 2600.0 * MB),
        );
        // Each job moves 10 MB of payload a second. The long job doubles its rate after the short one has ended.
        let etas = node.run(20, 10.0 * MB);
        assert_eta(etas[&short], 40.0, EtaBasis::Forecast);
        assert_eta(etas[&long], 140.0, EtaBasis::Forecast);
    }
}

#[test]
fn an_eta_follows_the_schedule_and_not_the_present_shares() {
    for (order_rate, seconds) in [(0.0, 50.0), (10.0 * MB, 25.0)] {
        let mut node = Node::new();
        node.order_rates = [order_rate, 0.0];
        let first = node.start(Direction::Send, "paris", 600.0 * MB);
        let waiting = node.start(Direction::Send, "rome", 600.0 * MB);
        node.backlogs = [(first, 500.0 * MB), (waiting, f64::INFINITY)].into();
        let etas = node.run(20, 10.0 * MB);
        assert_eta(etas[&first], seconds, EtaBasis::Forecast);
        assert!(!etas.contains_key(&waiting), "{etas:?}");
    }
}

#[test]
fn a_new_job_starts_from_the_forecast_and_follows_its_rate_if_the_link_is_not_the_limit() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 300.0 * MB);
    node.run(40, 10.0 * MB);
    let id = node.start(Direction::Send, "paris", 1000.0 * MB);
    node.limit = PathLimit::Receiver;
    assert_eta(node.run(1, MB)[&id], 100.0, EtaBasis::Forecast);
    assert_eta(node.run(19, MB)[&id], 980.0, EtaBasis::RecentRate);
    node.jobs[0].size.is_size_known = false;
    assert_eq!(node.run(1, MB), BTreeMap::new());
}

#[test]
fn a_configured_limit_bounds_the_etas_on_a_path_that_was_fast() {
    for yaml in [
        "transport: {bandwidth_limit: 8Mbps}",
        "transport: {pacing_rate: 8Mbps}",
        "resources: {network: {bandwidth_limit: 8Mbps}}",
        "",
    ] {
        let limited = dwcp_config::parse(yaml, "f.yaml").unwrap();
        let mut node = Node::new();
        node.start(Direction::Send, "paris", 300.0 * MB);
        node.run(40, 10.0 * MB);
        node.config.transport = limited.transport;
        node.config.resources = limited.resources;
        if yaml.is_empty() {
            node.config.peers[0].bandwidth_limit = "8Mbps".parse().unwrap();
        }
        node.limit = PathLimit::Configured;
        let id = node.start(Direction::Send, "paris", 1000.0 * MB);
        for second in 1..20 {
            let eta = node.run(1, MB)[&id];
            assert!((eta.seconds / f64::from(1000 - second) - 1.0).abs() < 0.1, "{second} s: {eta:?}");
        }
    }
}

#[test]
fn etas_on_a_varying_link_contain_the_outcome_and_are_scored() {
    let mut node = Node::new();
    let rate = |second: u64| {
        let time = second as f64;
        10.0 * MB * (0.4 * (time / 7.0).sin() + 0.4 * (time / 23.0).sin() + 0.3 * (time * time).sin()).exp()
    };
    let (mut issued, mut covered) = (0, 0);
    for size in (0..40).map(|index| f64::from(100 + index % 5 * 100) * MB) {
        let id = node.start(Direction::Send, "paris", size);
        let mut etas = Vec::new();
        while !node.jobs.is_empty() {
            let eta = node.tick(rate(node.second)).etas.remove(&id);
            etas.extend(eta.map(|eta| (node.second, eta)));
        }
        issued += etas.len();
        let contains = |(second, eta): &&(u64, TransferEta)| {
            (eta.low_seconds..=eta.high_seconds).contains(&((node.second - second) as f64))
        };
        covered += etas.iter().filter(contains).count();
    }
    assert!(issued as u64 > node.second * 9 / 10 && covered > issued * 9 / 10, "{covered} of {issued}");
    let stats = node.predictions.stats(node.now());
    assert!(stats.etas_scored == 40 && stats.etas_covered >= 34, "{stats:?}");
    assert!(stats.heuristic_scores.unwrap().coverage > 0.85 && stats.model_scores.is_none(), "{stats:?}");
}

#[test]
fn the_gate_chooses_the_source_and_receives_losses_and_drift() {
    let mut node = Node::new();
    node.model = Some((Model::from_file(&ModelFile::parse(SHIPPED).unwrap()).unwrap(), Source::Heuristic));
    node.start(Direction::Send, "paris", 1e6 * MB);
    let results: Vec<TickResult> = (0..60).map(|second| node.tick(f64::from(10 + second % 3) * MB)).collect();
    assert!(results.iter().flat_map(|result| &result.losses).count() >= 20);
    assert!(
        results
            .iter()
            .flat_map(|result| &result.decisions)
            .all(|decision| *decision == Ok(Source::Heuristic))
    );
    assert!(!results.iter().any(|result| result.has_drifted));
    assert_eq!(node.forecast("to-paris").unwrap().source, "heuristic");
    node.model.as_mut().unwrap().1 = Source::Model;
    node.tick(10.0 * MB);
    assert_eq!(node.forecast("to-paris").unwrap().model.as_deref(), Some("0123"));
    assert!((0..20).any(|_| node.tick(MB).has_drifted));
}

#[test]
fn the_heuristic_forecasts_until_the_next_bin_if_an_update_overruns() {
    let mut node = Node::new();
    node.model = Some((Model::from_file(&ModelFile::parse(SHIPPED).unwrap()).unwrap(), Source::Model));
    node.start(Direction::Send, "paris", 1e6 * MB);
    node.run(60, 10.0 * MB);
    for (update_ms, expected) in [(101, Err(Fallback::Overrun)), (100, Ok(Source::Model))] {
        node.update_time = Duration::from_millis(update_ms);
        // A bin takes two ticks.
        let decisions = Vec::from_iter((0..2).flat_map(|_| node.tick(10.0 * MB).decisions));
        assert_eq!(decisions, [expected]);
        let forecast = node.forecast("to-paris").unwrap();
        assert_eq!(forecast.fallback.as_deref(), expected.err().map(Fallback::name));
        assert_eq!(forecast.source == "heuristic", expected.is_err());
    }
}

#[test]
fn measurements_survive_a_restart_unless_their_file_is_damaged_or_their_peer_removed() {
    let mut node = Node::new();
    for peer in ["paris", "rome"] {
        node.start(Direction::Send, peer, 200.0 * MB);
        node.run(25, 10.0 * MB);
    }
    let restart = |node: &mut Node| {
        node.predictions.save().unwrap();
        node.predictions = Predictions::open(node.directory.path(), &node.config.prediction);
    };
    let traces = node.predictions.traces();
    restart(&mut node);
    node.assert_forecast("to-paris", 10.0 * MB, false);
    assert_eq!(node.predictions.traces(), traces);
    let files = node.directory.path().join("prediction");
    std::fs::write(files.join("to-paris.json"), "{\"series\":").unwrap();
    node.config.peers.pop();
    node.tick(0.0);
    restart(&mut node);
    assert_eq!((node.forecast("to-paris"), node.forecast("to-rome")), (None, None));
    assert!(node.forecast("uplink").is_some() && !files.join("to-rome.json").exists());
}

#[test]
fn traces_have_one_line_for_each_bin_of_the_configured_length() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 1e6 * MB);
    node.run(6, MB);
    let directory = node.directory.path().join("traces");
    assert_eq!(node.predictions.write_traces(&directory).unwrap(), 1);
    let text = std::fs::read_to_string(directory.join("to-paris.txt")).unwrap();
    assert_eq!(text, "# seconds Mbit/s\n1800000002 8\n1800000004 8\n");
    node.config.peers.clear();
    node.tick(MB);
    assert_eq!(node.predictions.write_traces(&directory).unwrap(), 0);
    assert!(!directory.join("to-paris.txt").exists());
}

#[test]
fn the_traffic_of_orders_counts_for_the_site_and_does_not_make_a_path_look_slow() {
    let mut node = Node::new();
    node.order_rates = [6.0 * MB, 3.0 * MB];
    node.start(Direction::Send, "paris", 1e12);
    node.run(30, 4.0 * MB);
    node.assert_forecast("uplink", 10.0 * MB, false);
    node.assert_forecast("to-paris", 4.0 * MB, true);
    node.assert_forecast("downlink", 3.0 * MB, true);
    let measured = |link| node.predictions.measured_capacity(&link, Duration::from_secs(10), node.now());
    assert!(measured(ForecastLink::Uplink).is_some() && measured(ForecastLink::Downlink).is_none());
}

#[test]
fn an_order_on_the_same_path_counts_for_its_capacity_but_not_for_the_eta() {
    let mut node = Node::new();
    node.order_rates = [6.0 * MB, 0.0];
    node.order_sends.insert("paris".into(), 6.0 * MB);
    let id = node.start(Direction::Send, "paris", 480.0 * MB);
    assert_eta(node.run(20, 4.0 * MB)[&id], 100.0, EtaBasis::RecentRate);
    node.assert_forecast("to-paris", 10.0 * MB, false);
}

#[test]
fn forecasts_and_etas_follow_a_change_of_paths_in_one_tick() {
    let mut node = Node::new();
    let id = node.start(Direction::Send, "paris", 10_000.0 * MB);
    node.use_paths(&["fibre", "dsl"], 30.0 * MB);
    node.run(60, 30.0 * MB);
    for (paths, rate) in [(&["dsl"][..], 10.0 * MB), (&["lte"], 2.0 * MB), (&["fibre", "dsl"], 30.0 * MB)] {
        node.use_paths(paths, rate);
        for _ in 0..20 {
            let eta_s = node.run(1, rate)[&id].seconds;
            node.assert_forecast("to-paris", rate, false);
            assert!((eta_s * rate / node.jobs[0].size.left - 1.0).abs() < 0.1, "{paths:?}: {eta_s}");
        }
    }
}

#[test]
fn an_idle_link_has_the_forecast_of_its_present_paths() {
    let mut node = Node::new();
    node.start(Direction::Send, "paris", 1500.0 * MB);
    node.use_paths(&["fibre", "dsl"], 0.0);
    node.run(60, 30.0 * MB);
    node.use_paths(&["dsl"], 10.0 * MB);
    node.run(100, 0.0);
    node.assert_forecast("to-paris", 10.0 * MB, false);
    node.use_paths(&["lte"], 0.0);
    node.run(1, 0.0);
    assert_eq!(node.forecast("to-paris"), None);
    node.use_paths(&["fibre", "dsl"], 0.0);
    node.run(1, 0.0);
    node.assert_forecast("to-paris", 30.0 * MB, false);
}
