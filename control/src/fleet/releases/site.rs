//! This node as a site: which releases it should have, and what it does about one after its part has ended.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::wire::ErrorCode;
use dwcp_fleet::order::{
    End, Found, Ledger, Ledgers, OrderId, Remedy, Role, Trigger, desired, releases_by_path, remedy,
};
use serde::{Deserialize, Serialize};

use crate::fleet::Fleet;
use crate::fleet::orders::{self, Access};

/// The order of the release that this node should have at each path.
pub(crate) fn desired_here(fleet: &Fleet, ledgers: &Ledgers) -> BTreeMap<String, OrderId> {
    let name = fleet.orders.lock().name.clone();
    let newest = |(path, mut releases): (String, Vec<&Ledger>)| loop {
        let ledger = desired(&releases, &name)?;
        // Any member can record an order, but one without the right must not displace another's release.
        if ledger.has_arrived_at(&name) || access(fleet, ledger).is_ok() {
            return Some((path, ledger.id));
        }
        releases.retain(|other| other.id != ledger.id);
    };
    releases_by_path(ledgers).into_iter().filter_map(newest).collect()
}

/// A desired release in which this node's end is recorded.
pub(crate) struct SiteRelease {
    ledger: Arc<Ledger>,
    end: End,
}

/// The state of this node's part after a check or a hook.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Checked {
    Ended(Box<End>),
    Reopened,
    Unfinished,
}

impl SiteRelease {
    /// Fails unless the release is desired here, and nothing is changing this node's part in it.
    pub(crate) fn settled(fleet: &Fleet, id: OrderId) -> Result<Self, String> {
        let ledgers = fleet.orders.ledgers();
        let is_desired = desired_here(fleet, &ledgers).values().any(|desired| *desired == id);
        let ledger =
            ledgers.get(&id).filter(|_| is_desired).ok_or("it should have another release by now")?;
        let book = fleet.orders.lock();
        if book.stale_since.is_some() {
            return Err("it does not reach a quorum of the voters".into());
        }
        let is_busy = book.own.ends.contains_key(&id)
            || book.reopened.contains_key(&id)
            || book.rerun_hooks.contains(&id);
        let end =
            ledger.ends.get(&book.name).filter(|_| !is_busy).ok_or("it is still busy with the release")?;
        Ok(Self { ledger: Arc::clone(ledger), end: end.clone() })
    }

    pub(super) fn has_hook_failed(&self) -> bool {
        self.end.report.has_hook_failed
    }

    /// Compares the disk with the release, and reports or repairs a difference. With `is_full`, it reads every file.
    pub(crate) async fn check(
        self,
        fleet: &Fleet,
        trigger: Trigger,
        is_full: bool,
    ) -> Result<Checked, String> {
        let found = self.inspect(fleet, is_full).await?;

        let Remedy::Report(end) = remedy(&self.ledger, &self.end, &found, trigger) else {
            return Ok(reopen(fleet, &self.ledger));
        };
        // An application that keeps writing to the release must not cause a write to the records at each check.
        let kind = |end: &End| end.report.difference.as_ref().map(|difference| difference.order);
        if !is_full && kind(&end) == kind(&self.end) {
            return Ok(Checked::Ended(Box::new(self.end)));
        }
        Ok(self.record(fleet, *end))
    }

    /// Runs the export's hook again, and changes no file.
    pub(super) async fn rerun_hook(self, fleet: &Fleet) -> Result<Checked, String> {
        let found = self.inspect(fleet, false).await?;
        if !self.end.has_arrived() || !matches!(found, Found::Intact | Found::Edited(_) | Found::Unlisted) {
            return Err("it does not have the release, so its hook was not run".into());
        }
        if !fleet.orders.lock().rerun_hooks.insert(self.ledger.id) {
            return Err("its hook is running already".into());
        }
        let end = orders::run_hook(fleet, &self.ledger, self.end.clone()).await;
        orders::audit_end(fleet, &self.ledger, &end);
        let checked = self.record(fleet, end);
        fleet.orders.lock().rerun_hooks.remove(&self.ledger.id);
        Ok(checked)
    }

    async fn inspect(&self, fleet: &Fleet, is_full: bool) -> Result<Found, String> {
        let found = match access(fleet, &self.ledger) {
            Ok(Access { release, options, .. }) => {
                let release = release.ok_or("the order is not a release")?;
                fleet
                    .swarms
                    .inspect(&release, &self.ledger, &options, is_full)
                    .await
                    .map_err(|error| error.text)?
                    .0
            }
            Err(refusal) => Found::Unreadable(refusal),
        };
        // A later release or another check may have acted meanwhile.
        let ledgers = fleet.orders.ledgers();
        let id = self.ledger.id;
        let is_desired = desired_here(fleet, &ledgers).values().any(|desired| *desired == id);
        let book = fleet.orders.lock();
        let end = book.own.ends.get(&id).or_else(|| ledgers.get(&id)?.ends.get(&book.name));
        let is_busy = book.reopened.contains_key(&id) || book.rerun_hooks.contains(&id);
        if !is_desired || is_busy || end.is_none_or(|end| end.at_ms != self.end.at_ms) {
            return Err("its state has just changed; repeat the command".into());
        }
        Ok(found)
    }

    fn record(&self, fleet: &Fleet, end: End) -> Checked {
        let mut book = fleet.orders.lock();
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
    let is_unfinished = ledger.keeps_parts() && !ledger.ends.contains_key(&fleet.orders.lock().name);
    let is_desired = desired_here(fleet, &fleet.orders.ledgers()).values().any(|desired| *desired == id);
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
    let mut book = fleet.orders.lock();
    book.reopened.insert(ledger.id, Instant::now());
    book.own.started.remove(&ledger.id);
    book.own.ends.remove(&ledger.id);
    fleet.orders.notify();
    Checked::Reopened
}

fn access(fleet: &Fleet, ledger: &Ledger) -> Result<Access, String> {
    let mesh = fleet.node.mesh();
    let author = mesh.member_named(&ledger.author).ok_or("the order's author is not a member")?;
    orders::access(fleet, author, Some(ledger.id), &ledger.order, Role::Receiver)
}
