//! Formats the node's past sends as training data.
use dwcp_api::{Direction, Timestamp};

use crate::jobs::JobRecord;

/// The number of most recent jobs that are read for training.
pub(crate) const ARRIVALS_MAX: u16 = 10_000;

/// A CSV file with the time and size of each send, and no names or paths. `records` are newest first.
pub(crate) fn arrivals_csv(records: &[JobRecord]) -> String {
    let is_send = |record: &&JobRecord| {
        record.request.direction == Direction::Send && !record.request.options.is_dry_run()
    };
    let row = |record: &JobRecord| {
        format!("{},{}\n", Timestamp::from_unix_ms(record.created_ms), record.counts.bytes_total)
    };
    std::iter::once("TIMESTAMP,bytes\n".to_owned())
        .chain(records.iter().rev().filter(is_send).map(row))
        .collect()
}
