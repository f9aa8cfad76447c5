//! Logs a peer's job that fails because of a problem on this node. The job's error reaches only the peer's operator,
//! who cannot fix it.
use std::cell::Cell;

use dwcp_abi::wire::ErrorCode;
use dwcp_engine::{JobKey, Owner};
use dwcp_outcome::{Cause, CauseKind};

use crate::network::peer::PeerName;
use crate::shared::{SharedState, TreeReply};

/// Logs at most one line per attempt, with the peer and its destination.
pub(super) struct FailureLog {
    unlogged: Cell<Option<(PeerName, String)>>,
    lacks_space: Cell<bool>,
}

impl FailureLog {
    /// Creates the log for a job that receives at `path`. Local jobs are not logged, since they report their errors
    /// here anyway.
    pub(super) fn new(node: &SharedState, job: JobKey, path: &[u8]) -> Self {
        let is_theirs = job.owner == Owner::Remote;
        let named = || (node.peer_name(job.peer), String::from_utf8_lossy(path).into_owned());
        Self { unlogged: Cell::new(is_theirs.then(named)), lacks_space: Cell::new(false) }
    }

    /// Whether the attempt has failed for lack of space.
    pub(super) fn lacks_space(&self) -> bool {
        self.lacks_space.get()
    }

    /// Logs the reply if it is a fatal error.
    pub(super) fn on_reply(&self, reply: &TreeReply) {
        if let TreeReply::ReceiverOpened { result: Err(cause), .. }
        | TreeReply::Unpacked { fatal: Some(cause), .. }
        | TreeReply::Committed { result: Err(cause @ Cause { kind: CauseKind::NoSpace, .. }), .. }
        | TreeReply::Finished { result: Err(cause), .. } = reply
        {
            self.ends(cause);
        }
    }

    /// Logs that the job fails for this reason.
    pub(super) fn ends(&self, cause: &Cause) {
        let code = cause.code();
        self.lacks_space.set(self.lacks_space() || code == ErrorCode::NoSpace);
        // Other errors are caused by the peer or are transient.
        let is_local_fault =
            matches!(code, ErrorCode::NoSpace | ErrorCode::Forbidden | ErrorCode::NotFound | ErrorCode::Io);
        if is_local_fault && let Some((peer, path)) = self.unlogged.take() {
            tracing::warn!(%peer, %path, reason = %cause, "a peer's transfer to this node cannot continue");
        }
    }
}
