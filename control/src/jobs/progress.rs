//! A job's progress over all its attempts. The dataplane counts each attempt from zero.
use dwcp_abi::ipc;
use dwcp_api::Counts;

use super::active_job::ActiveJob;

impl ActiveJob {
    /// Updates the record from the current attempt's counters. Transferred bytes are added to those of earlier
    /// attempts. A new attempt first has to learn what the receiver already has, so the earlier progress stays visible
    /// until this attempt reports its own.
    pub(super) fn count(&mut self, counted: &ipc::Counts, is_scanned: bool) {
        self.counted = *counted;
        let is_done = counted.bytes_done > 0 || counted.entries_done > 0 || counted.failures > 0;
        let record = &mut self.record;
        if is_done || record.counts.bytes_done == 0 {
            (record.counts, record.is_scanned) = (api_counts(counted), is_scanned);
        }
        let (before, moved) = (&self.before, counted.bytes_done.saturating_sub(counted.bytes_resumed));
        record.counts.bytes_moved = before.bytes_moved.saturating_add(moved);
        record.counts.bytes_wire = before.bytes_wire.saturating_add(counted.bytes_wire);
        record.counts.bytes_resent = before.bytes_resent.saturating_add(counted.bytes_resent);
    }

    /// The counts to store while an attempt is running. They exclude that attempt, because the dataplane reports all of
    /// it again to a restarted control.
    pub(super) fn counts_without_current(&self) -> Counts {
        let Counts { bytes_moved, bytes_wire, bytes_resent, .. } = self.before;
        Counts { bytes_moved, bytes_wire, bytes_resent, ..self.record.counts }
    }
}

/// The counts of one attempt as the API shows them. The caller sets `bytes_moved`.
pub(crate) fn api_counts(counts: &ipc::Counts) -> Counts {
    Counts {
        entries_done: counts.entries_done,
        entries_total: counts.entries_total,
        bytes_done: counts.bytes_done,
        bytes_total: counts.bytes_total,
        bytes_moved: 0,
        bytes_wire: counts.bytes_wire,
        bytes_resent: counts.bytes_resent,
        bytes_resumed: counts.bytes_resumed,
        failures: counts.failures,
    }
}
