//! The translation between a transfer of the API and a job of the dataplane. Control and the temporary nodes of
//! `dwcp sync` both use it, so a request means the same at either. This crate neither schedules nor stores jobs.
//!
//! ```text
//! request ─► check ─► encode ─► dataplane ─► progress, outcome ─► document, report
//! ```
pub mod check;
pub mod document;
pub mod encode;
mod loss_advice;
pub mod options;
pub mod outcome;
mod passes;
pub mod progress;
mod rate;
pub mod report;
pub mod share;
pub mod startup;
mod sync_options;
pub mod transport;

use dwcp_api::{Direction, PathText, SafeguardedRequest};

pub use loss_advice::LossAdvice;
pub use options::JobOptions;
pub use passes::{PassEnd, Passes};
pub use rate::RateMeter;
pub use sync_options::SyncRecord;

/// The parameters of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRequest {
    /// Whether this node sends or fetches.
    pub direction: Direction,
    /// The peer's name in the dataplane.
    pub peer: String,
    /// The sources, as requested.
    pub sources: Vec<PathText>,
    /// The destination, as requested.
    pub destination: PathText,
    /// The options.
    pub options: JobOptions,
    /// The deadline, which only control schedules for.
    pub deadline: Option<Deadline>,
}

/// A requested deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The requester's estimate of the size, which applies until the scan is complete.
    pub expected_bytes: Option<u64>,
}

impl JobRequest {
    /// A job with the paths of a request, and without a deadline.
    #[must_use]
    pub fn new(request: &SafeguardedRequest, options: JobOptions) -> Self {
        Self {
            direction: request.direction,
            peer: request.peer.clone(),
            sources: request.sources.clone(),
            destination: request.destination.clone(),
            options,
            deadline: None,
        }
    }

    /// Whether the source is a local stream. The dataplane buffers its data until the receiver has it durably.
    #[must_use]
    pub fn is_outgoing_stream(&self) -> bool {
        self.direction == Direction::Send && self.is_stream()
    }

    /// Whether one end is a stream, whose data can be read only once.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        dwcp_api::is_stream(self.direction, &self.sources, &self.destination)
    }
}
