//! Previews and runs an operator's actions. Each action is first turned into a [`Plan`], and both its preview and its run use
//! only that plan.
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::{
    ReleaseChange, ReleaseCommand, ReleaseEffect, ReleaseSite, RepairAction, RepairRequest, RollbackRequest,
};
use dwcp_orchestration::order::{Intent, Order, OrderId, State, Terms};
use dwcp_orchestration::release::{Group, Operation};

use super::abort::plan_abort;
use super::change::plan_change;
use super::effect::describe_effect;
use super::plan::{Operator, Plan};
use super::repair::{ask_sites, plan_repair, verify_planned};
use super::rollback::{plan_revert, plan_rollback};
use super::store::{Guard, Snapshot, UNGUARDED, apply};
use super::submission::submit_rollback;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

/// The result of a change.
pub struct Changed {
    /// What it does.
    pub effect: ReleaseEffect,
    /// The order that returns the sites of an aborted candidate.
    pub order: Option<OrderId>,
}

/// The effect that an action would have now.
pub async fn preview(
    fleet: &Rc<Fleet>,
    command: &ReleaseCommand,
    operator: &Operator,
) -> Result<ReleaseEffect, OrderError> {
    orders::writable_member(fleet).await?;
    // A site reports only the first of its edits by itself, and a repair reads every file anyway.
    if let ReleaseCommand::Repair(request) = command
        && request.action == RepairAction::Repair
    {
        verify_planned(fleet, &plan_repair(fleet, &Snapshot::current(fleet), request)?).await?;
    }
    current_effect(fleet, command, operator)
}

fn current_effect(
    fleet: &Fleet,
    command: &ReleaseCommand,
    operator: &Operator,
) -> Result<ReleaseEffect, OrderError> {
    let snapshot = Snapshot::current(fleet);
    let plan = match command {
        ReleaseCommand::Change(request) => plan_change(fleet, &snapshot, request, operator)?,
        ReleaseCommand::Rollback(request) => plan_rollback(fleet, &snapshot, request, operator)?,
        ReleaseCommand::Repair(request) => plan_repair(fleet, &snapshot, request)?,
        _ => return Err(OrderError::Invalid("this version does not know that action".into())),
    };
    Ok(describe_effect(fleet, &snapshot, &plan))
}

/// Refuses an action whose effect is no longer the one that its operator has confirmed.
fn check_effect(
    fleet: &Fleet,
    command: &ReleaseCommand,
    confirmed: Option<&str>,
    operator: &Operator,
) -> Result<(), OrderError> {
    let Some(confirmed) = confirmed else { return Ok(()) };
    let effect = current_effect(fleet, command, operator)?;
    if effect.token == confirmed { Ok(()) } else { Err(OrderError::EffectChanged(Box::new(effect))) }
}

/// Promotes, aborts, holds, pauses or removes a release.
pub async fn change(
    fleet: &Rc<Fleet>,
    request: &ReleaseChange,
    operator: &Operator,
) -> Result<Changed, OrderError> {
    orders::writable_member(fleet).await?;
    let snapshot = Snapshot::current(fleet);
    let plan = plan_change(fleet, &snapshot, request, operator)?;
    let effect = describe_effect(fleet, &snapshot, &plan);
    let command = ReleaseCommand::Change(request.clone());
    let guard = || check_effect(fleet, &command, request.if_effect.as_deref(), operator);
    Ok(Changed { effect, order: run(fleet, &plan, operator, &guard).await? })
}

/// Rolls a destination back, and returns the order that delivers the target.
pub async fn roll_back(
    fleet: &Rc<Fleet>,
    request: &RollbackRequest,
    operator: &Operator,
) -> Result<OrderId, OrderError> {
    orders::writable_member(fleet).await?;
    let snapshot = Snapshot::current(fleet);
    let plan = plan_rollback(fleet, &snapshot, request, operator)?;
    let command = ReleaseCommand::Rollback(request.clone());
    let guard = || check_effect(fleet, &command, request.if_effect.as_deref(), operator);
    Ok(run(fleet, &plan, operator, &guard).await?.expect("the plan of a rollback has an order"))
}

/// Rolls the order `id` back to the release before it, and returns the order that delivers that.
pub async fn revert(fleet: &Rc<Fleet>, id: OrderId, operator: &Operator) -> Result<OrderId, OrderError> {
    orders::writable_member(fleet).await?;
    let snapshot = Snapshot::current(fleet);
    let plan = plan_revert(fleet, &snapshot, id, operator)?;
    Ok(run(fleet, &plan, operator, UNGUARDED).await?.expect("the plan of a revert has an order"))
}

/// Aborts a group's candidate. Returns the order that takes its sites back, if there is one.
pub(crate) async fn abort(
    fleet: &Rc<Fleet>,
    snapshot: &Snapshot,
    group: &Group,
    operator: &Operator,
) -> Result<Option<OrderId>, OrderError> {
    run(fleet, &plan_abort(fleet, snapshot, group, operator)?, operator, UNGUARDED).await
}

/// Has sites verify their release, repair it or run their hooks again, and returns their new states.
pub async fn repair(
    fleet: &Rc<Fleet>,
    request: &RepairRequest,
    operator: &Operator,
) -> Result<Vec<ReleaseSite>, OrderError> {
    orders::writable_member(fleet).await?;
    let command = ReleaseCommand::Repair(request.clone());
    check_effect(fleet, &command, request.if_effect.as_deref(), operator)?;
    let snapshot = Snapshot::current(fleet);
    let mut plan = plan_repair(fleet, &snapshot, request)?;
    // Another site may have been edited since it was verified, and its operator has not seen that.
    if request.if_effect.is_some() {
        let changing: BTreeSet<String> = describe_effect(fleet, &snapshot, &plan)
            .changes
            .into_iter()
            .flat_map(|change| change.sites)
            .collect();
        plan.operations.retain(|it| !matches!(it, Operation::Repair(site, _) if !changing.contains(*site)));
    }
    ask_sites(fleet, &snapshot, request, &plan).await
}

/// Runs the operations that change records, and returns the order that the operator should follow.
async fn run(
    fleet: &Rc<Fleet>,
    plan: &Plan<'_>,
    operator: &Operator,
    mut guard: Guard<'_>,
) -> Result<Option<OrderId>, OrderError> {
    guard()?;
    let mut order = plan.order;
    for operation in &plan.operations {
        match operation {
            Operation::Change(group, command) => {
                apply(fleet, group, command.event(&operator.name), guard).await?
            }
            Operation::Intend(id, intent) => {
                change_terms(fleet, *id, operator, |terms| terms.intent = *intent).await?
            }
            Operation::AbortByTerms(id) => {
                let abort =
                    |terms: &mut Terms| *terms = Terms { intent: Intent::Cancel, is_aborted: true, ..*terms };
                change_terms(fleet, *id, operator, abort).await?;
            }
            Operation::Replace(new, replaced) => {
                order = Some(replace(fleet, Order::clone(new), replaced, operator, guard).await?);
            }
            Operation::Revert(id) => order = revert_candidate(fleet, *id, operator).await?,
            Operation::Repair(..) | Operation::RerunHook(..) => {
                unreachable!("only the plan of a repair has calls")
            }
        }
        // The first write has changed the state on which the action was confirmed.
        guard = UNGUARDED;
    }
    Ok(order)
}

async fn change_terms(
    fleet: &Rc<Fleet>,
    id: OrderId,
    operator: &Operator,
    edit: impl Fn(&mut Terms),
) -> Result<(), OrderError> {
    let ledger = fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?;
    let owner_key =
        if ledger.author == fleet.orders.book().name { None } else { operator.owner_key.as_ref() };
    let mut terms = ledger.terms;
    edit(&mut terms);
    match orders::change(fleet, id, owner_key, edit).await {
        // An order that has ended needs no cancellation, but an abort must be recorded.
        Err(OrderError::Finished(_)) if terms.intent == Intent::Cancel && !terms.is_aborted => Ok(()),
        result => result,
    }
}

/// Records `order` before it cancels the ones that it replaces, so that a refusal changes nothing.
async fn replace(
    fleet: &Rc<Fleet>,
    order: Order,
    replaced: &[OrderId],
    operator: &Operator,
    guard: Guard<'_>,
) -> Result<OrderId, OrderError> {
    let id = submit_rollback(fleet, order, &operator.name, guard).await?;
    if replaced.is_empty() || has_failed_everywhere(fleet, id).await {
        return Ok(id);
    }
    for earlier in replaced {
        change_terms(fleet, *earlier, operator, |terms| terms.intent = Intent::Cancel).await.map_err(
            |error| {
                OrderError::InDoubt(format!(
                    "order {id} rolls the release back, but order {earlier} must still be cancelled: {error}"
                ))
            },
        )?;
    }
    Ok(id)
}

/// Returns the sites of the candidate `id` to their earlier trees. The result is the order, unless it changes no site.
async fn revert_candidate(
    fleet: &Rc<Fleet>,
    id: OrderId,
    operator: &Operator,
) -> Result<Option<OrderId>, OrderError> {
    let catalog = Snapshot::current(fleet).catalog;
    let Some(order) =
        catalog.order(id).and_then(|ledger| catalog.revert_order(ledger, &orders::progress(fleet, id)))
    else {
        return Ok(None);
    };
    match submit_rollback(fleet, order, &operator.name, UNGUARDED).await {
        Ok(revert) if has_failed_everywhere(fleet, revert).await => Ok(None),
        Ok(revert) => Ok(Some(revert)),
        Err(error) if catalog.is_given_up(id) => Err(OrderError::InDoubt(format!(
            "order {id} is aborted, but its sites keep its tree until `dwcp orders revert {id}`: {error}"
        ))),
        Err(error) => Err(error),
    }
}

/// Whether a revert has changed no site, as after a first release. That release then stays in force.
async fn has_failed_everywhere(fleet: &Fleet, id: OrderId) -> bool {
    let mut changed = fleet.orders.watch();
    let result = async {
        while let Some(revert) = fleet
            .orders
            .ledger(id)
            .filter(|it| it.order.reverted().is_some() && it.done_receivers().next().is_none())
        {
            if revert.state() == State::Failed {
                return true;
            }
            changed.changed().await;
        }
        false
    };
    fleet.runtime.timeout(REVERT_WAIT_MAX, result).await.unwrap_or(false)
}

const REVERT_WAIT_MAX: Duration = Duration::from_secs(5);
