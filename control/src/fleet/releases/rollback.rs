//! Submits the rollback of a release. It is this node's order, and runs with this node's rights.
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::RollbackRequest;
use dwcp_cluster::OwnerKey;
use dwcp_config::MemberSelector;
use dwcp_fleet::order::{
    Atomic, DIGEST_DIGITS_MIN, Intent, Ledger, Ledgers, Options, Order, OrderId, Reverted, State, Terms,
    find_releases, path_history, previous_release, rollback_order, without_departed_sites,
};

use super::view::{at_path, list};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError, Submission};
use crate::util::clean;

/// Rolls a destination back, and returns the new order.
pub(crate) async fn roll_back(
    fleet: &Arc<Fleet>,
    request: &RollbackRequest,
    owner_key: Option<&OwnerKey>,
) -> Result<OrderId, OrderError> {
    orders::writable_member(fleet).await?;
    let current = known_release(fleet, desired_order(fleet, request)?)?;
    let path = orders::shell_word(&current.release_path().unwrap_or_default());
    let Some(wanted) = &request.release else {
        // A repeated command must go neither further back nor forward again.
        if current.order.options.undone().is_some() {
            return Err(OrderError::Conflict(format!(
                "order {} has rolled {path} back already; name a release from `dwcp releases {path}`",
                current.id
            )));
        }
        return revert(fleet, current.id, owner_key).await;
    };
    let known = fleet.orders.all();
    let shown = clean(wanted.as_bytes());
    let target = match find_releases(&current, &known, wanted.trim())[..] {
        [only] => only,
        [] => {
            return Err(OrderError::Invalid(format!(
                "no site has had a release '{shown}' there that was meant for this whole group; `dwcp releases {path}` lists them, and a digest needs {DIGEST_DIGITS_MIN} digits"
            )));
        }
        ref several => return Err(ambiguity(&shown, several)),
    };
    if target.id == current.id && current.is_in_force() {
        return Ok(current.id);
    }
    let current = remaining_sites(fleet, current.clone())?;
    let order = rollback_order(&current, target, &known).filter(has_valid_selector).ok_or_else(|| {
        OrderError::Unsupported(format!("'{shown}' has reached only sites of version 0.3.0, or its rollback would have to name more than 128 sites; send it again with --keep"))
    })?;
    replace(fleet, &current, order, owner_key).await
}

/// Rolls the order `id` back to the release before it, and returns the new order.
pub(crate) async fn revert(
    fleet: &Arc<Fleet>,
    id: OrderId,
    owner_key: Option<&OwnerKey>,
) -> Result<OrderId, OrderError> {
    orders::writable_member(fleet).await?;
    let current = latest_repeat(fleet, known_release(fleet, id)?);
    let known = fleet.orders.all();
    let previous = previous_release(&current, &known).filter(|_| !is_outdated(&current, &known));
    let current = remaining_sites(fleet, current)?;
    if let Some(order) =
        previous.and_then(|target| rollback_order(&current, target, &known)).filter(has_valid_selector)
    {
        match replace(fleet, &current, order, owner_key).await {
            // A site of version 0.3.0 understands only the exchange.
            Err(OrderError::Unsupported(_)) => {}
            result => return result,
        }
    }
    replace(fleet, &current, exchange_order(fleet, &current)?, owner_key).await
}

/// The order that has each site exchange the release for the tree that it has replaced there. It needs no manifest, so it
/// also returns to a tree that version 0.3.0 or no release has delivered.
fn exchange_order(fleet: &Fleet, current: &Ledger) -> Result<Order, OrderError> {
    let id = current.id;
    let progress = orders::progress(fleet, id);
    // A site whose hook is still running has no end yet. Version 0.3.0 reports only that it is ready.
    let has_gate = current.order.options.ready_percent() > 0 || !current.order.options.release.is_empty();
    let is_switching =
        |name: &String| progress.get(name).is_some_and(|it| it.is_switching || it.is_ready && !has_gate);
    let switched =
        current.order.receivers.iter().filter(|name| current.has_arrived_at(name) || is_switching(name));
    let receivers: Vec<String> = switched.cloned().collect();
    if receivers.is_empty() {
        return Err(OrderError::Finished(format!("no receiver has switched to the release of order {id}")));
    }
    let atomic = Atomic { ready_percent: 0, reverts: Some(Reverted { id, key: current.swarm_key() }) };
    let options = Options { atomic: Some(atomic), ..Options::default() };
    Ok(Order { receivers, options, bytes: 0, entries: 0, terms: Terms::default(), ..current.order.clone() })
}

/// Records `order` before it cancels `current`, so that a refusal changes nothing.
async fn replace(
    fleet: &Arc<Fleet>,
    current: &Ledger,
    mut order: Order,
    owner_key: Option<&OwnerKey>,
) -> Result<OrderId, OrderError> {
    let is_open = || {
        fleet
            .orders
            .ledgers()
            .get(&current.id)
            .is_some_and(|it| orders::with_unrecorded_ends(fleet, it).is_open())
    };
    let is_author = current.author == fleet.orders.lock().name;
    if is_open() && !is_author && owner_key.is_none() {
        return Err(OrderError::Denied(vec![format!(
            "only the author of order {} can roll it back: run the command on {}, or as an administrator of a member that stores the owner key",
            current.id, current.author
        )]));
    }
    let roster = fleet.cluster.member()?.roster();
    order.receivers.retain(|name| roster.by_name(name).is_some());
    let id = orders::submit(fleet, Submission { order, key: None }).await?.id;
    if !is_open() || has_failed_everywhere(fleet, id).await {
        return Ok(id);
    }
    match orders::change(fleet, current.id, owner_key.filter(|_| !is_author), |terms| {
        terms.intent = Intent::Cancel
    })
    .await
    {
        Ok(()) | Err(OrderError::Finished(_)) => Ok(id),
        Err(error) => Err(OrderError::InDoubt(format!(
            "order {id} rolls the release back, but order {} must still be cancelled: {error}",
            current.id
        ))),
    }
}

/// Whether an exchange has changed no site, as after a first release. That release then stays in force.
async fn has_failed_everywhere(fleet: &Fleet, id: OrderId) -> bool {
    let mut changed = fleet.orders.watch();
    let result = async {
        while let Some(exchange) = fleet
            .orders
            .ledger(id)
            .filter(|it| it.order.options.reverted().is_some() && it.done_receivers().next().is_none())
        {
            if exchange.state() == State::Failed {
                return true;
            }
            if changed.changed().await.is_err() {
                break;
            }
        }
        false
    };
    tokio::time::timeout(EXCHANGE_WAIT_MAX, result).await.unwrap_or(false)
}

fn desired_order(fleet: &Fleet, request: &RollbackRequest) -> Result<OrderId, OrderError> {
    let destinations = at_path(fleet, &request.path)?;
    let selector =
        request.selector.as_ref().map(|text| text.parse::<MemberSelector>().map(|it| it.to_string()));
    let selector = selector.transpose().map_err(|error| OrderError::Invalid(clean(error.as_bytes())))?;
    let meant: Vec<_> =
        destinations.iter().filter(|it| selector.is_none() || it.selector == selector).collect();
    if let [only] = meant[..] {
        return Ok(only.desired.order);
    }
    let choices = destinations.iter().map(|it| match &it.selector {
        Some(selector) => format!("`--to {selector}`"),
        None => format!("`dwcp orders revert {}`", it.desired.order),
    });
    Err(OrderError::Invalid(format!(
        "choose the sites to roll back with {}",
        choices.collect::<Vec<_>>().join(" or ")
    )))
}

fn known_release(fleet: &Fleet, id: OrderId) -> Result<Ledger, OrderError> {
    let recorded = fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?;
    if recorded.order.options.atomic.is_none() {
        return Err(OrderError::Invalid(format!(
            "order {id} has kept no previous release, because it had no --atomic"
        )));
    }
    let mut ledger = orders::with_unrecorded_ends(fleet, &recorded);
    ledger.update_delivered(recorded.delivered.as_ref());
    Ok(ledger)
}

/// The order that has repeated a release for the same sites stands for it.
fn latest_repeat(fleet: &Fleet, ledger: Ledger) -> Ledger {
    let is_repeat = |later: &Ledger| {
        later.id > ledger.id
            && later.order.options.undone().is_none()
            && later.release_path() == ledger.release_path()
            && later.digest().is_some()
            && later.digest() == ledger.digest()
            && later.order.receivers == ledger.order.receivers
    };
    let mut desired =
        list(fleet).destinations.into_iter().filter_map(|it| known_release(fleet, it.desired.order).ok());
    desired.find(is_repeat).unwrap_or(ledger)
}

/// Whether other releases have since replaced that of `ledger`. A rollback would replace them too.
fn is_outdated(ledger: &Ledger, known: &Ledgers) -> bool {
    let mut later =
        path_history(ledger, known).filter(|it| it.id > ledger.id && it.digest() != ledger.digest());
    !ledger.is_in_force()
        && later.any(|later| ledger.order.receivers.iter().any(|name| later.order.receivers.contains(name)))
}

fn remaining_sites(fleet: &Fleet, current: Ledger) -> Result<Ledger, OrderError> {
    let narrowed = without_departed_sites(current.clone(), &fleet.orders.ledgers());
    if !narrowed.order.receivers.is_empty() {
        return Ok(narrowed);
    }
    if current.is_in_force() && !current.order.receivers.is_empty() {
        return Err(OrderError::Conflict(format!(
            "the release of order {} is no longer the current one at any site; revert the latest order",
            current.id
        )));
    }
    // The revert of an outdated order is an exchange, which each site refuses by itself if it has another release.
    Ok(current)
}

fn ambiguity(wanted: &str, releases: &[&Ledger]) -> OrderError {
    let describe = |it: &&Ledger| match it.digest().and_then(|digest| digest.get(..CHOICE_DIGITS)) {
        Some(digest) => format!("{digest} (order {})", it.id),
        None => format!("order {}", it.id),
    };
    let choices: Vec<String> = releases.iter().take(CHOICES_MAX).map(describe).collect();
    OrderError::Invalid(format!(
        "'{wanted}' is ambiguous, because it matches {} different trees; give a digest instead: {}",
        releases.len(),
        choices.join(", ")
    ))
}

/// A selector can list only a limited number of names.
fn has_valid_selector(order: &Order) -> bool {
    order.selector().is_some_and(|selector| selector.parse::<MemberSelector>().is_ok())
}

const EXCHANGE_WAIT_MAX: Duration = Duration::from_secs(5);
const CHOICES_MAX: usize = 5;
const CHOICE_DIGITS: usize = 12;
