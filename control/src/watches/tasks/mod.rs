//! Runs the stored watches. Each has a watcher in the dataplane, which alone can see the sources, and a task here that
//! turns the watcher's batches into jobs. A new watcher begins with a full comparison, so no change is lost in a
//! restart of either daemon.
mod batches;
mod standing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dwcp_api::watcher::{BatchEnd, BatchOutcome, Event, Start, Watcher};
use dwcp_api::{ChangeBatch, Timestamp, WatchState};
use dwcp_outcome::{Cause, CauseKind};
use tokio::task::JoinSet;

use crate::node::roots::Roots;
use crate::store::StoredWatch;
use crate::util::{lock, unix_ms};
use crate::watches::key_file::read_rule_files;
use crate::watches::{ActiveWatch, KeyFile, WatchesHandle};
use crate::work::{Obstacle, Work};
use batches::{Batches, Ended};

/// Starts a task for each watch.
pub(crate) async fn run(handle: Arc<WatchesHandle>) {
    tokio::spawn(standing::publish_suspensions(Arc::clone(&handle)));
    let mut started: BTreeMap<u64, Arc<ActiveWatch>> = BTreeMap::new();
    let mut orders = handle.fleet.core.watch_orders();
    loop {
        orders.mark_unchanged();
        let is_reconciled = standing::reconcile(&handle).await;
        // A watch must find the jobs that it has left behind.
        let is_recovered = handle.node.lock().jobs.is_recovered();
        let table = if is_recovered { handle.watches.table(&handle.node.store).await.ok() } else { None };
        let Some(table) = table.map(|table| table.clone()) else {
            tokio::time::sleep(RECONNECT_PAUSE).await;
            continue;
        };
        for (id, watch) in &table {
            if !started.get(id).is_some_and(|known| Arc::ptr_eq(known, watch)) {
                let (handle, watch) = (Arc::clone(&handle), Arc::clone(watch));
                tokio::spawn(
                    WatchTask {
                        batches: Batches::new(&handle, &watch),
                        handle,
                        watch,
                        last_full: None,
                        last_done: None,
                        last_failed: None,
                        failure: None,
                        obstacle: None,
                    }
                    .run(),
                );
            }
        }
        started = table;
        tokio::select! {
            () = handle.watches.added.notified() => {}
            Ok(()) = orders.changed() => {}
            () = tokio::time::sleep(RECONNECT_PAUSE), if !is_reconciled => {}
        }
    }
}

struct WatchTask {
    handle: Arc<WatchesHandle>,
    watch: Arc<ActiveWatch>,
    batches: Batches,
    /// The history keeps only the last successful full comparison, successful batch of changes and failed transfer.
    last_full: Option<u64>,
    last_done: Option<u64>,
    last_failed: Option<u64>,
    /// Why the last unsuccessful batch has failed.
    failure: Option<Cause>,
    /// Set while the watch is suspended, or waits to retry changes.
    obstacle: Option<Obstacle>,
}

impl WatchTask {
    async fn run(mut self) {
        let watch = Arc::clone(&self.watch);
        tokio::select! {
            () = self.keep_running() => {}
            () = watch.removed.notified() => {}
        }
        if let Some(first) = watch.first_order {
            self.handle.fleet.started_watches.remove(first);
        }
        self.batches.cancel().await;
    }

    async fn keep_running(&mut self) {
        let Some(roots) = self.handle.node.files.roots.clone() else { return };
        self.await_resume().await;
        // Cancelling the job of the previous control process would discard its partial files.
        self.batches.adopt_unfinished();
        // A new watch pins its source first, because a file system may be unmounted during the first delivery.
        if self.has_pins() {
            self.report_start();
            self.await_delivery().await;
        }
        loop {
            let Err(error) = self.follow_watcher(&roots).await else {
                self.await_delivery().await;
                continue;
            };
            // The dataplane may start later than control, or be restarting.
            let has_dataplane = self.handle.node.lock().dataplane.is_attached();
            let kind = if has_dataplane { kind_of(&error) } else { CauseKind::NoDataplane };
            self.suspend(&Cause::new(kind, format!("{error:#}")));
            tokio::time::sleep(RECONNECT_PAUSE).await;
            // The next watcher knows nothing of these transfers.
            self.batches.adopt_unfinished();
        }
    }

    fn has_pins(&self) -> bool {
        !lock(&self.watch.pins).is_empty()
    }

    /// Lets the submission of this watch's order return.
    fn report_start(&self) {
        if let Some(first) = self.watch.first_order {
            self.handle.fleet.started_watches.insert(first);
        }
    }

    async fn await_delivery(&self) {
        if let Some(first) = self.watch.first_order {
            standing::await_delivery(&self.handle, &self.watch, first).await;
        }
    }

    async fn await_resume(&mut self) {
        let mut is_paused = self.watch.is_paused.subscribe();
        if !*is_paused.borrow() {
            return;
        }
        let id = self.watch.id;
        let reason = format!(
            "paused by a restore; run `dwcp watches resume {id}` if its sources are complete and its destination has no \
             newer data"
        );
        self.suspend(&Cause::new(CauseKind::Restored, reason));
        // The watch owns the sender, so the channel stays open.
        drop(is_paused.wait_for(|is_paused| !is_paused).await);
        self.obstacle = None;
        self.watch.update(|status| {
            status.last_error = None;
            status.last_error_at = None;
        });
    }

    fn suspend(&mut self, cause: &Cause) {
        self.watch.suspend(&cause.to_string());
        self.report_start();
        self.set_obstacle(Some(cause));
    }

    fn set_obstacle(&mut self, cause: Option<&Cause>) {
        let trouble =
            |cause: &Cause| Work::Watch.trouble(cause.kind, format!("watch {}: {cause}", self.watch.id));
        self.obstacle = cause.map(|cause| self.handle.node.work.block(trouble(cause)));
    }

    /// Runs a watcher until it fails. The first watcher of an order only pins the source, and then this returns `Ok`,
    /// because no batch may replace the first version while that is being delivered.
    async fn follow_watcher(&mut self, roots: &Roots) -> anyhow::Result<()> {
        self.check_peer().await?;
        let watch = Arc::clone(&self.watch);
        let pins = lock(&watch.pins).clone();
        let mut key_file = self.open_key_file(roots).await.context("cannot store the key of the watch")?;
        let mut request = watch.request.clone();
        request.rule_files =
            read_rule_files(&roots.state, watch.id).context("cannot read the list of rule files")?;
        let start = Start {
            pins: &pins,
            checkpoint_s: key_file.checkpoint_s,
            runs_aside: watch.first_order.is_none(),
            awaits_writers: standing::is_release(&self.handle, &watch).await,
        };
        let mut watcher =
            Watcher::connect(&roots.runtime, watch.id, &request, start).await.context(NO_WATCHER)?;
        watch.update(|status| status.state = WatchState::Starting);
        let mut running = JoinSet::new();
        let mut suspension = None;
        let mut is_first_batch = true;
        let mut lacks_destination = false;
        loop {
            let event = tokio::select! {
                event = watcher.next() => event,
                Some(ended) = running.join_next() => {
                    let (batch, deleted, ended): (ChangeBatch, _, _) = ended?;
                    let end = self.conclude(&batch, ended, &mut key_file).await.after_deleting(deleted);
                    // After a refused batch of paths, a full comparison may still rebuild the destination.
                    lacks_destination = end.is_destination_changed() && batch.is_everything();
                    watcher.report(&batch, end).await.context(NO_WATCHER)?;
                    continue;
                }
            };
            let event = match (event, suspension.take()) {
                // A watcher that cannot start reports the reason and ends.
                (Err(_), Some(cause)) => return Err(anyhow::Error::new(cause)),
                (event, _) => event.context(NO_WATCHER)?,
            };
            match event {
                Event::Pinned(pins) => {
                    let is_new = !self.has_pins();
                    self.store_pins(pins).await?;
                    self.report_start();
                    if is_new && watch.first_order.is_some() {
                        return Ok(());
                    }
                    watcher.answer(BatchOutcome::Done).await.context(NO_WATCHER)?;
                }
                Event::Batch(batch) => {
                    self.check_peer().await?;
                    // A batch may take hours, and its transfer or order reports its own waits.
                    self.obstacle = None;
                    let batches = self.batches.clone();
                    let (key, is_pinned) = (key_file.key, key_file.is_destination_pinned);
                    let is_first = std::mem::take(&mut is_first_batch);
                    running.spawn(async move {
                        // Earlier jobs are awaited here, because the watcher checks the rule files meanwhile.
                        let deleted = if is_first { batches.await_unfinished().await } else { 0 };
                        let batch = batch.after_deleting(deleted);
                        let ended = batches.run(&batch, key, is_pinned).await;
                        (batch, deleted, ended)
                    });
                }
                Event::Waiting { has_retries } => {
                    // An older checkpoint only makes the next watcher compare more files.
                    if let Some(Err(error)) =
                        watcher.checkpoint_s().map(|time| key_file.store_checkpoint(time))
                    {
                        tracing::debug!(component = "watches", watch = watch.id, %error, "a checkpoint is not stored");
                    }
                    let state = match (lacks_destination, has_retries) {
                        (true, _) => WatchState::Suspended,
                        (false, true) => WatchState::Retrying,
                        (false, false) if !running.is_empty() => WatchState::Sending,
                        (false, false) => WatchState::Watching,
                    };
                    watch.update(|status| status.state = state);
                    if state == WatchState::Watching {
                        self.failure = None;
                    }
                    self.set_obstacle(self.failure.clone().as_ref());
                }
                Event::Suspended(reason) if watcher.has_new_rules() => {
                    let cause = Cause::new(CauseKind::FileSystemChanged, reason);
                    let was_running = !running.is_empty();
                    running.shutdown().await;
                    self.suspend(&cause);
                    self.batches.cancel().await;
                    // This watcher would wait for the answers to its batches.
                    if was_running {
                        return Err(anyhow::Error::new(cause));
                    }
                }
                Event::Suspended(reason) => {
                    self.suspend(suspension.insert(Cause::new(CauseKind::FileSystemChanged, reason)))
                }
                Event::Warning(warning) => watch.note_error(&warning),
            }
        }
    }

    async fn open_key_file(&self, roots: &Roots) -> anyhow::Result<KeyFile> {
        let state = roots.state.clone();
        let id = self.watch.id;
        Ok(tokio::task::spawn_blocking(move || KeyFile::open(&state, id)).await??)
    }

    /// Fails if the peer was replaced. A watch that was stored without an identity, as by release 0.6.0, gets the
    /// present one.
    async fn check_peer(&self) -> anyhow::Result<()> {
        let Self { handle, watch, .. } = self;
        if watch.first_order.is_none() && lock(&watch.peer_identity).is_none() {
            let peer_identity = handle.node.lock().jobs.peers.get(&watch.request.peer);
            if peer_identity.is_some() {
                self.store(|stored| StoredWatch { peer_identity, ..stored }).await?;
                *lock(&watch.peer_identity) = peer_identity;
            }
        }
        Ok(watch.check_peer(&handle.node.lock().jobs)?)
    }

    async fn store_pins(&self, pins: Vec<u8>) -> anyhow::Result<()> {
        self.store(|stored| StoredWatch { pins: pins.clone(), ..stored }).await?;
        *lock(&self.watch.pins) = pins;
        Ok(())
    }

    /// Changes the watch's row.
    async fn store(&self, change: impl FnOnce(StoredWatch) -> StoredWatch) -> anyhow::Result<()> {
        let Self { handle, watch, .. } = self;
        // The lock keeps this write from restoring a watch that is being removed.
        let table = handle.watches.table(&handle.node.store).await?;
        ensure!(table.get(&watch.id).is_some_and(|known| Arc::ptr_eq(known, watch)), "the watch was removed");
        Ok(handle.node.store.write_watch(change(watch.stored())).await?)
    }

    /// Records the end of a batch in the watch's status and in the history.
    async fn conclude(
        &mut self,
        batch: &ChangeBatch,
        ended: anyhow::Result<Ended>,
        key_file: &mut KeyFile,
    ) -> BatchEnd {
        let (job, transfer, failure) = match ended {
            Ok(Ended::Transfer { job, transfer, failure }) => (job, transfer, failure),
            Ok(Ended::Version) => return BatchOutcome::Done.into(),
            Err(error) => {
                self.watch.note_error(&format!("{error:#}"));
                self.failure = Some(Cause::new(kind_of(&error), format!("{error:#}")));
                return BatchOutcome::Failed.into();
            }
        };
        let end = BatchEnd::of(&transfer);
        if end.outcome() != BatchOutcome::Failed {
            self.watch.update(|status| status.last_change_at = Some(Timestamp::from_unix_ms(unix_ms())));
            if let Err(error) = key_file.mark_destination_pinned() {
                tracing::warn!(component = "watches", watch = self.watch.id, %error, "the receiver's pin is not recorded");
            }
        }
        if end.outcome() != BatchOutcome::Done {
            self.watch.note_error(transfer.error.as_deref().unwrap_or(transfer.state.name()));
            self.failure = failure;
        }
        let previous = match end.outcome() {
            BatchOutcome::Done if batch.is_everything() => self.last_full.replace(job),
            BatchOutcome::Done => self.last_done.replace(job),
            BatchOutcome::Partial | BatchOutcome::Failed => self.last_failed.replace(job),
        };
        if let Some(previous) = previous
            && let Err(error) = self.handle.node.store.delete_batch(previous).await
        {
            tracing::debug!(component = "watches", job = previous, %error, "a batch stays in the history");
        }
        end
    }
}

fn kind_of(error: &anyhow::Error) -> CauseKind {
    error.downcast_ref::<Cause>().map_or(CauseKind::Unknown, |cause| cause.kind)
}

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
const NO_WATCHER: &str = "no connection to the dataplane";
