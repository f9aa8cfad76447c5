//! What an operator's action will do, as decided from one state of the releases.
use dwcp_cluster::OwnerKey;
use dwcp_orchestration::order::OrderId;
use dwcp_orchestration::release::{Group, Operation};

/// Who sends a command.
#[derive(Debug, Clone)]
pub struct Operator {
    /// The name for the history of the releases.
    pub name: String,
    /// The owner key, if the operator may use it.
    pub owner_key: Option<OwnerKey>,
}

/// An action that has passed its checks.
pub(super) struct Plan<'a> {
    /// A group at the action's path, whose author has the right at the sites.
    pub(super) group: &'a Group,
    /// The state after the action, for the operator.
    pub(super) summary: String,
    /// The releases that the summary names. Names can be reused, so a confirmation covers these too.
    pub(super) subjects: Vec<OrderId>,
    pub(super) operations: Vec<Operation<'a>>,
    /// The order that delivers the action's target, unless an operation submits one.
    pub(super) order: Option<OrderId>,
}

impl<'a> Plan<'a> {
    /// An action on the latest release of a group.
    pub(super) fn new(group: &'a Group, summary: String, operations: Vec<Operation<'a>>) -> Self {
        Self { group, summary, subjects: vec![group.record.last_order], operations, order: None }
    }
}
