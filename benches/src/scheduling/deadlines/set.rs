//! Draws a set of deadlines, and the links that it runs on, from a seed.
use std::num::NonZeroU64;

use serde_json::{Value, json};

use crate::harness::link::PAYLOAD_SHARE;
use crate::runner::setting;

/// Three jobs between site 0, whose link is the bottleneck, and other sites.
pub(crate) struct Set {
    pub(crate) seed: u64,
    pub(crate) shape: Shape,
    /// In the order of their deadlines.
    pub(crate) jobs: Vec<Job>,
    /// The other end of a transfer without a deadline that outlasts the jobs.
    pub(crate) bulk_site: Option<usize>,
    /// That transfer starts this long before the jobs, and needs the link for this long.
    pub(crate) bulk_lead_s: f64,
    pub(crate) bulk_s: f64,
    pub(crate) end: End,
    /// The configuration of every node, beyond the defaults.
    pub(crate) settings: Value,
    /// The mean rate of every link.
    pub(crate) bits_per_s: u64,
    /// The bottleneck's rate in each [`STEP_S`] from the start, relative to that mean. The last one holds.
    pub(crate) factors: Vec<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    OneSender,
    OneReceiver,
    /// Site 0 has one sender for each of the other sites.
    Neighbours,
}

/// When a trial ends.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum End {
    /// Each job has ended or is clearly late.
    Decided,
    /// Each job and the bulk transfer have ended.
    Finished,
    /// This many seconds have passed.
    After(f64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    Constant,
    Varying,
}

/// Times are in seconds from the first submission.
pub(crate) struct Job {
    /// The end that is not site 0.
    pub(crate) site: usize,
    pub(crate) is_order: bool,
    pub(crate) bytes: u64,
    pub(crate) submitted_s: f64,
    /// When the job ends under earliest deadline first on a link without overhead but that of TCP/IP.
    pub(crate) best_s: f64,
    pub(crate) due_s: f64,
}

impl Set {
    pub(crate) fn draw(seed: u64, links: Links) -> Self {
        let mut uniform = uniform_numbers(seed);
        let mut set = Self {
            seed,
            shape: if uniform(0.0, 1.0) < 0.5 { Shape::OneSender } else { Shape::OneReceiver },
            jobs: Vec::new(),
            bulk_site: (uniform(0.0, 1.0) < BULK_SHARE).then(|| uniform(1.0, SITES as f64) as usize),
            bits_per_s: setting("DWCP_BENCH_MBIT", 8).max(1) * 1_000_000,
            factors: vec![1.0],
            bulk_lead_s: BULK_LEAD_S,
            bulk_s: 0.0,
            end: End::Decided,
            settings: json!({}),
        };
        let mean_s = setting("DWCP_BENCH_SECONDS", 12).max(1) as f64;
        for _ in 0..JOBS {
            set.jobs.push(Job {
                site: uniform(1.0, SITES as f64) as usize,
                is_order: uniform(0.0, 1.0) < ORDER_SHARE,
                bytes: (set.goodput() * mean_s * uniform(2.0 / 3.0, 4.0 / 3.0)) as u64,
                submitted_s: uniform(0.0, SUBMISSION_S),
                best_s: 0.0,
                due_s: 0.0,
            });
        }
        if links == Links::Varying {
            let mut level = 0.0;
            let next = |_| {
                level = PERSISTENCE * level + uniform(-LEVEL_STEP_MAX, LEVEL_STEP_MAX);
                f64::exp(level)
            };
            set.factors = (0..STEPS).map(next).collect();
        }
        let start_s = set.jobs[0].submitted_s;
        let mut bytes = 0;
        for at in 0..JOBS {
            bytes += set.jobs[at].bytes;
            set.jobs[at].best_s = start_s + set.time_for_s(bytes);
            set.jobs[at].due_s = SPARE * set.jobs[at].best_s;
        }
        set.bulk_s = set.jobs[JOBS - 1].due_s;
        set
    }

    /// The set of a seed, with each job at another sender of site 0.
    pub(crate) fn of_neighbours(seed: u64) -> Self {
        let mut set =
            Self { shape: Shape::Neighbours, end: End::Finished, ..Self::draw(seed, Links::Constant) };
        let first = set.jobs[0].site;
        for (at, job) in set.jobs.iter_mut().enumerate() {
            job.site = 1 + (first + at) % (SITES - 1);
        }
        // Beside the jobs, the bulk transfer never gets more than this share of their time.
        set.bulk_s /= 2.0;
        set
    }

    /// One send to site 2 that needs `share` of the link for `due_s`, beside a bulk transfer to site 1 that has settled.
    pub(crate) fn of_pair(seed: u64, shape: Shape, bits_per_s: u64, due_s: f64, share: f64) -> Self {
        let mut set = Self { shape, bits_per_s, bulk_site: Some(1), ..Self::draw(seed, Links::Constant) };
        let best_s = share * due_s;
        let bytes = (set.goodput() * best_s) as u64;
        set.jobs = vec![Job { site: 2, is_order: false, bytes, submitted_s: 0.0, best_s, due_s }];
        set.bulk_lead_s = uniform_numbers(!seed)(SETTLED_S, SETTLED_S + 1.0);
        set.bulk_s = set.bulk_lead_s + best_s;
        set
    }

    /// The bottleneck's rate in a step.
    pub(crate) fn rate(&self, step: usize) -> NonZeroU64 {
        let factor = self.factors[step.min(self.factors.len() - 1)];
        NonZeroU64::new((self.bits_per_s as f64 * factor) as u64).unwrap_or(NonZeroU64::MIN)
    }

    /// The TCP payload that a link carries at its mean rate, in bytes per second.
    pub(crate) fn goodput(&self) -> f64 {
        self.bits_per_s as f64 / 8.0 * PAYLOAD_SHARE
    }

    /// The time in which the bottleneck carries `bytes`.
    fn time_for_s(&self, bytes: u64) -> f64 {
        let mut left = bytes as f64;
        let mut step = 0;
        loop {
            let rate = self.rate(step).get() as f64 / 8.0 * PAYLOAD_SHARE;
            if left <= rate * STEP_S {
                return step as f64 * STEP_S + left / rate;
            }
            left -= rate * STEP_S;
            step += 1;
        }
    }
}

/// A function that draws numbers between two bounds.
pub(crate) fn uniform_numbers(seed: u64) -> impl FnMut(f64, f64) -> f64 {
    let mut stream = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
    move |low, high| {
        let mut bytes = [0; 4];
        stream.fill(&mut bytes);
        low + (high - low) * f64::from(u32::from_le_bytes(bytes)) / 2_f64.powi(32)
    }
}

pub(crate) const SITES: usize = 4;
pub(crate) const STEP_S: f64 = 2.0;
const JOBS: usize = 3;
/// Each deadline is this multiple of the job's best time.
const SPARE: f64 = 1.25;
const ORDER_SHARE: f64 = 0.4;
const BULK_SHARE: f64 = 0.4;
const BULK_LEAD_S: f64 = 2.0;
const SETTLED_S: f64 = 7.0;
/// The jobs are submitted within this time, so in any order.
const SUBMISSION_S: f64 = 0.5;
/// The logarithm of a varying rate is an AR(1) process with a time constant of 20 s and a standard deviation of a quarter.
const PERSISTENCE: f64 = 0.9;
const LEVEL_STEP_MAX: f64 = 0.2;
const STEPS: usize = 600;
