//! Tests of the feedback loop on a fluid network with noisy, delayed measurements.

use dwcp_scheduler::Priority::{High, Low, Normal};
use dwcp_scheduler::steering::{Share, Steering};
use dwcp_scheduler::{Job, LinkCapacity, Path, Queue, SCHEDULER};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::queues::{due, job, promised};

/// Paths share `uplink` equally, as TCP flows do, and each has a bottleneck of its own.
struct Network {
    uplink: f64,
    paths: Vec<f64>,
    /// What the node is told: its configured limits and its forecasts.
    queue: Queue,
    steering: Steering,
    shares: Vec<Share>,
    now_s: f64,
    rng: StdRng,
}

const LARGE: f64 = 1e9;
const STEPS_PER_S: u32 = 2;

fn peer(path: usize) -> String {
    format!("peer{path}")
}

impl Network {
    fn new(uplink: f64, paths: &[f64], jobs: Vec<Job>) -> Self {
        let link = LinkCapacity { rate: f64::INFINITY, forecast: None };
        let queue = Queue { uplink: link, paths: vec![Path { link, contention: 0.0 }; paths.len()], jobs };
        let (shares, rng) = (vec![Share::default(); queue.jobs.len()], StdRng::seed_from_u64(1));
        Self { uplink, paths: paths.to_vec(), queue, steering: Steering::default(), shares, now_s: 0.0, rng }
    }

    fn with_forecast(mut self, rate: f64) -> Self {
        self.queue.uplink.forecast = LinkCapacity::steady(rate).forecast;
        self.queue.paths.iter_mut().for_each(|path| path.link.forecast = LinkCapacity::steady(rate).forecast);
        self
    }

    /// Runs for `seconds` and returns the mean rate of each job. A change of the shares takes effect one step later.
    fn run(&mut self, seconds: u32) -> Vec<f64> {
        let mut means = vec![0.0; self.queue.jobs.len()];
        for _ in 0..seconds * STEPS_PER_S {
            let rates = self.rates();
            self.steer();
            for ((job, rate), mean) in self.queue.jobs.iter_mut().zip(rates).zip(&mut means) {
                let bytes = rate / f64::from(STEPS_PER_S);
                job.deadline.iter_mut().filter(|_| job.bytes_left > 0.0).for_each(|deadline| {
                    deadline.due_in_s -= 1.0 / f64::from(STEPS_PER_S);
                });
                job.bytes_left -= bytes;
                *mean += bytes / f64::from(seconds);
                self.steering.record(&peer(job.path), bytes * self.rng.random_range(0.9..1.1));
            }
            self.now_s += 1.0 / f64::from(STEPS_PER_S);
        }
        means
    }

    /// Gives the unfinished jobs their shares.
    fn steer(&mut self) {
        let running: Vec<usize> =
            (0..self.queue.jobs.len()).filter(|at| self.queue.jobs[*at].bytes_left > 0.0).collect();
        let mut paths: Vec<usize> = running.iter().map(|at| self.queue.jobs[*at].path).collect();
        paths.sort_unstable();
        paths.dedup();
        let renumbered = |job: Job| Job { path: paths.binary_search(&job.path).unwrap(), ..job };
        let queue = Queue {
            uplink: self.queue.uplink,
            paths: paths.iter().map(|path| self.queue.paths[*path]).collect(),
            jobs: running.iter().map(|at| renumbered(self.queue.jobs[*at])).collect(),
        };
        let peers: Vec<String> = paths.iter().map(|path| peer(*path)).collect();
        let shares = self.steering.step(self.now_s, &queue, &peers, &SCHEDULER);
        self.shares = vec![Share::default(); self.queue.jobs.len()];
        running.into_iter().zip(shares).for_each(|(at, share)| self.shares[at] = share);
    }

    /// Whether each job with a deadline has finished in time.
    fn met(&self) -> Vec<bool> {
        let is_met = |job: &Job| Some(job.deadline?.due_in_s >= 0.0 && job.bytes_left <= 0.0);
        self.queue.jobs.iter().filter_map(is_met).collect()
    }

    /// Progressive filling, in 200 steps of the total capacity.
    fn rates(&self) -> Vec<f64> {
        let jobs = &self.queue.jobs;
        let weight = |at: usize| self.shares[at].weight.map_or(jobs[at].priority.share(), f64::from);
        let step = self.uplink.min(self.paths.iter().sum()) / 200.0;
        let (mut rates, mut used) = (vec![0.0; jobs.len()], vec![0.0; self.paths.len()]);
        for _ in 0..200 {
            let can_grow = |at: &usize| {
                let cap = self.shares[*at].cap.unwrap_or(f64::INFINITY);
                jobs[*at].bytes_left > 0.0
                    && rates[*at] + step / 2.0 < cap
                    && used[jobs[*at].path] < self.paths[jobs[*at].path]
            };
            let key = |at: &usize| (used[jobs[*at].path], rates[*at] / weight(*at));
            let next = (0..jobs.len()).filter(can_grow).min_by(|a, b| key(a).partial_cmp(&key(b)).unwrap());
            let Some(next) = next else { break };
            rates[next] += step;
            used[jobs[next].path] += step;
        }
        rates
    }
}

#[test]
fn priorities_share_an_unknown_bottleneck_across_peers() {
    let jobs = vec![job(0, Low, LARGE), job(1, Normal, LARGE), job(2, High, LARGE)];
    let mut network = Network::new(105.0, &[1e3; 3], jobs);
    network.run(12);
    let rates = network.run(45);
    for (rate, expected) in rates.iter().zip([5.0, 20.0, 80.0]) {
        assert!((rate / expected - 1.0).abs() < 0.08, "{rates:?}");
    }
}

#[test]
fn a_deadline_is_met_whatever_the_forecast_says() {
    for forecast in [None, Some(5.0), Some(100.0), Some(5e3)] {
        // Fair sharing would give the first job 25 of the 65 that it needs.
        let jobs = vec![due(job(0, Normal, 6.5e3), 100.0), job(0, Normal, LARGE), job(1, Normal, LARGE)];
        let network = Network::new(100.0, &[1e3; 2], jobs);
        let mut network = if let Some(rate) = forecast { network.with_forecast(rate) } else { network };
        let rates = network.run(99);
        assert!(network.queue.jobs[0].bytes_left <= 0.0, "{forecast:?}: {rates:?}");
        assert!(rates.iter().sum::<f64>() > 98.0, "{forecast:?}: {rates:?}");
    }
}

/// The first path starts with a seventh of the link, and takes freed capacity as slowly as rate control does.
#[test]
fn a_path_that_speeds_up_slowly_still_gets_its_share() {
    let mut network = Network::new(100.0, &[14.0, 1e3], vec![job(0, High, LARGE), job(1, Low, LARGE)]);
    let mut rates = Vec::new();
    for _ in 0..45 {
        rates = network.run(1);
        if rates[0] + rates[1] < 97.0 {
            network.paths[0] *= 1.08;
        }
    }
    assert!(rates[0] > 85.0, "{rates:?}");
}

/// The first path cannot grow during the first probe, as if it were still recovering from its start-up.
#[test]
fn a_wrong_first_verdict_is_soon_corrected() {
    let mut network = Network::new(100.0, &[50.0, 1e3], vec![job(0, High, LARGE), job(1, Low, LARGE)]);
    network.run(10);
    network.paths[0] = 1e3;
    network.run(14);
    assert!(network.run(1)[0] > 80.0);
}

#[test]
fn a_configured_limit_needs_no_probe() {
    let mut network = Network::new(100.0, &[1e3; 2], vec![job(0, High, LARGE), job(1, Low, LARGE)]);
    network.queue.uplink.rate = 100.0;
    network.run(4);
    assert!(network.run(1)[0] > 80.0);
}

#[test]
fn jobs_to_one_peer_and_jobs_of_one_priority_are_never_capped() {
    let one_peer = vec![due(job(0, High, 9e3), 100.0), job(0, Low, LARGE)];
    let one_priority = vec![job(0, Normal, LARGE), job(1, Normal, LARGE), job(1, Normal, LARGE)];
    for jobs in [vec![due(job(0, Low, 9e3), 100.0)], one_peer, one_priority] {
        let mut network = Network::new(100.0, &[1e3; 2], jobs).with_forecast(1.0);
        for _ in 0..30 {
            network.run(1);
            assert!(network.shares.iter().all(|share| share.cap.is_none()), "{:?}", network.shares);
        }
    }
}

#[test]
fn a_deadline_outweighs_many_jobs_to_the_same_peer() {
    let mut jobs = vec![job(0, Normal, LARGE); 11];
    jobs[0] = due(job(0, Normal, 4.2e3), 50.0);
    let mut network = Network::new(100.0, &[1e3], jobs);
    network.run(49);
    assert!(network.queue.jobs[0].bytes_left <= 0.0);
}

#[test]
fn separate_paths_lose_only_the_probes() {
    for forecast in [1.0, 1e4] {
        let jobs = vec![job(0, High, LARGE), job(1, Low, LARGE)];
        let rates = Network::new(1e4, &[30.0, 100.0], jobs).with_forecast(forecast).run(600);
        assert!(rates[0] > 29.5 && rates[1] > 98.0, "{rates:?}");
    }
}

#[test]
fn a_rate_that_the_first_path_cannot_use_goes_back_to_the_others() {
    let mut network = Network::new(100.0, &[70.0, 1e3], vec![job(0, High, LARGE), job(1, Low, LARGE)]);
    let rates = network.run(300);
    assert!(rates[0] > 62.0 && rates[0] + rates[1] > 96.0, "{rates:?}");
}

#[test]
fn caps_follow_a_bottleneck_that_moves() {
    let mut network = Network::new(100.0, &[1e3; 2], vec![job(0, High, LARGE), job(1, Low, LARGE)]);
    network.run(20);
    (network.uplink, network.paths[0]) = (1e3, 20.0);
    network.run(15);
    assert!(network.run(120)[1] > 900.0);
}

#[test]
fn caps_end_with_the_job_that_needed_them() {
    let mut network = Network::new(100.0, &[1e3; 2], vec![job(0, Low, LARGE), job(1, High, LARGE)]);
    network.run(20);
    assert!(network.shares[0].cap.is_some());
    network.queue.jobs.pop();
    network.run(1);
    assert_eq!(network.shares, [Share::default()]);
}

#[test]
fn deadlines_with_a_quarter_to_spare_are_met_from_a_cold_start() {
    for paths in [[0, 0, 0], [0, 1, 2], [1, 0, 0]] {
        for has_bulk in [false, true] {
            // The promise of the latest deadline rests on a forecast that is far too low.
            let mut jobs = vec![
                promised(job(paths[0], Normal, 1e3), 37.5),
                due(job(paths[1], Normal, 1e3), 25.0),
                due(job(paths[2], Normal, 1e3), 12.5),
            ];
            jobs.extend(has_bulk.then(|| job(3, Normal, LARGE)));
            let mut network = Network::new(100.0, &[1e3; 4], jobs).with_forecast(40.0);
            let total: f64 = network.run(29).iter().sum();
            network.run(9);
            assert_eq!(network.met(), [true; 3], "{paths:?} {has_bulk}");
            assert!(total > 95.0, "{paths:?} {has_bulk}: {total}");
        }
    }
}

#[test]
fn deadlines_on_separate_paths_do_not_wait_for_each_other() {
    let jobs = (0..3).map(|path| due(job(path, Normal, 5e3), 63.0 + path as f64)).collect();
    let mut network = Network::new(300.0, &[100.0; 3], jobs);
    network.run(66);
    assert_eq!(network.met(), [true; 3]);
}

#[test]
fn a_deadline_whose_peer_is_silent_does_not_hold_the_link() {
    let jobs = vec![due(job(0, High, 9e3), 100.0), job(1, Low, LARGE)];
    let rates = Network::new(100.0, &[0.0, 1e3], jobs).run(90);
    assert!(rates[1] > 85.0, "{rates:?}");
}

#[test]
fn the_earliest_deadline_keeps_the_link_when_its_rate_halves() {
    let jobs = vec![due(job(0, Normal, 3.3e3), 70.0), due(job(1, Normal, 3e3), 150.0), job(2, Normal, LARGE)];
    let mut network = Network::new(100.0, &[1e3; 3], jobs);
    network.run(15);
    network.uplink = 50.0;
    network.run(135);
    assert_eq!(network.met(), [true; 2]);
}

#[test]
fn a_hub_that_is_faster_than_its_senders_loses_little() {
    let jobs = (0..10).map(|path| due(job(path, Normal, 5e3), 1e3 + path as f64)).collect();
    let rates = Network::new(1e3, &[10.0; 10], jobs).run(300);
    assert!(rates.iter().sum::<f64>() > 93.0, "{rates:?}");
}

#[test]
fn a_near_deadline_without_slack_borrows_the_floor() {
    for (due_in_s, floor) in [(103.0, 0.0), (1030.0, 5.0)] {
        let jobs = vec![due(job(0, Normal, 97.0 * due_in_s), due_in_s), job(1, Normal, LARGE)];
        let mut network = Network::new(100.0, &[1e3; 2], jobs);
        network.run(40);
        let measured = network.run(10);
        assert!((measured[1] - floor).abs() < 1.0, "{due_in_s}: {measured:?}");
    }
}

/// The link is too slow for the deadline if the other path takes any of it.
#[test]
fn a_link_that_slows_down_gradually_is_not_taken_for_the_bottleneck_of_a_path() {
    let jobs = vec![promised(job(0, Normal, 1.95e3), 25.0), due(job(1, Normal, 1e3), 60.0)];
    let mut network = Network::new(100.0, &[1e3; 2], jobs);
    network.run(12);
    for _ in 0..13 {
        network.uplink = (0.85 * network.uplink).max(60.0);
        network.run(1);
    }
    assert!(network.queue.jobs[0].bytes_left <= 0.0, "{:?}", network.queue.jobs);
}

#[test]
fn a_promise_does_not_wait_for_a_lost_deadline_because_the_link_was_faster() {
    let jobs = vec![due(job(0, Normal, 2.9e3), 20.0), promised(job(1, Normal, 1.5e3), 28.0)];
    let mut network = Network::new(160.0, &[1e3; 2], jobs);
    network.run(8);
    network.uplink = 100.0;
    network.run(20);
    assert_eq!(network.met(), [false, true]);
}

#[test]
fn a_burst_does_not_count_as_attainable() {
    let mut network = Network::new(100.0, &[1e3], vec![job(0, Normal, LARGE)]);
    network.run(10);
    network.steering.record(&peer(0), 150.0);
    network.run(1);
    let attainable = network.steering.attainable(&peer(0), network.now_s);
    assert!((90.0..110.0).contains(&attainable), "{attainable}");
}

#[test]
fn a_near_deadline_gets_the_link_before_its_size_is_known() {
    for (due_in_s, is_capped) in [(15.0, true), (100.0, true), (3600.0, false)] {
        let mut network = Network::new(100.0, &[1e3; 2], vec![job(0, Normal, LARGE)]);
        network.run(10);
        network.queue.jobs.push(due(job(1, High, 0.0), due_in_s));
        let shares =
            network.steering.step(network.now_s + 0.1, &network.queue, &[peer(0), peer(1)], &SCHEDULER);
        assert_eq!(shares[0].cap.is_some_and(|cap| cap < 10.0), is_capped, "{due_in_s}: {shares:?}");
    }
}
