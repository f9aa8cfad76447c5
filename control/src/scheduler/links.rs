//! Builds the scheduler's queue from the jobs, the configured limits and the predictor's forecasts.
use std::sync::Arc;
use std::time::Duration;

use dwcp_config::{Config, Schedule, WeekTime};
use dwcp_scheduler::steering::Steering;
use dwcp_scheduler::{Deadline, FLOOR_SHARE, Forecast, Job, LinkCapacity, Path, Priority, Queue};

use super::claims::as_limit;
use crate::jobs::Outgoing;
use crate::peers::usage::PathUsage;
use crate::util::{Now, week_time};

/// A forecast in bytes per second, before any configured limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Estimate {
    pub(crate) low: f64,
    pub(crate) median: f64,
    /// The link was never full, so it may be much faster.
    pub(crate) is_lower_bound: bool,
}

/// The part of the uplink that the fleet's orders take, in bytes per second.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OrderLoad {
    /// The rate that promised orders need. It cannot be promised again.
    pub(crate) reserved_bytes_per_s: f64,
}

/// The other members with which the node shares its site's uplink.
#[derive(Debug, Clone, Default)]
pub(crate) struct SiteLoad {
    pub(crate) neighbours: usize,
    /// Their deadlines that admission must allow for.
    pub(crate) deadlines: Vec<Job>,
}

/// What is known about the node's links.
pub(crate) struct Links<'a> {
    pub(crate) config: &'a Config,
    pub(crate) now: Now,
    pub(crate) orders: OrderLoad,
    pub(crate) site: &'a SiteLoad,
    pub(crate) usage: Arc<PathUsage>,
    /// Returns the forecast over a horizon for the path to a peer, or for the uplink if the peer is `None`.
    pub(crate) forecast: &'a dyn Fn(Option<&str>, Duration) -> Option<Estimate>,
}

/// A queue, and the peer of each of its paths.
pub(super) struct NamedQueue {
    pub(super) queue: Queue,
    pub(super) peers: Vec<String>,
}

impl Links<'_> {
    /// The queue of `jobs`. Each link's `rate` is its present limit, and its forecast is for `horizon`.
    pub(super) fn queue(&self, jobs: &[&Outgoing], horizon: Duration, steering: &Steering) -> NamedQueue {
        let mut peers: Vec<String> = jobs.iter().map(|job| job.request.peer.clone()).collect();
        peers.sort_unstable();
        peers.dedup();
        let (times, now_s) = (self.times(horizon), self.now.uptime.as_secs_f64());
        let estimate = |peer: &String| {
            let estimate = (self.forecast)(Some(peer), horizon)?;
            let raised = LinkCapacity {
                rate: 0.0,
                forecast: Some(Forecast { low: estimate.low, median: estimate.median }),
            };
            let Forecast { low, median } =
                raised.expecting_at_least(steering.attainable(peer, now_s)).forecast?;
            // A path that runs at its limit is never full, but it is known to deliver that much.
            let limit = self.limit(Some(peer), times[0]).min(self.limit(None, times[0]));
            let is_at_limit = estimate.is_lower_bound && median >= AT_LIMIT * limit;
            Some(Forecast {
                low: if is_at_limit { low.max(STEADY * median.min(limit)) } else { low },
                median,
            })
        };
        let forecasts: Vec<Option<Forecast>> = peers.iter().map(estimate).collect();
        // The uplink is at least as fast as its fastest path.
        let measured = (self.forecast)(None, horizon).map(|it| Forecast { low: it.low, median: it.median });
        let uplink = (forecasts.iter().copied().chain([measured]).flatten())
            .reduce(|a, b| Forecast { low: a.low.max(b.low), median: a.median.max(b.median) });
        let path = |(peer, forecast): (&String, Option<Forecast>)| Path {
            link: self.link(Some(peer), forecast, &times),
            contention: 0.0,
        };
        let job =
            |job: &&Outgoing| self.job(job, peers.partition_point(|peer| *peer < job.request.peer), times[0]);
        let mut uplink = self.link(None, uplink, &times);
        let unreserved = |rate: f64| (rate - self.orders.reserved_bytes_per_s).max(FLOOR_SHARE * rate);
        uplink.forecast =
            uplink.forecast.map(|it| Forecast { low: unreserved(it.low), median: unreserved(it.median) });
        let queue = Queue {
            uplink,
            paths: peers.iter().zip(forecasts).map(path).collect(),
            jobs: jobs.iter().map(job).collect(),
        };
        NamedQueue { queue, peers }
    }

    /// The most that the limits of the node, the peer and the job allow on average over `horizon`.
    pub(super) fn mean_limit(&self, job: &Outgoing, horizon: Duration, capacity: f64) -> f64 {
        let (schedule, peer) = (own_schedule(job), Some(job.request.peer.as_str()));
        let limit = |time| limit_at(&schedule, time).min(self.limit(peer, time)).min(self.limit(None, time));
        mean(&self.times(horizon), |time| limit(time).min(capacity))
    }

    /// The time until the job's deadline, which is negative once it has passed.
    pub(super) fn due_in_s(&self, job: &Outgoing) -> Option<f64> {
        job.request.deadline.map(|deadline| (deadline.at_ms as f64 - self.now.unix_ms as f64) / 1000.0)
    }

    fn job(&self, job: &Outgoing, path: usize, now: WeekTime) -> Job {
        let due_in_s = self.due_in_s(job).filter(|due_in_s| *due_in_s > 0.0);
        let priority = match job.request.options.priority {
            // The rate that the deadline requires cannot be computed without a size.
            dwcp_api::Priority::Low if due_in_s.is_some() && !job.is_size_known => Priority::Normal,
            dwcp_api::Priority::Normal if due_in_s.is_some() && !job.is_size_known => Priority::High,
            dwcp_api::Priority::Low => Priority::Low,
            dwcp_api::Priority::Normal => Priority::Normal,
            dwcp_api::Priority::High => Priority::High,
        };
        Job {
            path,
            priority,
            bytes_left: job.bytes_left,
            bytes_total: job.bytes_total,
            rate_max: limit_at(&own_schedule(job), now),
            deadline: due_in_s.map(|due_in_s| Deadline { due_in_s, is_promised: job.is_promised }),
        }
    }

    fn link(&self, peer: Option<&str>, forecast: Option<Forecast>, times: &[WeekTime]) -> LinkCapacity {
        let limited = |rate: f64| mean(times, |time| self.limit(peer, time).min(rate));
        let forecast = forecast.map(|it| Forecast { low: limited(it.low), median: limited(it.median) });
        LinkCapacity { rate: self.limit(peer, times[0]), forecast }
    }

    /// The limit of a peer or of the node at this moment.
    pub(super) fn present_limit(&self, peer: Option<&str>) -> f64 {
        self.limit(peer, week_time(self.now.unix_ms / 1000))
    }

    /// The limit on what the uplinks in use receive together at this moment.
    pub(super) fn receive_limit(&self) -> Option<f64> {
        let time = week_time(self.now.unix_ms / 1000);
        self.usage.limit(&self.config.transport, None, time).map(|rate| rate as f64)
    }

    /// The configured limit of a peer, or of the node if `peer` is `None`, including that of the uplinks in use;
    /// infinity if there is none.
    fn limit(&self, peer: Option<&str>, time: WeekTime) -> f64 {
        let transport = &self.config.transport;
        let own = match peer {
            _ if !transport.enable_pacing => f64::INFINITY,
            Some(name) => (self.config.peers.iter().find(|peer| peer.name == name))
                .map_or(f64::INFINITY, |peer| limit_at(&peer.bandwidth_limit, time)),
            None => {
                limit_at(&transport.bandwidth_limit, time).min(as_limit(transport.pacing_rate.bytes_per_s()))
            }
        };
        own.min(as_limit(self.usage.limit(transport, peer, time).unwrap_or(0)))
    }

    /// The times at which schedules are sampled, starting now.
    fn times(&self, horizon: Duration) -> [WeekTime; SCHEDULE_SAMPLES] {
        let (now_s, samples) = (self.now.unix_ms / 1000, SCHEDULE_SAMPLES as u64);
        std::array::from_fn(|sample| week_time(now_s + horizon.as_secs() * sample as u64 / samples))
    }
}

fn own_schedule(job: &Outgoing) -> Schedule {
    // An invalid limit is rejected before it is stored.
    job.request.options.bandwidth_limit.parse().unwrap_or_default()
}

fn limit_at(schedule: &Schedule, time: WeekTime) -> f64 {
    as_limit(schedule.limit_at(time).map_or(0, dwcp_config::Rate::bytes_per_s))
}

fn mean(times: &[WeekTime], rate: impl Fn(WeekTime) -> f64) -> f64 {
    times.iter().map(|time| rate(*time)).sum::<f64>() / times.len() as f64
}

/// A prime, so that the samples of a horizon of whole days fall on different hours.
const SCHEDULE_SAMPLES: usize = 47;
/// A path counts as running at its limit once its rate reaches this fraction of the limit.
const AT_LIMIT: f64 = 0.8;
/// The minimum low forecast of a path that runs at its limit, as a fraction of its rate.
const STEADY: f64 = 0.9;
