//! Refuses an order with safeguards or options unless every participant understands them. Release 0.2.0 would ignore
//! the order, which would then never end.
use dwcp_orchestration::order::Order;
use dwcp_outcome::CauseKind;

use super::check::Answer;
use super::error::OrderError;
use super::options::names;
use crate::fleet::Fleet;

/// Tells the other members that this node understands such orders. Version 0.3.0 relies on it.
pub(crate) fn announce_support(fleet: &Fleet) {
    if let Err(error) = fleet.gossip.publish(TOPIC, &true) {
        tracing::warn!(component = "fleet", %error, "cannot announce the support for the options of orders");
    }
}

/// The sorted names of the members that understand such orders. A restart loses the gossip of absent members, but the roster
/// records support for a restricted membership, which the same version has added.
pub(crate) fn announcers(fleet: &Fleet) -> Vec<String> {
    let mut names: Vec<String> =
        fleet.gossip.facts::<bool>(TOPIC).into_iter().map(|fact| fact.member).collect();
    if let Ok(local) = fleet.cluster.member() {
        let roster = local.roster();
        names.extend(
            roster
                .members
                .iter()
                .filter(|it| it.supports_restriction || !it.is_voter())
                .map(|it| it.name.clone()),
        );
    }
    names.sort_unstable();
    names
}

/// Checks the answers of the order's sources and then its receivers.
pub(super) fn check_understood(
    order: &Order,
    answers: &[Answer],
    announcers: &[String],
) -> Result<(), OrderError> {
    let mut options: Vec<&str> = names(&order.options).collect();
    options.extend(order.safeguards.max_delete.map(|_| "--max-delete"));
    options.extend(order.safeguards.backup_dir.as_ref().map(|_| "--backup-dir"));
    options.extend(order.options.base.as_ref().map(|_| "--base"));
    options.extend(order.options.atomic.map(|_| "--atomic"));
    options.extend(order.options.keep.as_ref().map(|_| "--keep or --watch"));
    if options.is_empty() {
        return Ok(());
    }
    let options = options.join(", ");
    let fixes = order.participants().zip(answers).filter_map(|(name, answer)| match answer {
        Answer::Invalid(cause) if cause.kind == CauseKind::NeedsUpgrade => Some(format!("upgrade {name}")),
        // The participant has read the order, so its announcement does not need to have arrived.
        Answer::Unavailable(cause) if cause.kind == CauseKind::Postponed => None,
        Answer::Unavailable(_) if !announcers.iter().any(|announcer| announcer == name) => {
            Some(format!("start {name}, whose version is not known"))
        }
        _ => None,
    });
    let fixes: Vec<String> = fixes.collect();
    if fixes.is_empty() {
        return Ok(());
    }
    let fixes = fixes.join("; ");
    if order.options.release.needs_record() {
        return Err(OrderError::Unsupported(format!(
            "--switch-until and --max-failures need a version after 0.4.0 at every participant: {fixes}"
        )));
    }
    if !order.options.release.is_empty() {
        return Err(OrderError::Unsupported(format!(
            "names, waves, times, repairs and rollbacks of releases need version 0.4.0 at every participant: {fixes}"
        )));
    }
    Err(OrderError::Unsupported(format!(
        "with {options}, every participant needs a release after 0.2.0: {fixes}"
    )))
}

const TOPIC: &str = "orders/safeguards";
