//! Judges one deadline against the forecasts and the earlier promises, and explains the verdict.
use std::time::Duration;

use dwcp_api::{DeadlineState, Direction, TransferState};
use dwcp_scheduler::steering::Steering;
use dwcp_scheduler::{Bottleneck, Feasibility, Job, Queue, Quote, check_deadline};

use super::links::Links;
use crate::jobs::{Outgoing, Outlook, priority_class};

/// One deadline and its circumstances.
pub(super) struct Question<'a> {
    pub(super) job: &'a Outgoing,
    /// The jobs of the same direction. They may include `job`.
    pub(super) jobs: &'a [Outgoing],
    /// The time until the deadline. It is positive.
    pub(super) due_in_s: f64,
}

pub(super) fn judge(question: &Question, links: &Links, steering: &Steering) -> Outlook {
    let Question { job, jobs, due_in_s } = *question;
    let horizon = Duration::from_secs_f64(due_in_s);
    let (quote, queue) = check(question, links, steering);
    let (path, site) = match job.request.direction {
        Direction::Send => (format!("the path to {}", job.request.peer), "this node's uplink"),
        Direction::Fetch => (format!("the path from {}", job.request.peer), "this node's downlink"),
    };
    let bottleneck = match quote.bottleneck {
        Bottleneck::EarlierPromises => "the bandwidth that earlier deadlines leave",
        Bottleneck::RateLimit => "the transfer's bandwidth limit",
        Bottleneck::Uplink if queue.uplink.rate.is_finite() || queue.paths.len() > 1 => site,
        Bottleneck::Uplink | Bottleneck::Path => &path,
    };
    let need = format!("it needs {}", megabits(job.bytes_left / due_in_s));
    let limit = links.mean_limit(job, horizon, f64::INFINITY);
    let is_over_limit = job.bytes_left > limit * due_in_s;
    let forecast = (links.forecast)(Some(&job.request.peer), horizon);
    let was_never_full = forecast.is_some_and(|it| it.is_lower_bound);
    let site_rate = forecast.map_or(0.0, |it| it.median) * (links.site.neighbours + 1) as f64;
    let may_fit_site = links.site.neighbours > 0 && job.bytes_left <= site_rate * due_in_s;
    // A job that waits for an earlier deadline will become faster, so its present rate says little.
    let is_earlier = |other: &Outgoing| links.due_in_s(other).is_some_and(|due| 0.0 < due && due < due_in_s);
    let is_before = |other: &Job| other.deadline.is_some_and(|it| it.due_in_s < due_in_s);
    let waits = || jobs.iter().any(is_earlier) || links.site.deadlines.iter().any(is_before);
    let slow_s = job.ends_after_s.filter(|&end_s| end_s > due_in_s && !waits());
    let too_slow = slow_s.map(|end_s| {
        (DeadlineState::AtRisk, format!("{need}, but is running at {}", megabits(job.bytes_left / end_s)))
    });
    let is_refused =
        is_over_limit || matches!(quote.feasibility, Feasibility::AtRisk | Feasibility::Infeasible);
    let (state, reason) = match quote.feasibility {
        // Compression may still make the job fit, so a refusal needs a sample of its data.
        _ if is_refused && !job.size.is_ratio_known => {
            (DeadlineState::Unknown, "it is not known yet how well its data compresses".to_owned())
        }
        // Configured limits are certain, so they refute a deadline even without a forecast.
        _ if is_over_limit => {
            (DeadlineState::Infeasible, format!("{need}, but the bandwidth limits allow {}", megabits(limit)))
        }
        // The forecast is only a lower bound, so it cannot show that the path is too slow.
        Feasibility::Infeasible if was_never_full && quote.bottleneck != Bottleneck::EarlierPromises => {
            too_slow.unwrap_or_else(|| {
                (DeadlineState::Unknown, format!("{need}, and {path} has not been measured at that rate yet"))
            })
        }
        // The forecast may show only the share that the node got beside neighbours that will now yield.
        Feasibility::Infeasible if may_fit_site && quote.bottleneck != Bottleneck::EarlierPromises => {
            let reason = "which is too much unless the other members of the site give way";
            (DeadlineState::AtRisk, format!("{need}, {reason}"))
        }
        Feasibility::Infeasible => {
            (DeadlineState::Infeasible, format!("{need}, which is too much for {bottleneck}"))
        }
        // A partial transfer misses its deadline. It is not refused, because the other entries are still wanted.
        _ if job.size.failures > 0 => {
            let reason = format!("{} of its entries cannot be read or written", job.size.failures);
            (DeadlineState::AtRisk, reason)
        }
        // A scan can only add bytes, so an incomplete size is enough to refuse a deadline, but not to promise it.
        _ if !job.is_size_known => {
            (DeadlineState::Unknown, "its size is not known until the scan ends".to_owned())
        }
        Feasibility::Unknown => (DeadlineState::Unknown, format!("{path} has not been measured yet")),
        _ if matches!(job.state, TransferState::Paused | TransferState::Interrupted) => {
            (DeadlineState::AtRisk, format!("the transfer is {}", job.state.name()))
        }
        _ if !job.is_running && job.state != TransferState::Finishing => {
            (DeadlineState::AtRisk, "the transfer is waiting to start".to_owned())
        }
        Feasibility::AtRisk => {
            (DeadlineState::AtRisk, format!("{need}, which may be too much for {bottleneck}"))
        }
        Feasibility::Promised => too_slow.unwrap_or((DeadlineState::Feasible, String::new())),
    };
    let earliest_s =
        if job.is_size_known && state != DeadlineState::Unknown { quote.earliest_s } else { None };
    Outlook {
        state,
        is_size_known: job.is_size_known && (job.size.is_ratio_known || state == DeadlineState::Feasible),
        earliest_ms: earliest_s.map(|in_s| links.now.unix_ms.saturating_add((in_s * 1000.0).ceil() as u64)),
        reason: Some(reason).filter(|reason| !reason.is_empty()),
    }
}

/// Checks the deadline beside the earlier promises, and returns their queue too. A new promise must hold at the
/// pessimistic sizes and behind the earlier deadlines, and a deadline is infeasible only at the expected sizes.
fn check(question: &Question, links: &Links, steering: &Steering) -> (Quote, Queue) {
    let Question { job, jobs, due_in_s } = *question;
    let is_reserved =
        |other: &&Outgoing| other.is_promised && other.id != job.id && other.state != TransferState::Paused;
    let reserved: Vec<&Outgoing> = jobs.iter().filter(is_reserved).chain([job]).collect();
    let mut expected = planned_queue(&reserved, due_in_s, links, steering);
    let check_last = |queue: &mut Queue| {
        let candidate = queue.jobs.swap_remove(queue.jobs.len() - 1);
        check_deadline(queue, &candidate, due_in_s)
    };
    let likely = check_last(&mut expected);
    // An existing promise needs no margins.
    if job.is_promised && likely.feasibility == Feasibility::Promised {
        return (likely, expected);
    }
    // A promise would take the link from an earlier deadline if both did not fit.
    let goes_first = |other: &&Outgoing| {
        let is_earlier = links.due_in_s(other).is_some_and(|due| 0.0 < due && due < due_in_s);
        let priority = |job: &Outgoing| priority_class(job.request.options.priority);
        is_earlier && other.is_running && !other.is_promised && priority(other) >= priority(job)
    };
    let planned: Vec<&Outgoing> = jobs.iter().filter(goes_first).chain(reserved).collect();
    let mut worst = planned_queue(&planned, due_in_s, links, steering);
    for (outgoing, job) in planned.iter().zip(&mut worst.jobs) {
        let expected_bytes = job.bytes_left;
        // Compression saves time only as long as the encoder keeps up with the link.
        let forecast = worst.paths[job.path].link.forecast;
        let capacity = forecast.map_or(0.0, |forecast| forecast.low);
        let encoding_bytes = outgoing.size.payload_left * (capacity / ENCODING_BYTES_PER_S).min(1.0);
        job.bytes_left = job.bytes_left.max(outgoing.size.left_high).max(encoding_bytes);
        // Neighbours resume while a job's last bytes are still queued, so beside them a short job loses as much as a long one.
        job.bytes_left = if links.site.neighbours > 0 && outgoing.id == question.job.id {
            job.bytes_left + HANDOVER_S * capacity
        } else {
            with_handover(job.bytes_left, capacity)
        };
        // Admission ignores a job that is clearly late, so the margins must not make another job look that late.
        if outgoing.id != question.job.id
            && let Some(deadline) = job.deadline
        {
            let timely_bytes = deadline.due_in_s * capacity.min(job.rate_max);
            // Steering still serves a deadline that is only somewhat late, so that job may keep the link until then.
            let median = forecast.map_or(0.0, |forecast| forecast.median).min(job.rate_max);
            let is_served = expected_bytes <= SERVED_LATENESS_MAX * deadline.due_in_s * median;
            let is_counted = is_served && !deadline.is_promised;
            let bytes_max = if is_counted { timely_bytes } else { timely_bytes.max(expected_bytes) };
            job.bytes_left = job.bytes_left.min(bytes_max);
        }
        job.deadline.iter_mut().for_each(|deadline| deadline.is_promised = true);
    }
    // A neighbour may use another link, so its deadlines can prevent a promise, but never make a deadline infeasible.
    let priority = priority_class(job.request.options.priority);
    let capacity = worst.uplink.forecast.map_or(0.0, |forecast| forecast.low);
    let counts = |other: &&Job| {
        other.is_promised()
            || other.priority >= priority && other.deadline.is_some_and(|it| it.due_in_s < due_in_s)
    };
    let with_handover = |other: &Job| Job { bytes_left: with_handover(other.bytes_left, capacity), ..*other };
    worst.reserve_for_neighbours(links.site.deadlines.iter().filter(counts).map(with_handover));
    let safe = check_last(&mut worst);
    let quote = match (likely.feasibility, safe.feasibility) {
        (Feasibility::Promised, Feasibility::Promised) => safe,
        (Feasibility::Promised, _) => Quote { feasibility: Feasibility::AtRisk, ..safe },
        (Feasibility::AtRisk | Feasibility::Infeasible | Feasibility::Unknown, _) => {
            Quote { earliest_s: safe.earliest_s, ..likely }
        }
    };
    (quote, expected)
}

/// The queue of `planned` at the expected sizes, with the forecasts for the next `due_in_s`.
fn planned_queue(planned: &[&Outgoing], due_in_s: f64, links: &Links, steering: &Steering) -> Queue {
    let mut expected = links.queue(planned, Duration::from_secs_f64(due_in_s), steering).queue;
    for (outgoing, job) in planned.iter().zip(&mut expected.jobs) {
        // A job's own schedule counts with its mean until that job's deadline.
        if outgoing.request.options.bandwidth_limit.is_empty() {
            continue;
        }
        let Some(deadline) = job.deadline else {
            continue;
        };
        let capacity =
            expected.paths[job.path].link.forecast.map_or(f64::INFINITY, |forecast| forecast.median);
        job.rate_max = links.mean_limit(outgoing, Duration::from_secs_f64(deadline.due_in_s), capacity);
    }
    expected
}

fn with_handover(bytes: f64, capacity: f64) -> f64 {
    bytes + (HANDOVER_S * capacity).min(HANDOVER_SHARE_MAX * bytes)
}

fn megabits(bytes_per_s: f64) -> String {
    let megabits = bytes_per_s * 8e-6;
    format!("{megabits:.*} Mbit/s", if megabits < 1.0 { 3 } else { 1 })
}

/// The time that each job loses while other jobs drain their queues and rate control takes up the freed capacity.
pub(super) const HANDOVER_S: f64 = 3.0;
/// A short job loses at most this share of its own time.
const HANDOVER_SHARE_MAX: f64 = 0.5;
/// A deadline that needs more than this multiple of its time is certain to be given up.
const SERVED_LATENESS_MAX: f64 = 1.5;
/// A promise counts on no more than this from reading and compressing, which one slow core achieves.
const ENCODING_BYTES_PER_S: f64 = 100e6;
