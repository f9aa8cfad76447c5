//! This node as a site: which releases it should have, and what it does about one after its part has ended.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{End, Ledger, Order, OrderId, Role};
use dwcp_orchestration::release::{Check, Found, Offer, Origin, Remedy, Tree, Trigger};
use dwcp_outcome::{Cause, CauseKind};
use serde::{Deserialize, Serialize};

use super::holds::{Hold, describe_hold, held_paths, look_up_hold};
use super::store::Snapshot;
use super::switch::begin_return;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, Access, AccessError};
use crate::mesh::covering;

/// What this node should do at one path.
#[derive(Debug)]
pub(crate) struct Assigned {
    /// The order of the release that it should run now.
    pub(crate) target: Option<OrderId>,
    /// Whether it may switch to that release now.
    pub(crate) may_switch: bool,
    /// The order that it does not skip for a later target.
    pub(crate) spared: Option<OrderId>,
    /// The orders in which it checks its part once that has ended.
    pub(crate) checked: Vec<OrderId>,
    pub(crate) is_held: bool,
    /// Whether the desired release stays in force.
    pub(super) is_standing: bool,
    /// The digests of the trees that it must keep.
    pub(super) pinned: Vec<String>,
}

/// This node's assignment at each path. There is none until it has read the records, because the journal may have a release
/// that has been halted or replaced since.
pub(crate) fn assigned_here(fleet: &Fleet) -> BTreeMap<String, Assigned> {
    if !fleet.orders.book().is_caught_up {
        return BTreeMap::new();
    }
    let Snapshot { catalog, name, now_ms, .. } = Snapshot::recorded(fleet);
    let assign = |path: &str| {
        let trees = fleet.orders.book().trees(path);
        let assignment = catalog.assign(&name, &trees, now_ms, |offer| is_permitted(fleet, &name, offer))?;
        let assigned = Assigned {
            target: assignment.target.and_then(|offer| offer.carrier).map(|ledger| ledger.id),
            may_switch: assignment.may_switch,
            spared: assignment.spared_order(&name),
            checked: assignment.checked_orders(&name),
            is_held: assignment.held_at_ms.is_some(),
            is_standing: assignment.desired.group.origin != Origin::Once,
            pinned: assignment.pinned(&trees),
        };
        Some((path.to_owned(), assigned))
    };
    catalog.paths().filter_map(assign).collect()
}

/// A member without the right must neither displace another's release nor hold this node, whose name is `name`.
pub(super) fn is_permitted(fleet: &Fleet, name: &str, offer: &Offer<'_>) -> bool {
    offer.end(name).is_some_and(End::has_arrived)
        || access(fleet, &offer.group.author, offer.release.id, &offer.release.order).is_ok()
}

/// Notes the holds, and starts a report at each assigned path. An upgraded node thus reports what its earlier ends tell, and a
/// new one that it has nothing.
pub(crate) fn note_assignments(fleet: &Fleet, assigned: &BTreeMap<String, Assigned>) {
    let held = held_paths(fleet);
    let mut book = fleet.orders.book_mut();
    book.own.held = held;
    let mesh = fleet.host.mesh();
    for path in assigned.keys() {
        let export = covering(&mesh, path.as_bytes());
        book.trees_mut(path).has_hook =
            Some(export.is_some_and(|(export, _)| !export.hook.as_os_str().is_empty()));
    }
}

fn is_checked(fleet: &Fleet, id: OrderId) -> bool {
    assigned_here(fleet).values().any(|assigned| assigned.checked.contains(&id))
}

/// A desired release in which this node's end is recorded.
pub(crate) struct SiteRelease {
    ledger: Arc<Ledger>,
    path: String,
    end: End,
}

/// The state of this node's part after a check or a hook.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Checked {
    Ended(Box<End>),
    /// The same, with the milliseconds for which the node has run without a restart or a hook. Only a caller that asks
    /// for that time gets it.
    Running(Box<End>, u64),
    Reopened,
    Unfinished,
}

impl SiteRelease {
    /// Fails unless the release is desired here, and nothing is changing this node's part in it.
    pub(crate) fn settled(fleet: &Fleet, id: OrderId) -> Result<Self, Cause> {
        let ledgers = fleet.orders.ledgers();
        let superseded = || Cause::new(CauseKind::Superseded, "it should have another release by now");
        if !is_checked(fleet, id) {
            return Err(superseded());
        }
        let ledger = ledgers.get(&id).ok_or_else(superseded)?;
        let book = fleet.orders.book();
        if book.stale_since.is_some() {
            return Err(Cause::new(CauseKind::Unreachable, "it does not reach a quorum of the voters"));
        }
        let is_busy = book.own.ends.contains_key(&id)
            || book.reopened.contains_key(&id)
            || book.is_switching(&ledger.release_path().unwrap_or_default(), None);
        let end = match ledger.ends.get(&book.name) {
            Some(end) if !is_busy => end,
            Some(_) | None => return Err(Cause::new(CauseKind::Busy, "it is still busy with the release")),
        };
        Ok(Self {
            ledger: Arc::clone(ledger),
            path: ledger.release_path().unwrap_or_default(),
            end: end.clone(),
        })
    }

    /// The time for which the node has run without a restart or a hook.
    pub(super) fn running_time(&self, fleet: &Fleet) -> Duration {
        fleet.orders.book().loaded_at.get(&self.path).map_or(fleet.now().uptime, |at| fleet.elapsed(*at))
    }

    /// Whether the release has arrived, but its hook is not known to have succeeded.
    pub(super) fn needs_hook(&self, fleet: &Fleet) -> bool {
        self.end.report.has_hook_failed
            || (self.end.has_arrived() && !fleet.orders.book().trees(&self.path).is_working)
    }

    /// Compares the disk with the release, and reports or repairs a difference. With `is_full`, it reads every file.
    pub(crate) async fn check(
        self,
        fleet: &Rc<Fleet>,
        trigger: Trigger,
        is_full: bool,
    ) -> Result<Checked, Cause> {
        let hold = look_up_hold(fleet, &self.ledger).await;
        // The author does not know of this hold, so its operator may not have meant the site.
        if let (Hold::At(path), Trigger::Repair) = (&hold, trigger) {
            return Err(Cause::new(CauseKind::Paused, describe_hold(path)));
        }
        let found = self.inspect(fleet, is_full).await?;
        let assigned = assigned_here(fleet).remove(&self.path);
        let is_held = hold != Hold::None || assigned.as_ref().is_some_and(|assigned| assigned.is_held);
        let trees = fleet.orders.book().trees(&self.path);
        let check =
            Check { trees: &trees, ledger: &self.ledger, end: &self.end, found: &found, trigger, is_held };
        let mut end = match check.remedy(&fleet.orders.releases()) {
            Remedy::Report(end) => end,
            Remedy::Reopen => return Ok(reopen(fleet, &self.ledger)),
            Remedy::Repair => {
                fleet.orders.book_mut().own.repairing.insert(self.ledger.id);
                return Ok(reopen(fleet, &self.ledger));
            }
            Remedy::Return(id) => {
                begin_return(fleet, &self.path, id, assigned.map(|it| it.pinned).unwrap_or_default());
                return Ok(Checked::Unfinished);
            }
        };
        if end.report.has_returned && !self.end.report.has_returned {
            let failure = end.error.take().unwrap_or_default();
            let failure = failure.strip_prefix(orders::IN_PLACE).unwrap_or(&failure);
            *end =
                End { error: Some(format!("{failure}, so the site runs an earlier tree")), ..*end.clone() }
                    .sanitized();
        }
        // An application that keeps writing to the release must not cause a write to the records at each check.
        let kind = |end: &End| (end.report.has_returned, end.report.difference.as_ref().map(|it| it.order));
        if !is_full && kind(&end) == kind(&self.end) {
            return Ok(Checked::Ended(Box::new(self.end)));
        }
        Ok(self.record(fleet, *end))
    }

    /// Runs the export's hook again. It changes no file, except that a site that has returned switches again first.
    pub(super) async fn rerun_hook(self, fleet: &Fleet) -> Result<Checked, Cause> {
        let found = self.inspect(fleet, false).await?;
        if self.end.report.has_returned && self.ledger.keeps_parts() {
            return Ok(reopen(fleet, &self.ledger));
        }
        if !self.end.has_arrived() || !matches!(found, Found::Intact | Found::Edited(_) | Found::Unlisted) {
            return Err(Cause::new(
                CauseKind::NotFound,
                "it does not have the release, so its hook was not run; `dwcp releases repair` delivers it",
            ));
        }
        if !fleet.orders.book_mut().rerun_hooks.insert(self.ledger.id) {
            return Err(Cause::new(CauseKind::Busy, "its hook is running already"));
        }
        let end = orders::run_hook(fleet, &self.ledger, self.end.clone()).await;
        fleet.orders.book_mut().trees_mut(&self.path).handle_hook(self.ledger.id, &end);
        orders::audit_end(fleet, &self.ledger, &end);
        let checked = self.record(fleet, end);
        fleet.orders.book_mut().rerun_hooks.remove(&self.ledger.id);
        Ok(checked)
    }

    async fn inspect(&self, fleet: &Fleet, is_full: bool) -> Result<Found, Cause> {
        let trees = fleet.orders.book().trees(&self.path);
        let (found, disk) = match access(fleet, &self.ledger.author, self.ledger.id, &self.ledger.order) {
            Ok(Access { release, options, .. }) => {
                let release =
                    release.ok_or_else(|| Cause::new(CauseKind::Protocol, "the order is not a release"))?;
                match fleet.swarms.inspect(&release, &self.ledger.swarm_key(), &options, &is_full).await? {
                    (Found::Unreadable(error), disk) => (
                        Found::Unreadable(orders::details::withhold_check_error(fleet, &self.ledger, error)),
                        disk,
                    ),
                    inspection => inspection,
                }
            }
            Err(refusal) => (Found::Unreadable(refusal.to_string()), Default::default()),
        };
        // A later release or another check may have acted meanwhile.
        let ledgers = fleet.orders.ledgers();
        let id = self.ledger.id;
        let is_desired = is_checked(fleet, id);
        let mut book = fleet.orders.book_mut();
        let end = book.own.ends.get(&id).or_else(|| ledgers.get(&id)?.ends.get(&book.name));
        let is_busy = book.reopened.contains_key(&id) || book.is_switching(&self.path, None);
        let has_changed =
            end.is_none_or(|end| end.at_ms != self.end.at_ms) || book.trees(&self.path).runs != trees.runs;
        if !is_desired || is_busy || has_changed {
            return Err(Cause::new(CauseKind::Interrupted, "its state has just changed; repeat the command"));
        }
        let runs = match found {
            Found::Intact | Found::Edited(_) | Found::Unlisted => {
                Some(Tree { order: id, digest: disk.digest })
            }
            Found::Other(_) => Some(Tree { order: disk.order, digest: disk.digest }),
            Found::Missing => None,
            Found::Unreadable(_) => return Ok(found),
        };
        book.trees_mut(&self.path).handle_disk(runs, disk.kept);
        Ok(found)
    }

    fn record(&self, fleet: &Fleet, end: End) -> Checked {
        let mut book = fleet.orders.book_mut();
        if book.ledgers.get(&self.ledger.id).is_some_and(|ledger| ledger.ends.get(&book.name) != Some(&end)) {
            book.own.ends.insert(self.ledger.id, end.clone());
            fleet.orders.notify();
        }
        Checked::Ended(Box::new(end))
    }
}

/// Starts an unfinished part from the beginning if its destination is no longer the one that it has pinned. Only an operator
/// can tell a replaced disk from an unmounted one.
pub(super) fn restart_if_stuck(fleet: &Fleet, id: OrderId) -> Option<Checked> {
    let ledger = orders::with_unrecorded_ends(fleet, fleet.orders.ledgers().get(&id)?);
    let is_unfinished = ledger.keeps_parts() && !ledger.ends.contains_key(&fleet.orders.book().name);
    let is_desired = is_checked(fleet, id);
    if !is_unfinished || !is_desired {
        return None;
    }
    // A part has no status between two attempts.
    let is_stuck = fleet
        .swarms
        .status(ledger.swarm_key())
        .is_none_or(|status| status.failure.is_some_and(|it| it.code == ErrorCode::Again));
    Some(if is_stuck { reopen(fleet, &ledger) } else { Checked::Unfinished })
}

fn reopen(fleet: &Fleet, ledger: &Ledger) -> Checked {
    orders::audit(
        fleet,
        Some(ledger.id),
        &ledger.author,
        202,
        "part reopened: the disk differs from the desired release",
    );
    let mut book = fleet.orders.book_mut();
    book.reopened.insert(ledger.id, fleet.now().instant);
    book.own.started.remove(&ledger.id);
    book.own.ends.remove(&ledger.id);
    fleet.orders.notify();
    Checked::Reopened
}

pub(super) fn access(fleet: &Fleet, author: &str, id: OrderId, order: &Order) -> Result<Access, AccessError> {
    let mesh = fleet.host.mesh();
    let author = mesh
        .member_named(author)
        .ok_or_else(|| AccessError::Forbidden("the order's author is not a member".into()))?;
    orders::access(fleet, author, Some(id), order, Role::Receiver)
}
