//! Refuses an order that a participant does not understand. That member would ignore the order, which would then never end.
use dwcp_orchestration::order::Order;
use dwcp_outcome::CauseKind;

use super::check::Answer;
use super::error::OrderError;
use crate::fleet::Fleet;

/// Tells the other members that this node understands the options of orders. Members of 0.6.0 test for this fact.
pub(crate) fn announce_support(fleet: &Fleet) {
    if let Err(error) = fleet.gossip.publish(TOPIC, &true) {
        tracing::warn!(component = "fleet", %error, "cannot announce the support for the options of orders");
    }
}

/// Checks the answers of the order's sources and then its receivers.
pub(super) fn check_understood(order: &Order, answers: &[Answer]) -> Result<(), OrderError> {
    let mut names = Vec::new();
    for (name, answer) in order.participants().zip(answers) {
        if matches!(answer, Answer::Invalid(cause) if cause.kind == CauseKind::NeedsUpgrade) {
            names.push(name);
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    Err(OrderError::Unsupported(format!(
        "the order has an option that not every participant understands: omit it, or upgrade {}",
        names.join(", ")
    )))
}

const TOPIC: &str = "orders/safeguards";
