//! Plans the abort of a candidate. The stable release keeps its order, so only the sites that have switched to the candidate
//! act.
use dwcp_orchestration::order::Intent;
use dwcp_orchestration::release::{Command, Event, Group, Operation};

use super::plan::{Operator, Plan};
use super::rollback::Undo;
use super::store::{Snapshot, UNGUARDED, apply};
use super::words::label;
use crate::fleet::Fleet;
use crate::fleet::orders::OrderError;

pub(super) fn plan_abort<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    group: &'a Group,
    operator: &Operator,
) -> Result<Plan<'a>, OrderError> {
    let undo = Undo::new(fleet, snapshot, group, operator)?;
    undo.check_authority()?;
    let id = undo.latest.id;
    let is_author = group.author == snapshot.name;
    let summary = summary(group, &label(undo.latest));
    if let Some(stable) = &group.record.stable
        && !group.sites.is_empty()
    {
        if !is_author && undo.keeps_stable_order() {
            return Ok(Plan {
                order: Some(stable.id),
                ..Plan::new(group, summary, vec![Operation::AbortByTerms(id)])
            });
        }
        if let Some(plan) = undo.try_delivery(stable)? {
            return Ok(Plan { summary, ..plan });
        }
    }
    // Without a stable release that all sites can take, each returns to the last tree that has worked there. The author
    // aborts first, so that no further site switches after the receivers of the revert are chosen.
    let operations = if is_author {
        vec![Operation::Change(group, Command::Abort), Operation::Revert(id)]
    } else {
        vec![Operation::Revert(id), Operation::Intend(id, Intent::Cancel)]
    };
    Ok(Plan::new(group, summary, operations))
}

/// Writes the abort to this node's record.
pub(crate) async fn note_abort(fleet: &Fleet, group: &Group, operator: &Operator) -> Result<(), OrderError> {
    apply(fleet, group, Event::Abort(&operator.name), UNGUARDED).await
}

fn summary(group: &Group, name: &str) -> String {
    let result = match group.record.stable {
        Some(_) => "its sites return to their stable release",
        None => "its sites return to their earlier trees, if they have any",
    };
    let exception = if group.record.holds.is_empty() { "" } else { "; held sites keep their trees" };
    format!("{name} is aborted, and {result}{exception}")
}
