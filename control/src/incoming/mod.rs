//! The table of transfers that peers start on this node: a sans-io core that the node drives under its lock.
//!
//! An attempt is stored when it is first reported, every few seconds while it runs, and when it ends. The dataplane
//! repeats its final report until control acknowledges it, and control does so only after the write. The store
//! recognises a repeated final report, so each attempt is audited and counted once.
mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dwcp_abi::disk::DueHook;
use dwcp_abi::ipc::{Counts, IncomingEnded, IncomingJob, JobState};
use dwcp_abi::wire::TreeOptions;
use dwcp_api::{IncomingDirection, IncomingId, IncomingTransfer, TransferState};
use dwcp_outcome::{Cause, CauseKind};

use crate::jobs::RateMeter;
use crate::util::Now;
use crate::work::Tally;
pub(crate) use record::{AUDIT_ROLE, AttemptKey, IncomingRecord};

/// The attempts that are running or whose result is not stored yet, and the totals per peer.
#[derive(Default)]
pub(crate) struct Incoming {
    active: BTreeMap<AttemptKey, ActiveAttempt>,
    /// Attempts that have to be written.
    dirty: BTreeSet<AttemptKey>,
    writer: Writer,
    /// 0 until the store has been read. Events are ignored until then; the dataplane repeats them.
    next_id: u64,
    /// The dataplane that attached last.
    instance: u64,
    totals: BTreeMap<(String, IncomingDirection), PeerTotals>,
    failed: Tally,
}

struct ActiveAttempt {
    record: IncomingRecord,
    /// The worker that is waiting for control to acknowledge the final report.
    worker: Option<usize>,
    rate: RateMeter,
    /// Bytes that were added to the totals.
    counted_bytes: u64,
    /// When the last write was requested. `None` if only a previous control process has seen the attempt running.
    written_at: Option<Duration>,
    /// Whether the attempt was seen running. If only its final report was seen, that report may be a duplicate, so the
    /// attempt is not listed until the store has checked.
    is_listed: bool,
    is_logged: bool,
}

/// One batch is written at a time, so a burst of ends shares a transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Writer {
    #[default]
    Idle,
    Busy,
    /// The last write failed and is retried at the next tick.
    Failed,
}

/// Counters for one peer and direction since control started. Dry runs are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PeerTotals {
    /// Ended attempts, in the order of [`OUTCOMES`].
    pub(crate) ended: [u64; OUTCOMES.len()],
    pub(crate) bytes: u64,
    pub(crate) deleted: u64,
}

/// A record that the store has processed.
pub(crate) struct Written {
    pub(crate) record: IncomingRecord,
    /// False if the store already had the result of this attempt.
    pub(crate) is_new: bool,
}

/// Acknowledges a final report, so that the dataplane may forget the attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    pub(crate) worker: usize,
    pub(crate) serial: u64,
}

/// What the store knew at start-up.
#[derive(Debug, Default)]
pub(crate) struct RecoveredIncoming {
    pub(crate) running: Vec<IncomingRecord>,
    pub(crate) last_id: u64,
}

/// The states in which an attempt can end.
pub(crate) const OUTCOMES: [TransferState; 5] = [
    TransferState::Done,
    TransferState::Partial,
    TransferState::Failed,
    TransferState::Cancelled,
    TransferState::Interrupted,
];

impl Incoming {
    pub(crate) fn handle_recovered(&mut self, recovered: RecoveredIncoming) {
        self.next_id = recovered.last_id + 1;
        for record in recovered.running {
            self.active.insert(record.key, ActiveAttempt { is_listed: true, ..ActiveAttempt::new(record) });
        }
    }

    /// A dataplane has attached. Attempts that ran in another dataplane process are over.
    pub(crate) fn handle_attached(&mut self, instance: u64) {
        self.instance = instance;
        for (key, active) in self.active.iter_mut().filter(|(key, _)| key.instance != instance) {
            active.worker = None;
            if !active.record.has_ended() {
                active.record.finish(
                    TransferState::Interrupted,
                    Some(&Cause::new(CauseKind::Interrupted, DATAPLANE_RESTARTED)),
                );
                self.dirty.insert(*key);
            }
        }
    }

    pub(crate) fn handle_progress(&mut self, job: &IncomingJob<'_>, now: Now) {
        let Some(key) = self.register(self.instance, job) else { return };
        let Some(active) = self.active.get_mut(&key) else { return };
        active.record.apply_progress(job);
        let moved = active.record.transfer.counts.bytes_moved;
        if active.is_listed && active.written_at.is_none() {
            // The previous control process counted these bytes; adding them again would show as a burst of traffic.
            active.counted_bytes = moved;
        }
        active.is_listed = true;
        active.count_bytes(&mut self.totals);
        active.rate.observe(Duration::from_millis(job.elapsed_ms), moved);
        active.record.transfer.rate_bytes_per_s = active.rate.per_second().unwrap_or(0.0) as u64;
        if active.written_at.is_none_or(|at| now.uptime.saturating_sub(at) >= CHECKPOINT_INTERVAL) {
            active.written_at = Some(now.uptime);
            self.dirty.insert(key);
        }
    }

    pub(crate) fn handle_end(&mut self, worker: usize, end: &IncomingEnded<'_>) {
        let Some(key) = self.register(self.instance, &end.job) else { return };
        let Some(active) = self.active.get_mut(&key) else { return };
        active.record.apply_end(end);
        active.worker = Some(worker);
        self.dirty.insert(key);
    }

    /// Whether the dataplane of an attempt has been replaced, and so cannot report it any more.
    pub(crate) fn has_lost_dataplane_of(&self, key: AttemptKey) -> bool {
        self.instance != 0 && self.instance != key.instance
    }

    /// Ends an attempt of which control has found only the record of a due hook.
    pub(crate) fn handle_unreported_arrival(&mut self, hook: &DueHook<'_>) {
        let DueHook { instance, serial, peer, job, attempt, is_stream, export, paths, at_ms, elapsed_ms } =
            *hook;
        let job = IncomingJob {
            serial,
            peer,
            job,
            attempt,
            is_fetch: false,
            options: TreeOptions::NONE.with(TreeOptions::STREAM, is_stream),
            export,
            paths,
            path_count: 1,
            state: JobState::Finishing,
            counts: Counts::NOTHING,
            at_ms,
            elapsed_ms,
        };
        let Some(key) = self.register(instance, &job) else { return };
        let Some(active) = self.active.get_mut(&key) else { return };
        active.record.finish(TransferState::Done, None);
        self.dirty.insert(key);
    }

    /// Adds the attempt if it is new. Returns none if the report has to be ignored.
    fn register(&mut self, instance: u64, job: &IncomingJob<'_>) -> Option<AttemptKey> {
        if self.next_id == 0 {
            return None;
        }
        let key = AttemptKey { instance, serial: job.serial };
        let active = self.active.entry(key).or_insert_with(|| {
            let id = IncomingId(self.next_id);
            self.next_id += 1;
            ActiveAttempt::new(IncomingRecord::new(key, id, job))
        });
        (!active.record.has_ended()).then_some(key)
    }

    pub(crate) fn handle_tick(&mut self) {
        if self.writer == Writer::Failed {
            self.writer = Writer::Idle;
        }
    }

    /// The next records to write. The caller reports the result before it gets another batch.
    pub(crate) fn poll_batch(&mut self) -> Option<Vec<IncomingRecord>> {
        if self.writer != Writer::Idle || self.dirty.is_empty() {
            return None;
        }
        self.writer = Writer::Busy;
        let keys = std::iter::from_fn(|| self.dirty.pop_first()).take(BATCH_MAX);
        Some(keys.filter_map(|key| Some(self.active.get(&key)?.record.clone())).collect())
    }

    /// The batch is durable.
    pub(crate) fn handle_written(&mut self, batch: &[Written]) -> Vec<Acknowledgement> {
        self.writer = Writer::Idle;
        let mut acknowledgements = Vec::new();
        for Written { record, is_new } in batch.iter().filter(|written| written.record.has_ended()) {
            let Some(mut active) = self.active.remove(&record.key) else { continue };
            if *is_new {
                active.log_end();
                active.count_end(&mut self.totals);
                if let Some(failure) = active.record.failure() {
                    self.failed.add(failure);
                }
            }
            acknowledgements
                .extend(active.worker.map(|worker| Acknowledgement { worker, serial: record.key.serial }));
        }
        acknowledgements
    }

    /// Handles a failed write. The attempts in the batch that have ended are logged without waiting for the store.
    pub(crate) fn handle_write_failed(&mut self, keys: &[AttemptKey]) {
        self.writer = Writer::Failed;
        self.dirty.extend(keys);
        self.active.values_mut().filter(|active| active.record.has_ended()).for_each(ActiveAttempt::log_end);
    }

    /// The attempts whose result is not stored yet, newest first. A result is shown only once it is durable.
    pub(crate) fn list(&self) -> Vec<IncomingTransfer> {
        let show = |active: &ActiveAttempt| {
            let mut transfer = active.record.transfer.clone();
            if transfer.finished_at.take().is_some() {
                transfer.state = TransferState::Finishing;
            }
            transfer
        };
        let mut all: Vec<_> = self.active.values().filter(|active| active.is_listed).map(show).collect();
        all.sort_by_key(|transfer| std::cmp::Reverse(transfer.id));
        all
    }

    /// The attempts that are running.
    pub(crate) fn running(&self) -> impl Iterator<Item = &IncomingTransfer> {
        self.active.values().filter(|active| !active.record.has_ended()).map(|active| &active.record.transfer)
    }

    /// The ended attempts whose result is being stored, after which a hook may be due. An attempt is omitted once a write
    /// has failed, because the store may not recover.
    pub(crate) fn storing(&self) -> impl Iterator<Item = IncomingId> {
        let storing = self.active.values().filter(|active| active.record.has_ended() && !active.is_logged);
        storing.map(|active| active.record.transfer.id)
    }

    /// The attempts that move data in the attached dataplane, with their serial numbers.
    pub(crate) fn moving(&self) -> impl Iterator<Item = (u64, &IncomingTransfer)> {
        let records = self.active.values().map(|active| &active.record);
        records
            .filter(|record| record.key.instance == self.instance)
            .filter(|record| {
                matches!(record.transfer.state, TransferState::Connecting | TransferState::Running)
            })
            .map(|record| (record.key.serial, &record.transfer))
    }

    pub(crate) fn failed(&self) -> &Tally {
        &self.failed
    }

    pub(crate) fn totals(&self, peer: &str, direction: IncomingDirection) -> PeerTotals {
        self.totals.get(&(peer.to_owned(), direction)).copied().unwrap_or_default()
    }
}

type Totals = BTreeMap<(String, IncomingDirection), PeerTotals>;

impl ActiveAttempt {
    fn new(record: IncomingRecord) -> Self {
        Self {
            counted_bytes: record.transfer.counts.bytes_moved,
            record,
            worker: None,
            rate: RateMeter::new(RATE_WINDOW),
            written_at: None,
            is_listed: false,
            is_logged: false,
        }
    }

    fn count_bytes<'a>(&mut self, totals: &'a mut Totals) -> &'a mut PeerTotals {
        let transfer = &self.record.transfer;
        let totals = totals.entry((transfer.peer.clone(), transfer.direction)).or_default();
        let added = transfer.counts.bytes_moved.saturating_sub(self.counted_bytes);
        self.counted_bytes += added;
        totals.bytes = totals.bytes.saturating_add(added);
        totals
    }

    fn count_end(&mut self, totals: &mut Totals) {
        if self.record.transfer.dry_run {
            return;
        }
        let totals = self.count_bytes(totals);
        totals.deleted = totals.deleted.saturating_add(self.record.transfer.deleted);
        if let Some(index) = OUTCOMES.iter().position(|state| *state == self.record.transfer.state) {
            totals.ended[index] += 1;
        }
    }

    fn log_end(&mut self) {
        if !std::mem::replace(&mut self.is_logged, true) {
            self.record.log_end();
        }
    }
}

const DATAPLANE_RESTARTED: &str =
    "the dataplane of this node restarted; the counts are those of its last report";
/// The interval between writes of a running attempt. A power failure loses at most this much of its progress.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
const RATE_WINDOW: Duration = Duration::from_secs(4);
const BATCH_MAX: usize = 256;
