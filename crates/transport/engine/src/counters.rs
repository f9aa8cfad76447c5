//! Counters of retransmissions and integrity failures.

/// This worker's totals since the engine was created.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ErrorCounters {
    /// Chunks and packs that were retransmitted because their lane failed before they were acknowledged.
    pub tasks_resent: u64,
    /// Their bytes, including framing.
    pub bytes_resent: u64,
    /// Objects and packs whose digest did not match the sender's.
    pub refused: u64,
}

impl ErrorCounters {
    pub(crate) fn resent(&mut self, bytes: u64) {
        // A task that was never sent is not a retransmission.
        if bytes > 0 {
            self.tasks_resent += 1;
            self.bytes_resent = self.bytes_resent.saturating_add(bytes);
        }
    }
}
