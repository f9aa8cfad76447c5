//! Decides when a node sends its summary, and what it says.

use super::Flow;
use super::summary::{DEADLINES_MAX, StatedDeadline, Summary};

#[derive(Clone, Debug, Default)]
pub(super) struct Speaker {
    last: Summary,
    sent_s: f64,
}

/// A summary that is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Announcement {
    /// What every neighbour should get.
    pub summary: Summary,
    /// Whether more than its numbers have changed.
    pub is_news: bool,
}

impl Speaker {
    /// Returns `summary` if it is due. After the last one that has content, the default is sent once.
    pub(super) fn poll(&mut self, now_s: f64, summary: Summary) -> Option<Announcement> {
        let is_news = !summary.has_shape_of(&self.last);
        if !is_news && (summary == Summary::default() || now_s - self.sent_s < INTERVAL_S) {
            return None;
        }
        (self.last, self.sent_s) = (summary.clone(), now_s);
        Some(Announcement { summary, is_news })
    }
}

/// The summary of `flows`. `is_served` takes an index into them.
pub(super) fn summarise(flows: &[Flow], is_served: impl Fn(usize) -> bool, is_yielding: bool) -> Summary {
    let state = |(at, Flow { work, job, rate }): (usize, &Flow)| {
        Some(StatedDeadline {
            work: *work,
            due_in_s: job.due_in_s()?,
            bytes_left: job.left(),
            bytes_total: job.bytes_total,
            priority: job.priority,
            is_promised: job.is_promised(),
            is_served: is_served(at),
            rate: *rate,
            rate_max: Some(job.rate_max).filter(|rate| rate.is_finite()),
        })
    };
    let mut deadlines: Vec<StatedDeadline> = flows.iter().enumerate().filter_map(state).collect();
    deadlines.sort_by(|a, b| b.is_served.cmp(&a.is_served).then(a.due_in_s.total_cmp(&b.due_in_s)));
    deadlines.truncate(DEADLINES_MAX);
    let bulk = flows.iter().filter(|flow| flow.job.due_in_s().is_none()).map(|flow| flow.job.priority).max();
    Summary { rate: flows.iter().map(|flow| flow.rate).sum(), bulk, is_yielding, deadlines }
}

/// Slightly less than a second, so that the rounds do not stretch it to two.
const INTERVAL_S: f64 = 0.9;
