//! Counts blocked and failed work by kind and cause. A state machine keeps or derives a [`Tally`] of its own, and a
//! task reports to the node's [`WorkLog`]. `crate::unattended` adds them up.
mod log;

use std::collections::BTreeMap;
use std::fmt::Display;

use dwcp_api::{Timestamp, WorkReport};
use dwcp_member::ports;
use dwcp_outcome::CauseKind;

use crate::util::printable;
pub(crate) use log::{Obstacle, WorkLog};

/// What a node does without an operator. docs/runbook.md has a row for each name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Transfer,
    /// A transfer that a peer has started.
    Incoming,
    Watch,
    Order,
    Release,
    DataSet,
    /// A hook whose result no order reports.
    Hook,
    Tunnel,
    /// Reading and writing the files of any other work.
    Storage,
    /// Writing, pruning and backing up the node's own state.
    State,
    Certificate,
    Training,
    Traces,
    Webhook,
}

impl Work {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Transfer => "transfer",
            Self::Incoming => "incoming",
            Self::Watch => "watch",
            Self::Order => "order",
            Self::Release => "release",
            Self::DataSet => "dataset",
            Self::Hook => "hook",
            Self::Tunnel => "tunnel",
            Self::Storage => "storage",
            Self::State => "state",
            Self::Certificate => "certificate",
            Self::Training => "training",
            Self::Traces => "traces",
            Self::Webhook => "webhook",
        }
    }

    /// Describes one item of this work that is blocked or has failed. The message may come from a peer.
    pub(crate) fn trouble(self, cause: CauseKind, message: impl Display) -> Trouble {
        let message = printable(&message.to_string()).take(MESSAGE_CHARS_MAX).collect();
        Trouble { work: self, cause, message, count: 1, failed_ms: None }
    }
}

/// Items of one kind of work with one kind of cause.
#[derive(Debug, Clone)]
pub(crate) struct Trouble {
    work: Work,
    cause: CauseKind,
    message: String,
    count: u64,
    failed_ms: Option<u64>,
}

impl Trouble {
    /// Sets the time of a failure, in milliseconds since the Unix epoch.
    pub(crate) fn at(self, unix_ms: u64) -> Self {
        Self { failed_ms: Some(unix_ms), ..self }
    }

    /// Makes it stand for several items.
    pub(crate) fn times(self, count: u64) -> Self {
        Self { count, ..self }
    }
}

/// Sums by kind and cause. Both are enums, so the size is bounded.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tally(BTreeMap<(Work, CauseKind), Trouble>);

impl Tally {
    pub(crate) fn add(&mut self, added: Trouble) {
        let sum = self.0.entry((added.work, added.cause)).or_insert_with(|| added.clone().times(0));
        let count = sum.count.saturating_add(added.count);
        // Blocked work has no time, and so keeps its first example, which is usually the oldest item.
        if added.failed_ms > sum.failed_ms {
            *sum = added;
        }
        sum.count = count;
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        other.0.values().for_each(|sum| self.add(sum.clone()));
    }

    /// One report for each sum, with the latest failure first.
    pub(crate) fn reports(&self) -> Vec<WorkReport> {
        let mut sums: Vec<&Trouble> = self.0.values().collect();
        sums.sort_by_key(|sum| std::cmp::Reverse(sum.failed_ms));
        let report = |sum: &Trouble| WorkReport {
            kind: sum.work.name().to_owned(),
            cause: sum.cause.into(),
            count: sum.count,
            message: sum.message.clone(),
            failed_at: sum.failed_ms.map(Timestamp::from_unix_ms),
        };
        sums.into_iter().map(report).collect()
    }
}

impl From<ports::Trouble> for Trouble {
    fn from(trouble: ports::Trouble) -> Self {
        let work = match trouble.work {
            ports::Work::Order => Work::Order,
            ports::Work::Release => Work::Release,
            ports::Work::DataSet => Work::DataSet,
            ports::Work::Hook => Work::Hook,
            ports::Work::State => Work::State,
        };
        work.trouble(trouble.cause, trouble.message)
    }
}

const MESSAGE_CHARS_MAX: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_keep_the_latest_failure_in_any_order() {
        let mut tally = Tally::default();
        tally.add(Work::Transfer.trouble(CauseKind::Io, "other").at(1));
        tally.add(Work::Hook.trouble(CauseKind::Io, "first").at(2));
        tally.add(Work::Hook.trouble(CauseKind::Io, "last").at(4).times(3));
        tally.add(Work::Hook.trouble(CauseKind::Io, "second").at(3));
        let reports = tally.reports();
        let sums: Vec<_> = reports.iter().map(|report| (report.message.as_str(), report.count)).collect();
        assert_eq!(sums, [("last", 5), ("other", 1)]);
    }

    #[test]
    fn a_message_is_short_and_printable() {
        let message = Work::Order.trouble(CauseKind::Io, "a\x1b[2J\n".repeat(1000)).message;
        assert_eq!(message.chars().count(), MESSAGE_CHARS_MAX);
        assert!(!message.contains(char::is_control));
    }
}
