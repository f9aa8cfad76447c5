//! Begins this node's switch to a complete tree, and resumes it after a restart. A switch is journalled before it changes
//! anything. It then needs neither its order nor another member, because the release may cut the node off.
use std::rc::Rc;
use std::time::Duration;

use dwcp_orchestration::order::{End, Ledger, OrderId, Outcome, State};
use dwcp_orchestration::release::{Fallback, Origin, Tree};

use super::holds::{Hold, known_hold};
use super::site::{Assigned, assigned_here};
use super::steps::{Steps, Stop};
use crate::fleet::state::orders::{Returning, Switch};
use crate::fleet::{Fleet, orders};
use crate::swarm::NO_DIGEST;

/// Whether the release's waves, its window and the holds let this site switch now.
pub(crate) fn is_due(fleet: &Fleet, ledger: &Ledger, assigned: Option<&Assigned>) -> bool {
    let book = fleet.orders.book();
    let path = ledger.release_path().unwrap_or_default();
    // A cancelled or paused order leaves the current release in place.
    if ledger.state() != State::Running || book.is_switching(&path, Some(ledger.id)) {
        return false;
    }
    if known_hold(fleet, ledger) != Hold::None {
        return false;
    }
    // A single order has no waves, and applies even if a later one follows.
    if ledger.order.selector().is_none() {
        return ledger.order.window().is_open(fleet.now().unix_ms) && !book.own.held.contains(&path);
    }
    // If the site was cut off while it waited for its wave, the release may have halted since.
    let is_outdated = ledger.current_step().is_some() && book.stale_since.is_some();
    !is_outdated && assigned.is_some_and(|it| it.target == Some(ledger.id) && it.may_switch)
}

/// Starts the switch to an order's complete tree. Its result appears in the journal.
pub(crate) fn begin_switch(fleet: &Rc<Fleet>, ledger: &Ledger, assigned: Option<&Assigned>) {
    let mut book = fleet.orders.book_mut();
    // Without a stored record, a site returns to an earlier release only after a command.
    let is_stored = book.releases.release(ledger.id).is_some_and(|(group, _)| group.origin == Origin::Stored);
    let returns_by_itself = ledger.order.auto_rollback() && is_stored;
    let trees = book.trees(&ledger.release_path().unwrap_or_default());
    let root = fleet.swarms.status(ledger.swarm_key()).and_then(|status| status.root);
    let proven = book.releases.proven_tree(&trees, ledger);
    let mut pinned = assigned.map(|it| it.pinned.clone()).unwrap_or_default();
    pinned.extend(proven.iter().map(|tree| tree.digest.as_deref().unwrap_or(NO_DIGEST).to_owned()));
    let switch = Switch {
        root: root.map(hex::encode),
        pinned,
        proven,
        fallback: if returns_by_itself { book.releases.fallback(&trees, ledger) } else { None },
        is_retry: trees.rejected.contains(&ledger.id),
        ..journal_entry(ledger, fleet.now().unix_ms)
    };
    book.own.switches.insert(ledger.id, switch);
    spawn(fleet, ledger.id, false);
}

/// Starts the return from the given-up candidate of the order `id` to an earlier tree, for a site at which the stable release
/// has failed. It takes the same steps as the return after a failed hook.
pub(super) fn begin_return(fleet: &Rc<Fleet>, path: &str, id: OrderId, pinned: Vec<String>) {
    let target = {
        let mut book = fleet.orders.book_mut();
        let trees = book.trees_mut(path);
        trees.abandoned = Some(id);
        trees.return_targets().into_iter().next()
    };
    fleet.orders.notify();
    if let Some(target) = target {
        leave(fleet, id, pinned, |end| Returning { end, fallback: Fallback::from(target), is_chosen: false });
    }
}

/// Starts the return to the kept tree of a rollback or an abort whose part waits for disk space. The release that the site
/// leaves may be what has filled the disk, and a return needs no free block. The part verifies the tree once there is space.
/// Returns whether the return has started.
pub(crate) fn return_without_space(fleet: &Rc<Fleet>, ledger: &Ledger, assigned: Option<&Assigned>) -> bool {
    let trees = fleet.orders.book().trees(&ledger.release_path().unwrap_or_default());
    let (Some(current), Some(digest)) = (&trees.runs, ledger.digest()) else { return false };
    // Only a rollback, or the stable release after an abort, has a tree that is older than the current one.
    let is_earlier = ledger.order.restored().is_some() || ledger.id < current.order;
    let is_kept = trees.kept.iter().any(|kept| kept == digest) && current.digest.as_deref() != Some(digest);
    if !is_earlier
        || !is_kept
        || !is_due(fleet, ledger, assigned)
        || fleet.orders.releases().returns_to_failure(&trees, ledger)
    {
        return false;
    }
    let fallback = Fallback::Worked(Tree { order: ledger.id, digest: Some(digest.to_owned()) });
    let pinned = assigned.map(|it| it.pinned.clone()).unwrap_or_default();
    leave(fleet, current.order, pinned, |end| Returning { end, fallback, is_chosen: true })
}

/// Starts a return from the release of the order `id`, unless this node no longer knows that order.
fn leave(
    fleet: &Rc<Fleet>,
    id: OrderId,
    pinned: Vec<String>,
    returning: impl FnOnce(End) -> Returning,
) -> bool {
    let Some(ledger) = fleet.orders.ledger(id) else { return false };
    let now_ms = fleet.now().unix_ms;
    let mut book = fleet.orders.book_mut();
    let end = book.own.ends.get(&id).or(ledger.ends.get(&book.name)).cloned();
    let end = end.unwrap_or_else(|| End::new(Outcome::Failed, now_ms, "the release was given up"));
    book.trees_mut(&ledger.release_path().unwrap_or_default()).switching = Some(id);
    book.own.returning.insert(id, returning(end));
    book.own.switches.insert(id, Switch { pinned, ..journal_entry(&ledger, now_ms) });
    spawn(fleet, id, true);
    true
}

/// Continues the switches that a restart has interrupted.
pub(crate) fn resume_switches(fleet: &Rc<Fleet>) {
    let book = &mut *fleet.orders.book_mut();
    // Version 0.5.0 has journalled only its returns.
    for (id, returning) in &book.own.returning {
        if let Some(ledger) = book.ledgers.get(id) {
            book.own.switches.entry(*id).or_insert_with(|| journal_entry(ledger, returning.end.at_ms));
        }
    }
    for (id, _) in book.own.switches.iter().filter(|(_, switch)| switch.result.is_none()) {
        spawn(fleet, *id, true);
    }
}

fn journal_entry(ledger: &Ledger, began_ms: u64) -> Switch {
    let ledger = Ledger { order: ledger.order.as_recorded(), ends: Default::default(), ..ledger.clone() };
    Switch {
        ledger,
        began_ms,
        root: None,
        pinned: Vec::new(),
        fallback: None,
        proven: None,
        interruptions: 0,
        is_retry: false,
        result: None,
    }
}

fn spawn(fleet: &Rc<Fleet>, id: OrderId, is_resumed: bool) {
    if fleet.orders.running_switches.borrow_mut().insert(id) {
        fleet.runtime.spawn_detached(run(Rc::clone(fleet), id, is_resumed));
    }
}

async fn run(fleet: Rc<Fleet>, id: OrderId, is_resumed: bool) {
    if let Some(switch) = fleet.orders.book_mut().own.switches.get_mut(&id) {
        switch.interruptions = switch.interruptions.saturating_add(is_resumed.into());
    }
    // A stop between the exchange and its hook would leave the application with files that it has not loaded.
    let inhibit_stop = || fleet.outbox.inhibit_stop(format!("the switch to release {id}"));
    let first_inhibitor = inhibit_stop();
    let is_durable = fleet.orders.save().await.is_ok();
    let steps = || Steps::new(&fleet, id, is_durable);
    let mut result = match steps() {
        Ok(steps) if is_resumed => steps.resume().await,
        // The records may have changed during the write.
        Ok(steps) if is_durable && is_still_due(&fleet, id) => steps.begin().await,
        Ok(_) => Err(Stop::NotBegun),
        Err(stop) => Err(stop),
    };
    drop(first_inhibitor);
    while result == Err(Stop::Again) {
        fleet.runtime.sleep(RETRY_DELAY).await;
        // The host may be shutting the application down.
        if !fleet.host.is_stopping() {
            let _inhibitor = inhibit_stop();
            result = async { steps()?.resume().await }.await;
        }
    }
    let _inhibitor = inhibit_stop();
    {
        let own = &mut fleet.orders.book_mut().own;
        own.returning.remove(&id);
        match own.switches.get_mut(&id).zip(result.ok()) {
            Some((switch, end)) => switch.result = Some(end),
            None => drop(own.switches.remove(&id)),
        }
    }
    fleet.orders.running_switches.borrow_mut().remove(&id);
    fleet.orders.wake.notify();
    // The part usually ends meanwhile, and one write then stores both.
    fleet.runtime.sleep(Duration::ZERO).await;
    // If the write fails, a restart finds the switch unfinished, and the disk tells what has happened.
    let _saved = fleet.orders.save().await;
}

fn is_still_due(fleet: &Fleet, id: OrderId) -> bool {
    // The task that reads new records may have waited for the same write.
    if let Ok(local) = fleet.cluster.member() {
        orders::refresh(fleet, &local);
    }
    let assigned = assigned_here(fleet);
    let is_due =
        |ledger: &Ledger| is_due(fleet, ledger, ledger.release_path().and_then(|path| assigned.get(&path)));
    fleet.orders.ledgers().get(&id).is_some_and(|ledger| is_due(ledger))
}

const RETRY_DELAY: Duration = Duration::from_secs(1);
