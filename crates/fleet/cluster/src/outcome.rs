//! The result of applying a replicated command.
use dwcp_consensus::ReplicaId;

use crate::proposals::Approvals;

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Applied at this position.
    Done(u64),
    /// The node was admitted with this replica ID.
    Admitted(ReplicaId),
    /// The value, record or table has this version instead of the expected one.
    Changed(u64),
    /// Rejected, for this reason.
    Rejected(&'static str),
    /// The command needs more approvals.
    NeedsApproval(Approvals),
}
