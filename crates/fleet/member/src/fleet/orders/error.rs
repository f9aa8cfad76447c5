//! The reasons why an order, or a change of one, is refused or has no result.
use dwcp_cluster::{ClusterError, WriteError};
use dwcp_orchestration::order::{Invalid, OrderId};

/// Why a request about an order did not succeed. Each text names the cause and the fix.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// This node is not a running member of a cluster.
    #[error(transparent)]
    NotMember(#[from] ClusterError),
    /// The request is malformed, or names something that does not exist.
    #[error("{0}")]
    Invalid(String),
    /// The order needs an upgrade of some members, or a relay.
    #[error("{0}")]
    Unsupported(String),
    /// The author lacks a right. There is one text for each participant that refuses.
    #[error("{}", summarize(.0))]
    Denied(Vec<String>),
    /// There is one text for each receiver that lacks disk space.
    #[error("{}", summarize(.0))]
    NoSpace(Vec<String>),
    /// The deadline cannot be promised, because of this link if it is known.
    #[error("{0}")]
    Deadline(String, Option<dwcp_orchestration::calendar::Bottleneck>),
    /// The quorum or a necessary participant is missing at present.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster has not decided in time, and may still apply the request. This is not a refusal.
    #[error("{0}")]
    InDoubt(String),
    /// The request contradicts a concurrent or earlier one.
    #[error("{0}")]
    Conflict(String),
    /// The effect of an action is no longer the one that was confirmed. This is the new one.
    #[error("nothing was changed, because the effect differs from the confirmed one; its token is now {}", .0.token)]
    EffectChanged(Box<dwcp_api::ReleaseEffect>),
    /// The order, or this node's part of it, has ended.
    #[error("{0}")]
    Finished(String),
    /// The order's record is not valid.
    #[error("order {0} is not valid, and no member runs it: {1}")]
    Ignored(OrderId, Invalid),
    /// This member does not know the order.
    #[error("no order has the number {0} (`dwcp orders` lists them)")]
    Unknown(OrderId),
}

impl From<Invalid> for OrderError {
    fn from(invalid: Invalid) -> Self {
        Self::Invalid(invalid.to_string())
    }
}

impl From<WriteError> for OrderError {
    fn from(error: WriteError) -> Self {
        let text = error.to_string();
        match error {
            WriteError::Conflict => Self::Conflict(text),
            WriteError::Rejected(_) => Self::Invalid(text),
            WriteError::NoQuorum(_) => Self::Unavailable(text),
            WriteError::InDoubt(_) => Self::InDoubt(text),
        }
    }
}

fn summarize(refusals: &[String]) -> String {
    match refusals {
        [] => String::new(),
        [only] => only.clone(),
        [first, ..] => format!("{} members refuse the order; the first is {first}", refusals.len()),
    }
}
