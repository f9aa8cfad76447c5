//! Reads a part of a copy in this node's pool, and checks it against the copy's manifest. Control verifies a whole copy
//! in such steps, so that it can report the progress and stop at any time.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::pool::{Verified, Verify};
use dwcp_abi::wire::ErrorCode;
use dwcp_order_storage::{Error, Fault, Holder as _, Pool};
use dwcp_outcome::Cause;

/// An owned [`Verify`].
pub(super) struct VerifyStep {
    token: u64,
    rule: Vec<u8>,
    root: [u8; 32],
    first_piece: u32,
    duration: Duration,
    bytes_per_s: u64,
}

impl VerifyStep {
    pub(super) fn new(query: &Verify<'_>) -> Self {
        let Verify { token, root, first_piece, bytes_per_s, .. } = *query;
        let duration = Duration::from_millis(query.duration_ms.into());
        Self { token, rule: query.rule.to_vec(), root, first_piece, duration, bytes_per_s }
    }

    /// Blocks until the step has ended.
    pub(super) fn run(&self, pool: &Pool, name: &str) -> Result<Verified, Fault> {
        let copy = pool.open(name, self.root)?;
        if !copy.has_rule(&self.rule) {
            let text = format!("{name:?}: the copy's rule is missing or has changed");
            return Err(Error::Failed(Cause::new(ErrorCode::NotFound, text)).into());
        }
        if self.first_piece == 0 {
            copy.verify_entries()?;
        }
        let pieces = copy.status().pieces;
        let started = Instant::now();
        let mut next_piece = self.first_piece;
        let mut bytes = 0;
        while next_piece < pieces && started.elapsed() < self.duration {
            bytes += u64::from(copy.verify_piece(next_piece)?);
            next_piece += 1;
            // The pause also follows the last piece, so that the limit holds across steps and copies.
            if self.bytes_per_s > 0 {
                let allowed_at = Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
                std::thread::sleep(allowed_at.saturating_sub(started.elapsed()));
            }
        }
        Ok(Verified { token: self.token, next_piece, is_complete: next_piece >= pieces, bytes })
    }
}
