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
pub mod outcome;
pub mod progress;
mod rate;
pub mod report;
pub mod share;
pub mod startup;
mod sync_options;
pub mod text;
pub mod transport;

use dwcp_api::{Direction, PathText, Safeguards, TransferOptions};

pub use loss_advice::LossAdvice;
pub use rate::RateMeter;
pub use sync_options::SyncRecord;

/// The parameters of a job.
#[derive(Debug, Clone, Copy)]
pub struct Parameters<'a> {
    /// Whether this node sends or fetches.
    pub direction: Direction,
    /// The peer's name in the dataplane.
    pub peer: &'a str,
    /// The sources, as requested.
    pub sources: &'a [PathText],
    /// The destination, as requested.
    pub destination: &'a PathText,
    /// The options, as requested.
    pub options: &'a TransferOptions,
    /// The safeguards, as requested.
    pub safeguards: &'a Safeguards,
    /// The further options of rsync.
    pub sync: &'a SyncRecord,
}

impl Parameters<'_> {
    /// Whether one end is a stream, whose data can be read only once.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        dwcp_api::is_stream(self.direction, self.sources, self.destination)
    }
}
