//! A job's progress over all its attempts. The dataplane counts each attempt from zero.
use dwcp_abi::ipc;
use dwcp_api::Counts;
use dwcp_job_adapter::progress::accumulate;

use super::active_job::ActiveJob;

impl ActiveJob {
    /// Updates the record from the current attempt's counters.
    pub(super) fn count(&mut self, counted: &ipc::Counts, is_scanned: bool) {
        self.counted = *counted;
        if accumulate(&mut self.record.counts, &self.before, counted) {
            self.record.is_scanned = is_scanned;
        }
    }

    /// The counts to store while an attempt is running. They exclude that attempt, because the dataplane reports all of
    /// it again to a restarted control.
    pub(super) fn counts_without_current(&self) -> Counts {
        let Counts { bytes_moved, bytes_wire, bytes_resent, .. } = self.before;
        Counts { bytes_moved, bytes_wire, bytes_resent, ..self.record.counts }
    }
}
