//! The pauses of a watch after failed transfers.
use std::time::Duration;

use dwcp_abi::ipc::BatchOutcome;

/// The pause after a transfer that has not succeeded, and after this many retries that have not either.
pub(crate) fn retry_pause(outcome: BatchOutcome, failed_retries: u32) -> Duration {
    if matches!(outcome, BatchOutcome::Partial | BatchOutcome::OverMaxDelete) {
        backoff(PARTIAL_RETRY_MIN, 4, failed_retries).min(PARTIAL_RETRY_MAX)
    } else {
        failure_pause(failed_retries)
    }
}

/// The pause after a transfer that has failed as a whole, and after this many earlier pauses.
pub(crate) fn failure_pause(earlier_pauses: u32) -> Duration {
    backoff(INTERVAL_MIN, 2, earlier_pauses).min(PAUSE_MAX)
}

fn backoff(first: Duration, factor: u32, count: u32) -> Duration {
    first.saturating_mul(factor.saturating_pow(count))
}

/// Each batch is a record in both nodes' history, so their rate is limited.
pub(crate) const INTERVAL_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PARTIAL_RETRY_MIN: Duration = Duration::from_secs(5);
const PARTIAL_RETRY_MAX: Duration = Duration::from_secs(15 * 60);
