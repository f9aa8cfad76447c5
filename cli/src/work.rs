//! Describes a node's blocked and failed work, for `dwcp status` and `dwcp doctor`.
use std::time::SystemTime;

use dwcp_api::{Status, Timestamp, WorkReport};

use crate::output::plain;
use crate::units;

/// One line for each kind and cause of blocked work.
pub(crate) fn blocked(status: &Status) -> impl Iterator<Item = String> {
    status.blocked.iter().map(describe)
}

/// One line for each kind and cause that has had a failure within the last day.
pub(crate) fn failed(status: &Status) -> impl Iterator<Item = String> {
    let now_ms = Timestamp::from(SystemTime::now()).unix_ms();
    status.failed.iter().filter_map(move |report| {
        let age_s = now_ms.saturating_sub(report.failed_at?.unix_ms()) / 1000;
        (age_s < FAILURE_AGE_S_MAX).then(|| format!("{} ago, {}", units::seconds(age_s), describe(report)))
    })
}

pub(crate) fn describe(report: &WorkReport) -> String {
    let more = match report.count {
        0 | 1 => String::new(),
        count => format!(", {count} in all"),
    };
    format!("{} ({}{more})", plain(&report.message), report.cause.kind.name())
}

const FAILURE_AGE_S_MAX: u64 = 24 * 3600;
