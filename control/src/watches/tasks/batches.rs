//! Turns the batches of one stored watch into jobs, or into the next versions of its order, and waits for their ends.
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use dwcp_api::watcher::BatchEnd;
use dwcp_api::{ChangeBatch, Transfer, TransferId, WatchState};
use dwcp_outcome::{Cause, CauseKind};
use dwcp_resilience::Refusal;

use super::{RECONNECT_PAUSE, standing};
use crate::jobs::{JobOptions, JobRequest, LiveStats, PinnedAt, WATCH_KEY_PREFIX};
use crate::util::{lock, unix_ms};
use crate::watches::{ActiveWatch, WatchesHandle};

/// The batches of a watch. Clones share the running ones.
#[derive(Clone)]
pub(super) struct Batches {
    handle: Arc<WatchesHandle>,
    watch: Arc<ActiveWatch>,
    unfinished: Arc<Mutex<BTreeSet<u64>>>,
}

/// What has become of a batch.
pub(super) enum Ended {
    Transfer {
        job: u64,
        transfer: Box<Transfer>,
        failure: Option<Cause>,
    },
    /// The order has its next version, or needs none.
    Version,
}

impl Batches {
    pub(super) fn new(handle: &Arc<WatchesHandle>, watch: &Arc<ActiveWatch>) -> Self {
        Self { handle: Arc::clone(handle), watch: Arc::clone(watch), unfinished: Arc::default() }
    }

    /// Sends a batch. `is_pinned` says whether the receiver has pinned the destination under the watch's `key`.
    pub(super) async fn run(&self, batch: &ChangeBatch, key: u64, is_pinned: bool) -> anyhow::Result<Ended> {
        let Self { handle, watch, .. } = self;
        // The versions of an order identify their watch by the ID of the first one.
        let pins = lock(&watch.pins).clone();
        let stored = handle.node.store_watch_pins(watch.first_order.unwrap_or(key), pins).await;
        stored.context("cannot store the identity of the sources")?;
        if let Some(first) = watch.first_order {
            return standing::send_version(handle, watch, first).await.map(|()| Ended::Version);
        }
        let job = self.submit(batch, key, is_pinned).await?;
        self.await_end(job).await;
        let record = handle.node.store.one(job).await?.context("the transfer is missing from the history")?;
        let transfer = Box::new(record.document(LiveStats::default(), unix_ms()));
        Ok(Ended::Transfer { job, transfer, failure: record.failure() })
    }

    /// Finds the jobs that an earlier watcher or process has left under this watch's ID.
    pub(super) fn adopt_unfinished(&self) {
        let prefix = self.key_prefix();
        let is_own = |key: Option<&String>| key.is_some_and(|key| key.starts_with(&prefix));
        let jobs = self
            .handle
            .node
            .lock()
            .jobs
            .list()
            .map(|(record, _)| (record.id, record.key))
            .collect::<Vec<_>>();
        let own = jobs.iter().filter(|(_, key)| is_own(key.as_ref()));
        lock(&self.unfinished).extend(own.map(|(job, _)| *job));
    }

    /// Waits for those jobs, and returns the number of entries that they have deleted.
    pub(super) async fn await_unfinished(&self) -> u64 {
        let jobs = lock(&self.unfinished).clone();
        let mut deleted = 0;
        for job in jobs {
            self.watch.update(|status| {
                (status.state, status.transfer) = (WatchState::Sending, Some(TransferId(job)))
            });
            self.await_end(job).await;
            if let Ok(Some(record)) = self.handle.node.store.one(job).await {
                deleted += BatchEnd::of(&record.document(LiveStats::default(), unix_ms())).deleted();
            }
        }
        deleted
    }

    /// Cancels the unfinished jobs.
    pub(super) async fn cancel(&self) {
        let jobs = lock(&self.unfinished).clone();
        for job in jobs {
            // A job cannot be cancelled until its creation is durable, which signals a change.
            let Some(mut changed) = self.handle.node.lock().jobs.watch(job) else { continue };
            loop {
                self.handle.node.change(|state, now| drop(state.jobs.cancel(job, now)));
                if tokio::time::timeout(RECONNECT_PAUSE, changed.changed())
                    .await
                    .is_ok_and(|open| open.is_err())
                {
                    break;
                }
            }
        }
    }

    /// Creates the job of a batch.
    async fn submit(&self, batch: &ChangeBatch, watch_key: u64, is_pinned: bool) -> anyhow::Result<u64> {
        let Self { handle, watch, .. } = self;
        let encode = |batch: &ChangeBatch| {
            let request = watch.request.for_batch(batch).in_watch(watch_key);
            let (options, lists) = JobOptions::new(&request).ok()?;
            let job = JobRequest::new(&request, JobOptions { is_restricted: watch.is_restricted, ..options });
            dwcp_job_adapter::encode::fits_the_ring(&job).then_some((job, lists))
        };
        // The paths may not fit next to very long filters.
        let encoded = encode(batch).or_else(|| encode(&batch.widened()));
        let (request, lists) = encoded.context("the sources and filters are too long for one transfer")?;
        handle
            .node
            .store_lists(&request.options.sync, lists)
            .await
            .context("cannot store the lists of a transfer")?;
        let pinned_at = if is_pinned { PinnedAt::Both } else { PinnedAt::Owner };
        let (request, is_enabled) = (Arc::new(request), handle.node.settings().config.enabled);
        let key = format!(
            "{}{}:{}{}",
            self.key_prefix(),
            unix_ms(),
            watch.status().transfers,
            if batch.is_aside() { "a" } else { "" }
        );
        let admitted = handle.node.change(|state, now| {
            // The job gets the peer's present identity, so that is checked under the same lock.
            watch.check_peer(&state.jobs)?;
            let admitted = state.jobs.admit(is_enabled);
            Ok::<_, Cause>(
                admitted.map(|()| state.jobs.create(Arc::clone(&request), Some(key), pinned_at, now)),
            )
        })?;
        let (job, durable) = admitted.map_err(|refusal| match refusal {
            Refusal::Disabled => Cause::new(CauseKind::Postponed, "the node is disabled"),
            Refusal::Draining => Cause::new(CauseKind::Postponed, "the node is draining"),
            Refusal::Full { active_max } => Cause::new(
                CauseKind::Busy,
                format!("{active_max} transfers are unfinished, which is the limit"),
            ),
        })?;
        lock(&self.unfinished).insert(job);
        watch.update(|status| {
            (status.state, status.transfer) = (WatchState::Sending, Some(TransferId(job)));
            status.transfers += 1;
            status.full_comparisons += u64::from(batch.is_everything());
        });
        ensure!(durable.await == Ok(true), "the job store rejected a transfer; see `dwcp status`");
        Ok(job)
    }

    async fn await_end(&self, job: u64) {
        let changed = self.handle.node.lock().jobs.watch(job);
        if let Some(mut changed) = changed {
            while changed.changed().await.is_ok() {}
        }
        let mut unfinished = lock(&self.unfinished);
        unfinished.remove(&job);
        self.watch.update(|status| status.transfer = unfinished.last().copied().map(TransferId));
    }

    /// The start of the idempotency keys of this watch's jobs.
    fn key_prefix(&self) -> String {
        format!("{WATCH_KEY_PREFIX}{}:", self.watch.id)
    }
}
