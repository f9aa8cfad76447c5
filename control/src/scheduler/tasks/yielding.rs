//! Asks the MADDPG actor how much each busy path should yield to other senders behind its bottleneck, and returns the
//! caps for the scheduler. The guards are in `dwcp_scheduler::PathYield`. The heuristic never yields.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_api::{Direction, PeerPath};
use dwcp_inference::allocator::Observation;
use dwcp_inference::gate::{Fallback, Source};
use dwcp_inference::model::Component;
use dwcp_scheduler::{DECISION_INTERVAL_S, Deadline, Job, Measurement, PathYield, Priority};

use crate::jobs::Outgoing;
use crate::scheduler::SchedulerHandle;
use crate::util::{Clock, Now};

/// The state of the path to each peer.
#[derive(Default)]
pub(crate) struct Yielding {
    paths: BTreeMap<String, PathState>,
}

#[derive(Default)]
struct PathState {
    core: PathYield,
    /// The start of the present decision interval, if the path has jobs.
    since: Option<Duration>,
    /// The path's reports during that interval, and the time of the last report.
    reports: Vec<Measurement>,
    reported_ms: u64,
}

impl Yielding {
    /// Makes the decisions that are due, and returns the cap of each path that yields, in wire bytes per second.
    pub(crate) fn poll(
        &mut self,
        handle: &SchedulerHandle,
        jobs: &[Outgoing],
        paths: &BTreeMap<String, PeerPath>,
    ) -> BTreeMap<String, f64> {
        let clock = || handle.node.now().uptime;
        self.poll_at(handle.node.now(), jobs, paths, |jobs, observation| {
            factor(handle, jobs, observation, &clock)
        })
    }

    fn poll_at(
        &mut self,
        now: Now,
        jobs: &[Outgoing],
        paths: &BTreeMap<String, PeerPath>,
        factor: impl Fn(&[&Outgoing], &Observation) -> f64,
    ) -> BTreeMap<String, f64> {
        self.paths.retain(|peer, _| paths.contains_key(peer));
        let mut sending: BTreeMap<&str, Vec<&Outgoing>> = BTreeMap::new();
        for job in jobs.iter().filter(|job| job.is_running && job.request.direction == Direction::Send) {
            sending.entry(&job.request.peer).or_default().push(job);
        }
        for (peer, report) in paths {
            let state = self.paths.entry(peer.clone()).or_default();
            let Some(jobs) = sending.get(peer.as_str()) else {
                state.handle_idle(report);
                continue;
            };
            state.handle_report(report);
            if state.finish_interval(now.uptime) {
                let queue: Vec<Job> = jobs.iter().map(|job| to_job(job, now)).collect();
                let observation = state.core.observe(&queue);
                state.core.set_factor(observation.map_or(1.0, |observation| factor(jobs, &observation)));
            }
        }
        self.paths.iter().filter_map(|(peer, state)| Some((peer.clone(), state.core.cap()?))).collect()
    }
}

impl PathState {
    /// The next job starts without a cap, and the reports from before it do not count.
    fn handle_idle(&mut self, report: &PeerPath) {
        self.core.set_factor(1.0);
        self.since = None;
        self.reports.clear();
        self.reported_ms = report.measured_at.unix_ms();
    }

    fn handle_report(&mut self, report: &PeerPath) {
        let measured_ms = report.measured_at.unix_ms();
        // A round may see the same report as the last one.
        if std::mem::replace(&mut self.reported_ms, measured_ms) != measured_ms {
            self.reports.push(Measurement {
                rate: report.delivered_bytes_per_s as f64,
                queue_delay_s: f64::from(report.rtt_us.saturating_sub(report.rtt_min_us)) / 1e6,
                loss: report.resent_share,
            });
        }
    }

    /// If the decision interval is over, passes its mean measurement to the core and returns true. An interval without
    /// reports shows no queue, which lifts the cap.
    fn finish_interval(&mut self, now: Duration) -> bool {
        let elapsed_s = now.saturating_sub(*self.since.get_or_insert(now)).as_secs_f64();
        if elapsed_s < DECISION_INTERVAL_S {
            return false;
        }
        let reports = std::mem::take(&mut self.reports);
        let mean = |value: fn(&Measurement) -> f64| {
            reports.iter().map(value).sum::<f64>() / reports.len().max(1) as f64
        };
        let measurement = Measurement {
            rate: mean(|report| report.rate),
            queue_delay_s: mean(|report| report.queue_delay_s),
            loss: mean(|report| report.loss),
        };
        self.core.handle_measurement(measurement, elapsed_s);
        self.since = Some(now);
        true
    }
}

/// The factor of the acting rule. The model also runs in shadow mode, so that its time and its fallbacks are known
/// before it acts.
fn factor(handle: &SchedulerHandle, jobs: &[&Outgoing], observation: &Observation, clock: Clock<'_>) -> f64 {
    let choice = handle.models.allocator().for_jobs(jobs.iter().map(|job| job.id));
    let learned = choice.loaded.and_then(|loaded| {
        let start = clock();
        let factor = loaded.model.factor(observation);
        let took = clock().saturating_sub(start);
        handle.scheduler.inference_times.observe(took);
        let factor = if took > INFERENCE_TIME_MAX { Err(Fallback::Overrun) } else { factor };
        factor.inspect_err(|reason| handle.models.count_fallbacks(Component::Allocator, *reason, 1)).ok()
    });
    let learned = learned.filter(|_| choice.source == Source::Model);
    let acting = if learned.is_some() { Source::Model } else { Source::Heuristic };
    handle.models.count_decisions(Component::Allocator, acting, 1);
    learned.unwrap_or(1.0)
}

fn to_job(job: &Outgoing, now: Now) -> Job {
    let due_in_s = job.request.deadline.map(|deadline| (deadline.at_ms as f64 - now.unix_ms as f64) / 1000.0);
    Job {
        path: 0,
        priority: match job.request.options.priority {
            dwcp_api::Priority::Low => Priority::Low,
            dwcp_api::Priority::Normal => Priority::Normal,
            dwcp_api::Priority::High => Priority::High,
        },
        bytes_left: job.bytes_left,
        bytes_total: job.bytes_total,
        rate_max: f64::INFINITY,
        deadline: due_in_s.map(|due_in_s| Deadline { due_in_s, is_promised: job.is_promised }),
    }
}

const INFERENCE_TIME_MAX: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use dwcp_api::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::scheduler::tests::{at, job};
    use crate::util::fake_clock;

    fn report(now: Now, rate: u64, rtt_us: u32) -> BTreeMap<String, PeerPath> {
        let path = json!({"mode": "internet", "limit": "queue", "rtt_us": rtt_us, "rtt_min_us": 40_000,
            "resent_share": 0.0, "delivered_bytes_per_s": rate, "busy_lanes": 4, "mode_transitions": 0,
            "measured_at": Timestamp::from_unix_ms(now.unix_ms)});
        BTreeMap::from([("paris".to_owned(), serde_json::from_value(path).unwrap())])
    }

    #[test]
    fn a_path_is_capped_only_while_another_sender_fills_the_bottleneck() {
        let mut yielding = Yielding::default();
        let mut second = 0;
        let mut cap_after = |seconds: u64, jobs: &[Outgoing], rate, rtt_us| {
            let mut caps = BTreeMap::new();
            for _ in 0..seconds {
                caps = yielding.poll_at(at(second), jobs, &report(at(second), rate, rtt_us), |_, _| 0.1);
                second += 1;
            }
            caps.remove("paris")
        };
        let jobs = [job(1, 100.0, 3600)];
        assert_eq!(cap_after(11, &jobs, 1_000_000, 50_000), None, "the queue is its own");
        let cap = cap_after(5, &jobs, 500_000, 55_000).unwrap();
        assert!((99_000.0..=100_000.0).contains(&cap), "{cap}");
        assert_eq!(cap_after(20, &jobs, 99_000, 50_000), Some(cap));
        assert_eq!(cap_after(5, &jobs, 99_000, 40_100), None, "the other sender has finished");
        assert!(cap_after(5, &jobs, 500_000, 55_000).is_some());
        assert_eq!(cap_after(1, &[], 0, 0), None, "the job has ended");
    }

    #[test]
    fn the_actor_acts_only_in_learned_mode_and_within_its_time_limit() {
        let state = tempfile::tempdir().unwrap();
        let handle = crate::app::App::for_test(state.path()).scheduler;
        let without_deadline = [0.0, 0.0, 0.0, 0.0, 0.5, 0.1, 0.5, 1.0];
        let factor_after = |took| factor(&handle, &[], &without_deadline, &fake_clock(took));
        assert_eq!(factor_after(Duration::ZERO), 1.0);
        let mut config = dwcp_config::Config::default();
        config.ml.allocator = dwcp_config::MlMode::Learned;
        handle.models.configure(&config);
        let overruns =
            || handle.models.status(Component::Allocator).counters.fallbacks[Fallback::Overrun as usize];
        assert!(factor_after(INFERENCE_TIME_MAX) < 0.5);
        assert_eq!(overruns(), 0);
        assert_eq!(factor_after(INFERENCE_TIME_MAX + Duration::from_nanos(1)), 1.0);
        assert_eq!(overruns(), 1);
    }
}
