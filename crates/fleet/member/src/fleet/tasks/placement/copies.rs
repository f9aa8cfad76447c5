//! Drives this node's `Holder`: lists the pool, starts the holder's steps, and reports their outcomes.
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::ErrorCode;
use dwcp_cluster::{Condition, RecordId, RecordWrite};
use dwcp_orchestration::order::{self, DatasetTask, Location, OrderId};
use dwcp_orchestration::placement::{
    Action, COPIES, DataSet, Disk, Holder, Names, OnDisk, Outcome, POOLS, Step, View, Witness,
};

use crate::fleet::state::pools::{DiskCopy, PoolsState, Subject};
use crate::fleet::{Fleet, orders, placement};
use crate::ports::LocalMember;
use crate::ports::Work;

pub(super) async fn run(fleet: &Rc<Fleet>, local: &Rc<LocalMember>) {
    let (mut records, mut ledgers) = (local.watch_state(), fleet.orders.watch());
    let (mut lister, mut steps) = (Lister::default(), fleet.runtime.task_set::<(Step, Outcome)>());
    let mut wake = fleet.pools.wake.watch();
    loop {
        let name = fleet.orders.book().name.clone();
        placement::note_damage_of_parts(fleet);
        let disk = lister.update(fleet, &name).await;
        // Without a quorum the records may be out of date, and no step could be committed.
        if let Some(disk) = disk
            && !name.is_empty()
            && orders::has_quorum(local)
        {
            let view = placement::view(fleet, local);
            for step in poll(fleet, &name, &view, &disk) {
                let (fleet, local, view) = (Rc::clone(fleet), Rc::clone(local), Arc::clone(&view));
                steps.spawn(async move {
                    let outcome = perform(&fleet, &local, &view.catalog.sets[&step.set], &step.action).await;
                    (step, outcome)
                });
            }
        }
        let mut finished = tokio::select! {
            biased;
            () = wake.changed() => {
                lister.invalidate();
                None
            }
            finished = steps.join_next() => Some(finished),
            () = records.changed() => None,
            () = ledgers.changed() => None,
            () = fleet.runtime.tick(TICK) => None,
        };
        // Records change often in a busy cluster, and each round may have to read them again.
        fleet.runtime.sleep(PAUSE).await;
        while let Some((step, outcome)) = finished.take().or_else(|| steps.try_join_next()) {
            // A deletion that has failed may have removed the manifest already.
            if matches!(step.action, Action::Delete { .. }) {
                lister.invalidate();
            }
            if let Some(holder) = &mut fleet.pools.state_mut().holder {
                holder.handle_outcome(&step, &outcome, fleet.now().uptime.as_millis() as u64);
            }
        }
    }
}

fn poll(fleet: &Fleet, name: &str, view: &View, disk: &Disk) -> Vec<Step> {
    let repair_after_ms = fleet.host.mesh().config.fleet.repair_after.as_millis() as u64;
    let mut state = fleet.pools.state_mut();
    let holder = state.holder.get_or_insert_with(|| Holder::new(name, repair_after_ms));
    holder.set_repair_after(repair_after_ms);
    holder.poll(view, disk, fleet.now().uptime.as_millis() as u64)
}

/// Decides when the pool is listed.
#[derive(Default)]
struct Lister {
    directory: Option<PathBuf>,
    /// `None` if a listing is due now.
    due: Option<Instant>,
    /// The orders whose copies the last listing includes.
    received: BTreeSet<OrderId>,
    failing_since: Option<Instant>,
    /// Whether the directory is another node's pool.
    is_foreign: bool,
}

impl Lister {
    fn invalidate(&mut self) {
        self.due = None;
    }

    /// The pool's content, or `None` if it is not known at present.
    async fn update(&mut self, fleet: &Fleet, name: &str) -> Option<Disk> {
        let mesh = fleet.host.mesh();
        let directory = placement::own_pool(&mesh).map(|pool| pool.path.clone());
        let ledgers = fleet.orders.ledgers();
        let received = ledgers.values().filter(|ledger| {
            ledger.order.into == Location::Pool
                && ledger.ends.get(name).is_some_and(|end| end.outcome == order::Outcome::Done)
        });
        let received: BTreeSet<OrderId> = received.map(|ledger| ledger.id).collect();
        if directory != self.directory {
            *self = Self { directory, ..Self::default() };
            let mut state = fleet.pools.state_mut();
            (state.listing, state.pool_error) = (None, None);
            state.obstacle = None;
        }
        let Some(directory) = &self.directory else { return Some(Disk::new()) };
        if self.due.is_none_or(|due| due <= fleet.now().instant) || !received.is_subset(&self.received) {
            let result = placement::list_pool(fleet, directory).await;
            self.received = received;
            self.due = Some(fleet.now().instant + if result.is_ok() { LIST_INTERVAL } else { LIST_RETRY });
            self.failing_since = result.is_err().then(|| self.failing_since.unwrap_or(fleet.now().instant));
            self.is_foreign = result.as_ref().is_err_and(|error| error.code == ErrorCode::Changed);
            let mut state = fleet.pools.state_mut();
            state.obstacle = result.as_ref().err().map(|error| {
                Work::DataSet.trouble(error.code.into(), format!("the pool cannot be used: {error}"))
            });
            match result {
                Ok(listing) => {
                    state.damage.retain(|id, _| listing.copies.contains_key(id));
                    state.inquiries.retain(|subject, _| match subject {
                        Subject::Deletion(id) => listing.copies.contains_key(id),
                        Subject::Leave => true,
                    });
                    state.listing = Some(listing);
                    state.pool_error = None;
                }
                Err(error) => {
                    if self.is_foreign && state.pool_error.as_ref() != Some(&error.text) {
                        tracing::error!(component = "itp", %error, "cannot use the pool");
                        state.listing = None;
                    }
                    state.pool_error = Some(error.text);
                }
            }
        }
        // The copies there are the owner's, so this node must withdraw any records that it has for them.
        if self.is_foreign {
            return Some(Disk::new());
        }
        // A pool that stays unreadable is like a silent member: its copies are withdrawn, so that they are replaced.
        if let Some(since) = self.failing_since {
            return (fleet.elapsed(since) >= mesh.config.fleet.repair_after).then(Disk::new);
        }
        let state = fleet.pools.state();
        let copies = state.listing.as_ref()?.copies.iter();
        Some(copies.map(|(id, copy)| (id.clone(), on_disk(&state, id, copy))).collect())
    }
}

fn on_disk(state: &PoolsState, id: &str, copy: &DiskCopy) -> OnDisk {
    let damage = state.damage.get(id).map(|found| found.damage.clone());
    OnDisk { manifest: copy.manifest.clone(), verified_ms: copy.verified_ms, damage }
}

async fn perform(fleet: &Rc<Fleet>, local: &Rc<LocalMember>, set: &DataSet, action: &Action) -> Outcome {
    let (own, dataset) = (RecordId::new(COPIES, local.fingerprint(), &set.id), &set.rule.name);
    let write = match action {
        Action::Record { record, version } => RecordWrite {
            conditions: vec![Condition::Record { id: own, version: *version }],
            puts: vec![placement::put(COPIES, local.fingerprint(), &set.id, record)],
            deletes: Vec::new(),
        },
        Action::Withdraw => {
            let node = fleet.orders.book().name.clone();
            if !set.is_damaged_at(&node) {
                tracing::warn!(component = "itp", dataset, "this node's copy is not in its pool any more");
            }
            RecordWrite { deletes: vec![own], ..RecordWrite::default() }
        }
        Action::Delete { witnesses, pools_version } => {
            return delete(fleet, local, set, witnesses, *pools_version).await;
        }
        Action::Transfer { targets, is_repair, is_retry } => {
            let task = if *is_repair { DatasetTask::Repair } else { DatasetTask::Move };
            let counted = if *is_retry { Names::new() } else { targets.iter().cloned().collect() };
            return placement::pass_on(fleet, local, set, targets, task, &counted).await;
        }
        Action::ReadBack { holder, pieces, .. } => {
            return placement::read_back(fleet, local, set, holder, *pieces).await;
        }
    };
    commit(local, dataset, write).await
}

/// This is the only function that deletes a complete copy. Each witness first verifies its whole copy. The committed
/// write then shows that this node has a quorum, that the policy is unchanged, and that no witness has given up its
/// copy or reported damage since.
async fn delete(
    fleet: &Fleet,
    local: &Rc<LocalMember>,
    set: &DataSet,
    witnesses: &[Witness],
    pools_version: u64,
) -> Outcome {
    if !placement::are_witnesses_intact(fleet, local, set, witnesses).await {
        return Outcome::Postponed;
    }
    let (roster, dataset) = (local.roster(), &set.rule.name);
    let conditions = witnesses.iter().map(|witness| {
        let id = RecordId::new(COPIES, roster.by_name(&witness.holder)?.fingerprint, &set.id);
        Some(Condition::Record { id, version: witness.version })
    });
    let pools = Condition::Table { table: POOLS, version: pools_version };
    let conditions = conditions.chain([Some(pools), Some(placement::entry_condition(set))]);
    let Some(conditions) = conditions.collect() else { return Outcome::Postponed };
    let deletes = vec![RecordId::new(COPIES, local.fingerprint(), &set.id)];
    if commit(local, dataset, RecordWrite { conditions, puts: Vec::new(), deletes }).await != Outcome::Done {
        return Outcome::Postponed;
    }
    let mesh = fleet.host.mesh();
    let Some(pool) = placement::own_pool(&mesh) else { return Outcome::Postponed };
    if let Err(error) = fleet.swarms.remove_copy(&placement::copy_path(&pool.path, &set.rule)).await {
        tracing::error!(component = "itp", dataset, %error, "cannot delete a copy");
        fleet.outbox.fail(
            Work::DataSet.trouble(error.code.into(), format!("cannot delete the copy of {dataset}: {error}")),
        );
        return Outcome::Postponed;
    }
    let holders: Vec<&str> = witnesses.iter().map(|witness| witness.holder.as_str()).collect();
    let reason = match holders.join(", ") {
        holders if holders.is_empty() => "it was removed or has expired".to_owned(),
        holders => format!("copies were verified on {holders}"),
    };
    let node = mesh.local().map_or("", |member| &member.name);
    orders::audit(fleet, None, node, 200, &format!("pool: deleted the copy of {dataset}, because {reason}"));
    fleet.pools.state_mut().stats.copies_deleted += 1;
    Outcome::Done
}

async fn commit(local: &LocalMember, dataset: &str, write: RecordWrite) -> Outcome {
    match local.write_records(write).await {
        Ok(_) => Outcome::Done,
        Err(error) => {
            tracing::debug!(component = "itp", dataset, %error, "cannot change the record of a copy");
            Outcome::Postponed
        }
    }
}

const TICK: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
const LIST_INTERVAL: Duration = Duration::from_secs(30);
const LIST_RETRY: Duration = Duration::from_secs(2);
