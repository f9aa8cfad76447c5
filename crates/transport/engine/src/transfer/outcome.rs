//! The rules for ending a job that both sides share: outcomes, messages, timeouts and limits.
use alloc::vec::Vec;

use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::{ErrorCode, SEGMENT_BYTES, TreeOptions};
use dwcp_outcome::{Cause, list};

use crate::io::Time;

pub(super) const PEER_RESTARTED: &str = "the peer restarted";

/// The outcome of a job that either side aborts with this code.
pub(super) fn outcome_of(code: ErrorCode) -> Outcome {
    match code {
        ErrorCode::Busy | ErrorCode::Timeout | ErrorCode::Again => Outcome::Interrupted,
        ErrorCode::Draining => Outcome::Postponed,
        ErrorCode::NoSpace => Outcome::NoSpace,
        ErrorCode::Cancelled => Outcome::Cancelled,
        ErrorCode::Ok
        | ErrorCode::Forbidden
        | ErrorCode::NotFound
        | ErrorCode::Integrity
        | ErrorCode::Changed
        | ErrorCode::Io
        | ErrorCode::Protocol => Outcome::Failed,
    }
}

/// Encodes causes for a job's final frame.
pub(super) fn encode_causes(causes: &[Cause]) -> Vec<u8> {
    list::encode(causes, CAUSES_BYTES_MAX)
}

/// How long a job waits for a silent peer.
pub(super) fn job_timeout(timeout: Time, is_running: bool, options: TreeOptions) -> Time {
    if is_running && options.has(TreeOptions::STREAM) { timeout.max(STREAM_TIMEOUT) } else { timeout }
}

/// The part of [`COMPARE_WINDOW_SEGMENTS`] that a request for this many bytes takes. The minimum limits the number of
/// requests.
pub(super) fn window_share(bytes: u64) -> u64 {
    bytes.div_ceil(u64::from(SEGMENT_BYTES)).max(4)
}

/// The causes share their frame with the changes of the job.
const CAUSES_BYTES_MAX: usize = 4096;
/// The segments that a job compares concurrently. These 512 MiB keep both nodes busy at an RTT of 300 ms.
pub(super) const COMPARE_WINDOW_SEGMENTS: u64 = 4096;
/// Maximum number of gaps tracked in a job's received data. An honest sender leaves no more gaps than it has lanes and
/// objects.
pub(super) const FRAGMENTS_MAX: usize = 16_384;
/// The message for a job whose failures have no text.
pub(super) const UNNAMED_FAILURES: &str =
    "some entries could not be transferred; the logs of both nodes list them";
pub(super) const CANCELLED: &str = "cancelled by the operator";
/// Number of liveness queries sent to a silent peer before a job times out.
pub(super) const QUERIES_PER_TIMEOUT: Time = 4;
/// How long a stream survives a network outage, in nanoseconds. It is long because a stream can be read only once.
const STREAM_TIMEOUT: Time = 3_600_000_000_000;
