//! Tracks the jobs that peers start on this node and reports them to control.
//!
//! Progress reports may be dropped. The final report of an attempt (its "end") is kept until control acknowledges that
//! it is stored, so it survives a restart of control. The number of unacknowledged ends is limited, so a backlog cannot
//! crowd other events out of the ring.
use std::collections::{BTreeMap, VecDeque};
use std::time::{Instant, SystemTime};

use dwcp_abi::codec::Encoded;
use dwcp_abi::disk::DueHook;
use dwcp_abi::ipc::{Access, Counts, Event, IncomingEnded, IncomingJob, JobState, Outcome, strings};
use dwcp_abi::wire::{Change, JobChanges, TreeOptions, changed_names};
use dwcp_engine::{JobKey, Output, Owner};
use dwcp_outcome::{Cause, list};

use super::AttemptId;
use super::shares::IncomingShare;
use crate::connector::PeerName;
use crate::jobs::due_hook::HookFile;
use crate::worker::context::Context;

/// The incoming jobs of one worker.
#[derive(Debug, Default)]
pub(super) struct IncomingJobs {
    running: BTreeMap<JobKey, Attempt>,
    /// Attempts that were aborted while their thread was deleting. They end when the thread reports what it deleted.
    deleting: Vec<(JobKey, Attempt)>,
    /// Ends that control has not acknowledged, oldest first.
    ended: VecDeque<Attempt>,
    /// How many of the oldest ends were sent.
    sent: usize,
}

#[derive(Debug)]
struct Attempt {
    request: Request,
    started: Instant,
    state: JobState,
    counts: Counts,
    at_ms: u64,
    elapsed_ms: u64,
    /// Control may have a record of this attempt, so its end must not be dropped.
    is_announced: bool,
    /// Its thread is finishing the tree, which is when entries are deleted.
    is_deleting: bool,
    /// The record of its hook is being stored, or is stored.
    has_due_hook: bool,
    deleted: u64,
    deleted_names: Vec<u8>,
    outcome: Outcome,
    /// The first cause, as an encoded list.
    cause: Vec<u8>,
    share: IncomingShare,
}

/// A running attempt, as the scheduler's messages address it.
pub(super) struct Scheduled<'a> {
    pub(super) job: JobKey,
    pub(super) serial: u64,
    pub(super) is_fetch: bool,
    pub(super) share: &'a mut IncomingShare,
}

/// What a peer requested.
#[derive(Debug)]
struct Request {
    serial: u64,
    peer: PeerName,
    job: u64,
    attempt: u32,
    is_fetch: bool,
    options: TreeOptions,
    export: Vec<u8>,
    paths: Vec<u8>,
    path_count: u32,
}

impl Request {
    fn new(cx: &Context, id: AttemptId, options: TreeOptions, access: Access, paths: &[&[u8]]) -> Self {
        let (config, peer) = (cx.node.config(), cx.node.peer_name(id.job.peer));
        let export = paths
            .first()
            .and_then(|path| config.admitting_export_name(&peer, path, access))
            .unwrap_or_default();
        Self {
            serial: cx.node.next_serial(),
            peer,
            job: id.job.id,
            attempt: id.attempt,
            is_fetch: access == Access::Read,
            options,
            export: export.to_vec(),
            paths: bounded_list(paths.iter().copied()),
            path_count: paths.len() as u32,
        }
    }
}

impl IncomingJobs {
    /// Follows the engine's outputs about jobs that peers started.
    pub(super) fn track(&mut self, cx: &mut Context, output: &Output) {
        match *output {
            Output::OpenScanner { job, attempt, spec: Some(ref fetch), options } => {
                let paths: Vec<&[u8]> = strings(&fetch.sources).map_while(Result::ok).collect();
                let request = Request::new(cx, AttemptId { job, attempt }, options, Access::Read, &paths);
                self.start_unless_draining(cx, job, request);
            }
            Output::OpenReceiver { job, attempt, spec: Some(ref send), options, .. } => {
                let request = Request::new(
                    cx,
                    AttemptId { job, attempt },
                    options,
                    Access::Write,
                    &[&send.destination],
                );
                self.start_unless_draining(cx, job, request);
            }
            Output::Finish { job } => self.finishing(job),
            Output::Progress { job, state, counts, .. } if job.owner == Owner::Remote => {
                self.progress(job, state, counts, cx.now, &mut |event| cx.control.try_send(event));
            }
            Output::Ended { job, outcome, counts, ref causes, .. } if job.owner == Owner::Remote => {
                self.end(job, outcome, counts, causes, cx.now);
                self.send_ends(&mut |event| cx.control.try_send(event));
            }
            _ => {}
        }
    }

    pub(super) fn shares(&mut self) -> impl Iterator<Item = Scheduled<'_>> {
        self.running.iter_mut().map(|(job, Attempt { request, share, .. })| Scheduled {
            job: *job,
            serial: request.serial,
            is_fetch: request.is_fetch,
            share,
        })
    }

    fn start_unless_draining(&mut self, cx: &Context, job: JobKey, request: Request) {
        // A draining node postpones every new job, and the peer retries for a day. None of those attempts does
        // anything.
        if cx.node.config().admit_job().is_ok() {
            self.start(job, request, cx.now);
        }
    }

    fn start(&mut self, job: JobKey, request: Request, now: Instant) {
        let attempt = Attempt {
            request,
            started: now,
            state: JobState::Connecting,
            counts: Counts::NOTHING,
            at_ms: 0,
            elapsed_ms: 0,
            is_announced: false,
            is_deleting: false,
            has_due_hook: false,
            deleted: 0,
            deleted_names: Vec::new(),
            outcome: Outcome::Interrupted,
            cause: Vec::new(),
            share: IncomingShare::default(),
        };
        self.running.insert(job, attempt);
    }

    /// Reports progress through `send`, which returns false if the ring is full.
    fn progress(
        &mut self,
        job: JobKey,
        state: JobState,
        counts: Counts,
        now: Instant,
        send: &mut dyn FnMut(&Event<'_>) -> bool,
    ) {
        let Some(attempt) = self.running.get_mut(&job) else { return };
        (attempt.state, attempt.counts) = (state, counts);
        attempt.stamp(now);
        // Announced ends are never dropped, so no attempt is announced while the backlog is full.
        if attempt.is_announced || self.ended.len() < BACKLOG_MAX {
            attempt.is_announced |= send(&Event::Incoming(attempt.report()));
        }
    }

    fn finishing(&mut self, job: JobKey) {
        let Some(attempt) = self.running.get_mut(&job) else { return };
        let options = attempt.request.options;
        attempt.is_deleting = options.has(TreeOptions::DELETE)
            && !options.has(TreeOptions::DRY_RUN)
            && !options.has(TreeOptions::STREAM);
    }

    /// Takes the deletions from the result of a receiving thread. The threads of one job run one after the other, so
    /// the result belongs to the oldest attempt that waits for one.
    pub(super) fn tree_finished(&mut self, job: JobKey, changes: &[u8], now: Instant) {
        if let Some(index) = self.deleting.iter().position(|(other, _)| *other == job) {
            let (_, mut attempt) = self.deleting.remove(index);
            attempt.note_deletions(changes);
            self.keep(attempt, now);
        } else if let Some(attempt) = self.running.get_mut(&job).filter(|attempt| attempt.is_deleting) {
            attempt.note_deletions(changes);
        }
    }

    /// The record that must be stored before the sender of a complete upload gets its result. It is returned only once.
    pub(super) fn take_due_hook(&mut self, cx: &Context, job: JobKey) -> Option<HookFile> {
        let attempt = self.running.get_mut(&job).filter(|attempt| !attempt.has_due_hook)?;
        let options = attempt.request.options;
        let is_final = !options.has(TreeOptions::DRY_RUN) && !options.has(TreeOptions::INTERMEDIATE);
        if !is_final || !cx.node.config().has_hook(&attempt.request.export) {
            return None;
        }
        attempt.has_due_hook = true;
        attempt.stamp(cx.now);
        let IncomingJob { serial, peer, job, attempt, export, paths, at_ms, elapsed_ms, .. } =
            attempt.report();
        Some(HookFile::new(&DueHook {
            instance: cx.node.instance,
            serial,
            peer,
            job,
            attempt,
            is_stream: options.has(TreeOptions::STREAM),
            export,
            paths,
            at_ms,
            elapsed_ms,
        }))
    }

    fn end(&mut self, job: JobKey, outcome: Outcome, counts: Counts, causes: &[Cause], now: Instant) {
        let Some(mut attempt) = self.running.remove(&job) else { return };
        (attempt.outcome, attempt.counts) = (outcome, counts);
        attempt.cause = list::encode(causes.get(..1).unwrap_or_default(), TEXT_BYTES_MAX);
        if !attempt.is_deleting {
            return self.keep(attempt, now);
        }
        self.deleting.push((job, attempt));
        if self.deleting.len() > DELETING_MAX {
            let (_, oldest) = self.deleting.remove(0);
            self.keep(oldest, now);
        }
    }

    fn keep(&mut self, mut attempt: Attempt, now: Instant) {
        attempt.stamp(now);
        if attempt.is_announced || self.ended.len() < BACKLOG_MAX {
            return self.ended.push_back(attempt);
        }
        let request = &attempt.request;
        let path = strings(&request.paths).find_map(Result::ok).unwrap_or_default();
        tracing::warn!(
            peer = %request.peer,
            peer_transfer = request.job,
            direction = if request.is_fetch { "serve" } else { "receive" },
            export = ?String::from_utf8_lossy(&request.export),
            path = ?String::from_utf8_lossy(path),
            outcome = ?attempt.outcome,
            bytes = attempt.counts.bytes_done,
            entries = attempt.counts.entries_done,
            deleted = attempt.deleted,
            limit = BACKLOG_MAX,
            "incoming transfer ended and is recorded only here: too many records are waiting for control"
        );
    }

    /// Sends the ends that fit the window and the ring.
    pub(super) fn send_ends(&mut self, send: &mut dyn FnMut(&Event<'_>) -> bool) {
        while self.sent < WINDOW
            && let Some(attempt) = self.ended.get(self.sent)
            && send(&Event::IncomingEnded(attempt.report_end()))
        {
            self.sent += 1;
        }
    }

    /// Control may have missed the ends that were sent.
    pub(super) fn resend(&mut self) {
        self.sent = 0;
    }

    /// Control has stored this end.
    pub(super) fn forget(&mut self, serial: u64) {
        let Some(index) = self.ended.iter().position(|attempt| attempt.request.serial == serial) else {
            return;
        };
        self.ended.remove(index);
        self.sent -= usize::from(index < self.sent);
    }
}

impl Attempt {
    fn stamp(&mut self, now: Instant) {
        self.at_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        self.elapsed_ms = now.saturating_duration_since(self.started).as_millis() as u64;
    }

    fn note_deletions(&mut self, changes: &[u8]) {
        self.is_deleting = false;
        let Ok(changes) = JobChanges::decode(changes) else { return };
        let names = changed_names(changes.names).map_while(Result::ok);
        let deleted = names.filter(|name| name.change == Change::Deleted).map(|name| name.name);
        (self.deleted, self.deleted_names) = (changes.deleted, bounded_list(deleted));
    }

    fn report(&self) -> IncomingJob<'_> {
        let request = &self.request;
        IncomingJob {
            serial: request.serial,
            peer: &request.peer.0,
            job: request.job,
            attempt: request.attempt,
            is_fetch: request.is_fetch,
            options: request.options,
            export: &request.export,
            paths: &request.paths,
            path_count: request.path_count,
            state: self.state,
            counts: self.counts,
            at_ms: self.at_ms,
            elapsed_ms: self.elapsed_ms,
        }
    }

    fn report_end(&self) -> IncomingEnded<'_> {
        IncomingEnded {
            job: self.report(),
            outcome: self.outcome,
            deleted: self.deleted,
            deleted_names: &self.deleted_names,
            text: &self.cause,
        }
    }
}

/// Encodes as many paths as fit into [`LIST_BYTES_MAX`], each preceded by a `u16` length. Only the first path is ever
/// truncated.
fn bounded_list<'a>(paths: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut list = Vec::new();
    for path in paths {
        let path = &path[..path.len().min(LIST_BYTES_MAX)];
        if !list.is_empty() && list.len() + size_of::<u16>() + path.len() > LIST_BYTES_MAX {
            break;
        }
        list.extend_from_slice(&(path.len() as u16).to_le_bytes());
        list.extend_from_slice(path);
    }
    list
}

/// Ends that one worker keeps while control is down or cannot store them.
const BACKLOG_MAX: usize = 10_000;
/// Ends that are sent and not yet acknowledged.
const WINDOW: usize = 128;
/// Aborted attempts that wait for their thread. More than a few accumulate only if storage hangs.
const DELETING_MAX: usize = 256;
/// Bound of the paths, and of the deleted names, in one record.
const LIST_BYTES_MAX: usize = 2048;
const TEXT_BYTES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use dwcp_engine::PeerId;

    use super::*;

    fn start(jobs: &mut IncomingJobs, serial: u64, options: TreeOptions) -> JobKey {
        let job = JobKey { peer: PeerId(1), owner: Owner::Remote, id: serial };
        let request = Request {
            serial,
            peer: PeerName::from("berlin"),
            job: job.id,
            attempt: 1,
            is_fetch: false,
            options,
            export: b"data".to_vec(),
            paths: bounded_list([&b"data/in"[..]].into_iter()),
            path_count: 1,
        };
        jobs.start(job, request, Instant::now());
        job
    }

    fn end(jobs: &mut IncomingJobs, job: JobKey, outcome: Outcome) {
        jobs.end(job, outcome, Counts::NOTHING, &[], Instant::now());
    }

    /// Serial and deletions of each end that is sent.
    fn sent(jobs: &mut IncomingJobs) -> Vec<(u64, u64)> {
        let mut ends = Vec::new();
        jobs.send_ends(&mut |event| {
            let Event::IncomingEnded(end) = event else { panic!("{event:?}") };
            ends.push((end.job.serial, end.deleted));
            true
        });
        ends
    }

    fn three_deletions() -> Vec<u8> {
        let mut changes = crate::tree::Changes::default();
        changes.deleted = 3;
        changes.to_bytes()
    }

    #[test]
    fn an_end_is_repeated_until_control_acknowledges_it() {
        let mut jobs = IncomingJobs::default();
        for serial in [1, 2] {
            let job = start(&mut jobs, serial, TreeOptions::NONE);
            end(&mut jobs, job, Outcome::Done);
        }
        jobs.send_ends(&mut |_| false);
        assert_eq!(sent(&mut jobs), [(1, 0), (2, 0)]);
        assert_eq!(sent(&mut jobs), []);
        jobs.forget(1);
        jobs.resend();
        assert_eq!(sent(&mut jobs), [(2, 0)]);
    }

    #[test]
    fn a_full_backlog_drains_in_order_and_keeps_every_announced_attempt() {
        let mut jobs = IncomingJobs::default();
        let announced = start(&mut jobs, u64::MAX, TreeOptions::NONE);
        jobs.progress(announced, JobState::Running, Counts::NOTHING, Instant::now(), &mut |_| true);
        for serial in 0..BACKLOG_MAX as u64 + 5 {
            let job = start(&mut jobs, serial, TreeOptions::NONE);
            end(&mut jobs, job, Outcome::Done);
        }
        end(&mut jobs, announced, Outcome::Done);
        let mut all = Vec::new();
        while let batch @ [_, ..] = &sent(&mut jobs)[..] {
            assert!(batch.len() <= WINDOW);
            for &(serial, _) in batch {
                jobs.forget(serial);
                all.push(serial);
            }
        }
        assert!(all.into_iter().eq((0..BACKLOG_MAX as u64).chain([u64::MAX])));
    }

    #[test]
    fn a_peer_cannot_hide_deletions_by_cancelling_during_them() {
        let mut jobs = IncomingJobs::default();
        let job = start(&mut jobs, 1, TreeOptions::DELETE);
        jobs.finishing(job);
        end(&mut jobs, job, Outcome::Cancelled);
        assert_eq!(sent(&mut jobs), []);
        jobs.tree_finished(job, &three_deletions(), Instant::now());
        assert_eq!(sent(&mut jobs), [(1, 3)]);
    }

    #[test]
    fn a_dry_run_deletes_nothing() {
        let mut jobs = IncomingJobs::default();
        let job = start(&mut jobs, 1, TreeOptions::DELETE.with(TreeOptions::DRY_RUN, true));
        jobs.finishing(job);
        jobs.tree_finished(job, &three_deletions(), Instant::now());
        end(&mut jobs, job, Outcome::Done);
        assert_eq!(sent(&mut jobs), [(1, 0)]);
    }

    #[test]
    fn lists_are_bounded_and_keep_their_first_path() {
        let long = [b'x'; 15_000];
        let lengths = |paths: &[&[u8]]| -> Vec<usize> {
            strings(&bounded_list(paths.iter().copied())).map(|path| path.unwrap().len()).collect()
        };
        assert_eq!(lengths(&[&long, b"a"]), [LIST_BYTES_MAX]);
        assert_eq!(lengths(&[b"a", b"bc", &long, b"d"]), [1, 2]);
    }
}
