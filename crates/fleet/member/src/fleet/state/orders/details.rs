//! The private texts about a member's part of an order. `fleet::orders::details` keeps them out of records and gossip.
use std::time::Instant;

use dwcp_orchestration::order::End;
use serde::{Deserialize, Serialize};

/// What only a participant and the order's author may read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Details {
    /// The member that may ask for them.
    pub(crate) author: String,
    /// The end of the error output of a release's hook that has failed.
    pub(crate) hook_output: Option<String>,
    /// The error of the part's end.
    pub(crate) error: Option<String>,
    /// The path of that error.
    pub(crate) path: Option<String>,
    /// The notes of the part's end.
    pub(crate) notes: Vec<String>,
    /// Why the release cannot be checked.
    pub(crate) check_error: Option<String>,
    /// Why the part makes no progress.
    pub(crate) obstacle: Option<String>,
}

/// What an author has learned from one participant.
#[derive(Debug, Default)]
pub(crate) struct Inquiry {
    pub(crate) details: Details,
    /// The participant's public state when it answered. It is asked again once that changes.
    pub(crate) answered: Option<PublicState>,
    /// Set if the last call has failed.
    pub(crate) retry_at: Option<Instant>,
}

/// What records and gossip say about a part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PublicState {
    pub(crate) end: Option<End>,
    pub(crate) obstacle: Option<String>,
}
