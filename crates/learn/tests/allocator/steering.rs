//! Tests of the feedback loop on a fluid network with noisy, delayed measurements.

use dwcp_learn::allocator::Priority::{High, Low, Normal};
use dwcp_learn::allocator::steering::{Sample, Share, Steering};
use dwcp_learn::allocator::{Job, Link, Path, Queue, Rule, Weights};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::queues::{due, job};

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

impl Network {
    fn new(uplink: f64, paths: &[f64], jobs: Vec<Job>) -> Self {
        let link = Link { rate: f64::INFINITY, forecast: None };
        let queue = Queue { uplink: link, paths: vec![Path { link, contention: 0.0 }; paths.len()], jobs };
        let (shares, rng) = (vec![Share::default(); queue.jobs.len()], StdRng::seed_from_u64(1));
        Self { uplink, paths: paths.to_vec(), queue, steering: Steering::default(), shares, now_s: 0.0, rng }
    }

    fn with_forecast(mut self, rate: f64) -> Self {
        self.queue.uplink.forecast = Link::steady(rate).forecast;
        self.queue.paths.iter_mut().for_each(|path| path.link.forecast = Link::steady(rate).forecast);
        self
    }

    /// Runs for `seconds` and returns the mean rate of each job.
    fn run(&mut self, seconds: u32) -> Vec<f64> {
        let peers: Vec<String> = (0..self.paths.len()).map(|path| format!("peer{path}")).collect();
        let mut means = vec![0.0; self.queue.jobs.len()];
        for _ in 0..seconds {
            let mut delivered = vec![0.0; peers.len()];
            let rates = self.rates();
            for ((job, rate), mean) in self.queue.jobs.iter_mut().zip(rates).zip(&mut means) {
                job.bytes_left -= rate;
                job.deadline.iter_mut().for_each(|deadline| deadline.due_in_s -= 1.0);
                delivered[job.path] += rate;
                *mean += rate / f64::from(seconds);
            }
            self.now_s += 1.0;
            self.shares =
                self.steering.step(self.now_s, &self.queue, &peers, &Rule::Index(Weights::HEURISTIC));
            for (peer, rate) in peers.iter().zip(delivered) {
                let rate = rate * self.rng.random_range(0.97..1.03);
                self.steering.observe(peer, Sample { at_s: self.now_s, rate, is_starting: false });
            }
        }
        means
    }

    /// Progressive filling, in steps of a thousandth of the total capacity.
    fn rates(&self) -> Vec<f64> {
        let jobs = &self.queue.jobs;
        let weight = |at: usize| self.shares[at].weight.map_or(jobs[at].priority.share(), f64::from);
        let step = self.uplink.min(self.paths.iter().sum()) / 1000.0;
        let (mut rates, mut used) = (vec![0.0; jobs.len()], vec![0.0; self.paths.len()]);
        for _ in 0..1000 {
            let can_grow = |at: &usize| {
                let cap = self.shares[*at].cap.unwrap_or(f64::INFINITY).min(jobs[*at].bytes_left);
                rates[*at] < cap && used[jobs[*at].path] < self.paths[jobs[*at].path]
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
    assert!(rates[0] > 65.0 && rates[0] + rates[1] > 96.0, "{rates:?}");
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
