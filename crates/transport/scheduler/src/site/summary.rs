//! What a node tells the other members of its site. It travels as JSON, so the names of the fields are a wire format.

use serde::{Deserialize, Serialize};

use crate::queue::{Deadline, Job, Priority, bounded};

/// What one node sends over the site's uplink. The default says that it has nothing more to report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The rate of all its work.
    pub rate: f64,
    /// The highest priority of its work without a deadline.
    pub bulk: Option<Priority>,
    /// Whether some of its work gives way.
    pub is_yielding: bool,
    /// Its earliest deadlines. A receiver reads at most [`DEADLINES_MAX`].
    pub deadlines: Vec<StatedDeadline>,
}

/// One deadline of a [`Summary`].
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatedDeadline {
    /// What has the deadline.
    pub work: Work,
    /// The time that is left. It is relative, so that the members' clocks need not agree.
    pub due_in_s: f64,
    /// The wire bytes that remain.
    pub bytes_left: f64,
    /// The wire bytes of the whole job.
    pub bytes_total: f64,
    /// The priority class.
    pub priority: Priority,
    /// Whether the deadline is promised.
    pub is_promised: bool,
    /// Whether the deadline fits beside the site's others, as its owner sees them.
    pub is_served: bool,
    /// The rate that it achieves.
    pub rate: f64,
    /// The most that its limits allow.
    pub rate_max: Option<f64>,
}

/// Names a user of the uplink for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// A transfer of the node.
    Transfer(u64),
    /// A fetch that a peer has started.
    Fetch(u64),
    /// A part in an order.
    Order(u64),
}

impl Summary {
    /// Limits an untrusted summary to finite numbers and to few deadlines.
    pub(super) fn bounded(mut self) -> Self {
        self.deadlines.truncate(DEADLINES_MAX);
        self.deadlines.retain(|deadline| deadline.due_in_s > 0.0 && deadline.due_in_s <= DUE_MAX_S);
        self.rate = bounded(self.rate);
        for deadline in &mut self.deadlines {
            deadline.rate = bounded(deadline.rate).min(self.rate);
        }
        self
    }

    /// Whether the two differ only in numbers that change all the time.
    pub(super) fn has_shape_of(&self, other: &Self) -> bool {
        let shape = |it: &StatedDeadline| (it.work, it.priority, it.is_promised, it.is_served);
        (self.bulk, self.is_yielding) == (other.bulk, other.is_yielding)
            && self.deadlines.iter().map(shape).eq(other.deadlines.iter().map(shape))
    }
}

impl StatedDeadline {
    /// The job on `path`, as it probably is `age_s` after the statement.
    pub(super) fn job(&self, path: usize, age_s: f64) -> Job {
        Job {
            path,
            priority: self.priority,
            bytes_left: bounded(bounded(self.bytes_left) - self.rate * age_s),
            bytes_total: bounded(self.bytes_total),
            rate_max: self.rate_max.map_or(f64::INFINITY, bounded),
            deadline: Some(Deadline { due_in_s: self.due_in_s - age_s, is_promised: self.is_promised }),
        }
    }
}

/// The most deadlines in a summary.
pub const DEADLINES_MAX: usize = 16;
/// Ten years.
const DUE_MAX_S: f64 = 3.2e8;
