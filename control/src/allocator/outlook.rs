//! Judges one deadline against the forecasts and the earlier promises, and explains the verdict.
use std::time::Duration;

use dwcp_api::{DeadlineState, TransferState};
use dwcp_learn::allocator::steering::Steering;
use dwcp_learn::allocator::{Bottleneck, Feasibility, check_deadline};

use super::links::Links;
use crate::jobs::{Outgoing, Outlook};

/// One deadline and its circumstances.
pub(super) struct Question<'a> {
    pub(super) job: &'a Outgoing,
    /// All jobs, including `job`.
    pub(super) jobs: &'a [Outgoing],
    /// The time until the deadline. It is positive.
    pub(super) due_in_s: f64,
    /// The job's recent rate on the wire, if it has run for long enough and no earlier deadline is ahead of it.
    pub(super) rate: Option<f64>,
}

pub(super) fn judge(question: &Question, links: &Links, steering: &Steering) -> Outlook {
    let Question { job, jobs, due_in_s, rate } = *question;
    let (peer, horizon) = (&job.request.peer, Duration::from_secs_f64(due_in_s));
    let is_reserved =
        |other: &&Outgoing| other.is_promised && other.id != job.id && other.state != TransferState::Paused;
    let planned: Vec<&Outgoing> = jobs.iter().filter(is_reserved).chain([job]).collect();
    let mut queue = links.queue(&planned, horizon, steering).queue;
    for (outgoing, job) in planned.iter().zip(&mut queue.jobs) {
        // A job's own schedule counts with its mean until that job's deadline.
        let Some(deadline) = job.deadline.filter(|_| !outgoing.request.options.bandwidth_limit.is_empty())
        else {
            continue;
        };
        let capacity = queue.paths[job.path].link.forecast.map_or(f64::INFINITY, |forecast| forecast.median);
        job.rate_max = links.mean_limit(outgoing, Duration::from_secs_f64(deadline.due_in_s), capacity);
    }
    let candidate = queue.jobs.swap_remove(planned.len() - 1);
    let quote = check_deadline(&queue, &candidate, due_in_s);
    let bottleneck = match quote.bottleneck {
        Bottleneck::EarlierPromises => "the bandwidth that earlier deadlines leave".to_owned(),
        Bottleneck::RateLimit => "the transfer's bandwidth limit".to_owned(),
        Bottleneck::Uplink if queue.uplink.rate.is_finite() || queue.paths.len() > 1 => {
            "this node's uplink".to_owned()
        }
        Bottleneck::Uplink | Bottleneck::Path => format!("the path to {peer}"),
    };
    let need = format!("it needs {}", megabits(job.bytes_left / due_in_s));
    let limit = links.mean_limit(job, horizon, f64::INFINITY);
    let was_never_full =
        (links.forecast)(Some(peer), horizon).is_some_and(|estimate| estimate.is_lower_bound);
    let slow_rate = rate.filter(|rate| job.bytes_left > rate * due_in_s);
    let too_slow = |rate| (DeadlineState::AtRisk, format!("{need}, but is running at {}", megabits(rate)));
    let (state, reason) = match quote.feasibility {
        _ if job.bytes_left > limit * due_in_s => {
            (DeadlineState::Infeasible, format!("{need}, but the bandwidth limits allow {}", megabits(limit)))
        }
        Feasibility::Infeasible if was_never_full && quote.bottleneck != Bottleneck::EarlierPromises => {
            slow_rate.map_or_else(
                || {
                    (
                        DeadlineState::Unknown,
                        format!("{need}, and the path to {peer} has not been measured at that rate yet"),
                    )
                },
                too_slow,
            )
        }
        Feasibility::Infeasible => {
            (DeadlineState::Infeasible, format!("{need}, which is too much for {bottleneck}"))
        }
        _ if !job.is_size_known => {
            (DeadlineState::Unknown, "its size is not known until the scan ends".to_owned())
        }
        Feasibility::Unknown => {
            (DeadlineState::Unknown, format!("the path to {peer} has not been measured yet"))
        }
        _ if matches!(job.state, TransferState::Paused | TransferState::Interrupted) => {
            (DeadlineState::AtRisk, format!("the transfer is {}", job.state.name()))
        }
        _ if !job.is_running && job.state != TransferState::Finishing => {
            (DeadlineState::AtRisk, "the transfer is waiting to start".to_owned())
        }
        Feasibility::AtRisk => {
            (DeadlineState::AtRisk, format!("{need}, which may be too much for {bottleneck}"))
        }
        Feasibility::Promised => slow_rate.map_or((DeadlineState::Feasible, String::new()), too_slow),
    };
    let earliest_s = quote.earliest_s.filter(|_| job.is_size_known && state != DeadlineState::Unknown);
    Outlook {
        state,
        is_size_known: job.is_size_known,
        earliest_ms: earliest_s.map(|in_s| links.now.unix_ms.saturating_add((in_s * 1000.0).ceil() as u64)),
        reason: Some(reason).filter(|reason| !reason.is_empty()),
    }
}

fn megabits(bytes_per_s: f64) -> String {
    let megabits = bytes_per_s * 8e-6;
    format!("{megabits:.*} Mbit/s", if megabits < 1.0 { 3 } else { 1 })
}
