//! Ends an attempt that only frees space. It always aborts, so that both nodes keep the job's records for its next pass,
//! and no hook runs.
use dwcp_fstree::{Freeing, Receiver};
use dwcp_outcome::{Cause, CauseKind};

use super::Store;

impl Store {
    /// Returns the cause of the abort, from which the job's owner chooses the next pass.
    pub(super) fn finish_freeing(&mut self, receiver: Receiver) -> Cause {
        let removes_sources = receiver.freeing() == Some(Freeing::RemoveSources);
        let end = receiver.finish_freeing().unwrap_or_else(Cause::from);
        let Some(report) = self.report.take() else {
            return end;
        };
        if end.kind != CauseKind::SpaceFreed {
            return end;
        }
        match self.watch.idle(|| report.deliver_so_far()) {
            Err(why) if removes_sources => {
                Cause::new(CauseKind::NothingFreed, format!("no room is made: {why}"))
            }
            // After a deletion, the report is sent only so that the owner can list it even if the job fails later.
            Ok(()) | Err(_) => end,
        }
    }
}
