//! Refuses local jobs that ask for something that the version of their peer cannot do.
use dwcp_abi::wire::Code;
use dwcp_engine::{Input, JobKey, PeerId};

use super::Worker;

impl Worker {
    /// Fails the jobs that need safeguards at a peer that lacks them. A lane to the peer must be up: the feature bits of a
    /// closed lane may date from before an upgrade.
    pub(super) fn refuse_unsupported_jobs(&mut self, peer: PeerId) {
        let jobs = self.local.keys().filter(|job| job.peer == peer && self.is_unsupported(**job));
        for job in jobs.copied().collect::<Vec<_>>() {
            self.engine_input(Input::ScannerOpened { job, result: Err((Code::Forbidden, NO_SAFEGUARDS)) });
        }
    }

    /// Whether the job needs a feature bit that its peer's latest handshake lacked.
    pub(super) fn is_unsupported(&self, job: JobKey) -> bool {
        self.local.get(&job).is_some_and(|local| local.needs_safeguards)
            && self.node.lacks_safeguards(job.peer)
    }
}

pub(super) const NO_SAFEGUARDS: &str = "the peer's version of DWCP supports neither --max-delete nor --backup-dir, so nothing \
    was sent: upgrade the peer, or omit these options";
