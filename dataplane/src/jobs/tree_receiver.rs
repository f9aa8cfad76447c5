//! The thread of a receiving job. It unpacks packs and commits complete objects. Existing files that must be hashed or
//! signed are read incrementally between commands, so that they delay nothing else.
mod comparison;
mod flushing;
mod freeing;
mod lent_pack;
mod objects;
mod opening;
mod reuse;

use std::collections::{HashMap, HashSet};
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::thread;

use crossbeam_channel::{Receiver as Orders, Select, TryRecvError, unbounded};
use dwcp_abi::wire::{BaselineRef, ErrorCode, JobSavings, ObjectEnd, TreeOptions};
use dwcp_compression::id_of_digest;
use dwcp_engine::{FileId, Hash, JobKey, JobSummary, OpenedObject, TargetState, TaskId};
use dwcp_outcome::{Cause, Side, list};

use super::FAILURES_LISTED;
use super::baseline_access::BaselineAccess;
use super::failure_log::FailureLog;
use super::pins::release_destination;
use super::sync_job::{ReportFile, SyncJob};
use super::watch_pin::WatchPin;
use crate::files::current_file::FileTracker;
use crate::files::stalls::ThreadWatch;
use crate::runtime_config::Refusal;
use crate::shared::{ArrivedPack, Inbox, PackBytes, ReceiveCommand, SharedState, TreeReply};
use crate::sync_node::PartialTag;
use comparison::Comparisons;
use dwcp_fstree::{
    DigestKind, Failure, FetchSources, Offered, Receiver, Request, Totals, TreeError, Unpacked,
};
use flushing::Unflushed;
use lent_pack::{DeferredReply, LentPack};
use objects::PendingRead;
use opening::{Ending, Opened, open};

/// Where a job's entries go.
#[derive(Debug)]
pub enum Destination {
    /// A path in an export, chosen by the peer.
    Exported(Vec<u8>),
    /// A path chosen by the local operator.
    Local {
        /// The absolute path.
        path: Vec<u8>,
        /// The job must not touch the node's own files.
        is_restricted: bool,
    },
}

/// The parameters of a receiving job's thread.
#[derive(Debug)]
pub struct ReceiveTree {
    /// The job.
    pub job: JobKey,
    /// The attempt number. Packs of other attempts are ignored.
    pub attempt: u32,
    /// Where the entries go.
    pub destination: Destination,
    /// The sources, if this node fetches them. They limit what the sender may send.
    pub fetched: Option<FetchSources>,
    /// The job's options. The thread adds those of `sync` once it has their lists.
    pub request: Request,
    /// The path and the configuration allow deltas.
    pub uses_deltas: bool,
    /// The job's further options.
    pub sync: SyncJob,
}

/// Starts and registers a job's thread. Its first reply is `ReceiverOpened`.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn start_receiver(node: &Arc<SharedState>, worker: u16, tree: ReceiveTree) -> std::io::Result<()> {
    let (commands, received) = unbounded();
    let ReceiveTree { job, attempt, request: Request { tree: options, .. }, .. } = tree;
    let reports_changes = options.has(TreeOptions::DELETE) || options.has(TreeOptions::DRY_RUN);
    let digest_kind = DigestKind::of(options);
    let serial = node.next_serial();
    let previous_thread = node.receive_trees.take_ending(job);
    let shared = Arc::clone(node);
    let hold = node.holds.take(job);
    let thread = thread::Builder::new().name(format!("store-{}", job.id)).spawn(move || {
        dwcp_sys::topology::unpin_current_thread();
        // The previous attempt's thread removes files with the same names as ours. If it panicked, that is already
        // logged.
        previous_thread.map(thread::JoinHandle::join);
        let watch = shared.stalls.watch_thread(job);
        let (Destination::Exported(path) | Destination::Local { path, .. }) = &tree.destination;
        let log = FailureLog::new(&shared, job, path);
        let (receiver, may_read, report, watch_pin, acceptance, partial_tag, ending, result) =
            match open(&shared, tree, &watch) {
                Ok(Opened { receiver, may_read, report, watch_pin, acceptance, partial_tag, ending }) => {
                    (Some(receiver), may_read, report, watch_pin, acceptance, partial_tag, ending, Ok(()))
                }
                Err(refusal) => (None, false, None, None, None, None, Ending::default(), Err(refusal)),
            };
        let comparisons = Comparisons::default();
        let mut thread = Store {
            current_file: shared.current_files.track(job, attempt),
            node: shared,
            worker,
            job,
            attempt,
            serial,
            receiver,
            partial_tag,
            ending,
            watch_pin,
            acceptance,
            baseline_access: BaselineAccess::new(job, may_read),
            reports_changes,
            report,
            digest_kind,
            files: HashMap::new(),
            readings: Vec::new(),
            reusing: HashSet::new(),
            comparisons,
            causes: Vec::new(),
            unflushed: Unflushed::default(),
            failures: 0,
            log,
            watch,
        };
        thread.reply(worker, TreeReply::ReceiverOpened { job, result });
        thread.run(&received);
        let node = Arc::clone(&thread.node);
        // The job's result waits for its files, but not for the catalog.
        drop(thread);
        drop(hold);
        node.received_catalog.save();
    })?;
    node.receive_trees.insert(job, serial, commands, thread);
    Ok(())
}

struct Store {
    node: Arc<SharedState>,
    worker: u16,
    job: JobKey,
    attempt: u32,
    serial: u64,
    receiver: Option<Receiver>,
    /// It follows `receiver`, so that it is released only after the receiver's cleanup.
    partial_tag: Option<PartialTag>,
    /// It follows `receiver` too, because it holds the lock of a series of snapshots.
    ending: Ending,
    watch_pin: Option<WatchPin>,
    /// Set for a dry run on an unknown disk.
    acceptance: Option<dwcp_sys::roots::memory::Acceptance>,
    baseline_access: BaselineAccess,
    /// The final reply includes the changes.
    reports_changes: bool,
    report: Option<ReportFile>,
    digest_kind: DigestKind,
    files: HashMap<u64, (FileId, Arc<OwnedFd>, u64)>,
    /// Pending reads for unfinished objects. Objects that wait for a baseline hash count towards the receiver's limit
    /// on open objects.
    readings: Vec<PendingRead>,
    /// The open objects whose baseline is not the file that they replace.
    reusing: HashSet<u64>,
    comparisons: Comparisons,
    causes: Vec<Cause>,
    unflushed: Unflushed,
    failures: u64,
    log: FailureLog,
    current_file: Option<FileTracker>,
    watch: ThreadWatch,
}

impl Store {
    fn run(&mut self, commands: &Orders<ReceiveCommand>) {
        while let Some(command) = self.next(commands) {
            match command {
                ReceiveCommand::Unpack { worker, task, attempt, pack } => {
                    self.add_pack(QueuedPack { worker, task, attempt, pack });
                }
                ReceiveCommand::Commit { object, digest, verify } => self.add_object(object, digest, verify),
                ReceiveCommand::Sign { object, seed } => self.sign(object, seed),
                ReceiveCommand::OpenOriginal { object, original } => self.open_original(object, original),
                ReceiveCommand::CompareSegments { range, tags } => self.comparisons.push(range, tags),
                ReceiveCommand::Discard { object, cause } => {
                    self.commit_objects();
                    self.discard(object, cause);
                }
                ReceiveCommand::Supersede { object } => {
                    self.count_savings(object);
                    self.stop_writing(object);
                    self.receiver.iter_mut().for_each(|receiver| receiver.supersede(object));
                }
                ReceiveCommand::Finish => {
                    self.flush_all();
                    self.finish();
                }
                ReceiveCommand::Abandon => {
                    self.flush_all();
                    self.readings.clear();
                    self.comparisons.clear();
                    if let Some(receiver) = self.receiver.take() {
                        if self.attempt > 1 {
                            receiver.abandon_all();
                        } else {
                            receiver.abandon();
                        }
                        self.forget();
                    }
                }
            }
            self.publish_current_file();
        }
        self.flush_all();
        for (file, _, _) in self.files.values() {
            if let Some(reason) = self.node.files.no_space_error(*file) {
                self.log.ends(&reason);
            }
            self.node.files.remove(*file);
        }
        self.node.close_files();
        if let Some(receiver) = self.receiver.take_if(|_| self.log.lacks_space()) {
            receiver.stop_for_space();
        }
    }

    fn publish_current_file(&mut self) {
        if let Some(tracker) = &mut self.current_file {
            let is_pending = |object| self.readings.iter().any(|reading| reading.object() == object);
            tracker.publish(|object| self.files.contains_key(&object) || is_pending(object));
        }
    }

    /// Removes the records that only a later attempt needs.
    fn forget(&self) {
        self.node.first_seen.forget(self.node.job_tag(self.job));
        release_destination(&self.node, self.job);
    }

    /// Returns the next command. One read step runs before each command, so that a busy queue cannot starve the reads.
    /// While the queue is empty, all reads and flushes proceed.
    fn next(&mut self, commands: &Orders<ReceiveCommand>) -> Option<ReceiveCommand> {
        loop {
            self.conclude(Receiver::poll_publish);
            self.stage_postponed();
            self.advance_reads();
            self.compare_next();
            let has_reads = !self.readings.is_empty() || !self.comparisons.is_empty();
            if !has_reads
                && let Some(delay) = self.flush_delay()
                && let Ok(command) = commands.recv_timeout(delay)
            {
                return Some(command);
            }
            match commands.try_recv() {
                Ok(command) => return Some(command),
                Err(TryRecvError::Disconnected) => return None,
                Err(TryRecvError::Empty) => self.start_flushes(),
            }
            // A commit may have made room for a postponed object.
            if self.stage_postponed() || !self.readings.is_empty() || !self.comparisons.is_empty() {
                continue;
            }
            if let Some(delay) = self.next_checkpoint() {
                match self.watch.idle(|| commands.recv_timeout(delay)) {
                    Ok(command) => return Some(command),
                    Err(_) => continue,
                }
            }
            let Some(published) = self.publication() else {
                return self.watch.idle(|| commands.recv().ok());
            };
            // This wait is for storage, so it counts as a stall if it lasts.
            let mut either = Select::new();
            either.recv(commands);
            either.recv(published);
            either.ready();
        }
    }

    fn reply(&self, worker: u16, reply: TreeReply) {
        self.log.on_reply(&reply);
        self.node.post(worker, Inbox::Tree { serial: self.serial, reply });
    }

    /// Stages a pack. Its worker gets the reply once the receiver no longer needs the buffer.
    fn stage(&mut self, queued: QueuedPack) {
        let QueuedPack { worker, task, attempt, pack: ArrivedPack { number, bytes } } = queued;
        let reply = DeferredReply {
            node: Arc::clone(&self.node),
            worker,
            serial: self.serial,
            message: OnceLock::new(),
        };
        let pack = Arc::new(LentPack { bytes, reply });
        let message = if attempt != self.attempt {
            nothing_unpacked(task)
        } else if let Some(failure) = self.unflushed.failure.clone() {
            fatal_reply(task, failure)
        } else if let Some(receiver) = &mut self.receiver {
            let staged = match pack.bytes {
                PackBytes::Received { verified, .. } => receiver.stage_shared(number, &pack, verified),
                PackBytes::Handed(_) => receiver.stage_scattered(number, &pack),
            };
            if staged.is_ok()
                && let Some(tracker) = self.current_file.as_mut()
            {
                pack.show_files(tracker);
            }
            self.watch_pin.iter_mut().for_each(WatchPin::pin_if_created);
            self.pack_reply(task, staged)
        } else {
            nothing_unpacked(task)
        };
        self.log.on_reply(&message);
        pack.reply.message.get_or_init(|| message);
    }

    fn pack_reply(&mut self, task: TaskId, staged: Result<Unpacked, TreeError>) -> TreeReply {
        match staged {
            Ok(mut unpacked) => {
                let failures = unpacked.failures.len() as u64;
                let opened = self.answer(&mut unpacked);
                let needless = unpacked.sent_needlessly;
                let entries = unpacked.entries + unpacked.lost + needless.files;
                let bytes = unpacked.bytes + needless.bytes;
                TreeReply::Unpacked { task, entries, bytes, opened, failures, fatal: None }
            }
            Err(error) => {
                if error.code() == ErrorCode::Again {
                    // A patch did not apply, so the next attempt receives small files in full.
                    self.node.first_seen.note_mismatch(self.node.job_tag(self.job));
                }
                let failure = Refusal::from(error);
                // The error may have removed the staged files of earlier packs.
                self.unflushed.failure = Some(failure.clone());
                fatal_reply(task, failure)
            }
        }
    }

    /// Replies to the offers among staged entries, and returns the replies for their objects.
    fn answer(&mut self, unpacked: &mut Unpacked) -> Vec<OpenedObject> {
        let mut opened = Vec::new();
        for object in unpacked.opened.drain(..) {
            opened.extend(self.open_target(object));
        }
        for failure in unpacked.failures.drain(..) {
            opened.extend(self.failed(failure));
        }
        let Offered { offer_id, missing, held, .. } = std::mem::take(&mut unpacked.offered);
        if offer_id != 0 {
            self.reply(self.worker, TreeReply::OffersChecked { job: self.job, offer_id, missing, held });
        }
        opened
    }

    /// Records a failure. A failed object needs a reply, or the sender would wait for it.
    fn failed(&mut self, failure: Failure) -> Option<OpenedObject> {
        self.failures += 1;
        self.name_failure(failure.cause);
        let target = TargetState::Refused(failure.code);
        failure.object.map(|object| OpenedObject {
            object,
            target,
            size: 0,
            held: Vec::new(),
            baseline: BaselineRef::NOTHING,
        })
    }

    /// The job's result has only the first failures, and its report has all of them.
    fn name_failure(&mut self, cause: Cause) {
        if let Some(receiver) = &mut self.receiver {
            receiver.report_failure(&cause);
        }
        list::add(&mut self.causes, cause.at(Side::Receiver), FAILURES_LISTED);
    }

    fn commit(&mut self, object: u64, digest: Hash, verified: Result<(), Refusal>) {
        let digest_kind = self.digest_kind.of_object(self.is_sparse(object));
        let Some(receiver) = &mut self.receiver else { return };
        let path = receiver.path(object).unwrap_or_default().to_vec();
        let known = self.files.remove(&object);
        let result = verified.and_then(|()| receiver.commit(object).map_err(Refusal::from));
        if let Err(cause) = &result {
            receiver.discard(object);
            if cause.code() == ErrorCode::Changed {
                receiver.pass_over(&path);
            }
            self.failures += 1;
            self.name_failure(if cause.path.is_empty() {
                cause.clone().with_entry(&path)
            } else {
                cause.clone()
            });
        } else {
            receiver.report_completed(&path);
            if let Some((_, descriptor, _)) = &known {
                receiver.note_original(object, &path, descriptor);
            }
        }
        if let Some((file, descriptor, _)) = known {
            self.node.files.remove(file);
            if result.is_ok() {
                let is_content_id = digest_kind == DigestKind::Blake3 && digest != ObjectEnd::CHANGED;
                let content = is_content_id.then(|| id_of_digest(&digest));
                if let Some(content) = content {
                    self.node.hash_cache.note(&descriptor, content);
                }
                if let Some(peer) = self.node.identity(self.job.peer) {
                    self.node.received_catalog.note(peer, &descriptor, content);
                }
            }
        }
        self.reply(self.worker, TreeReply::Committed { job: self.job, object, result });
    }

    /// Releases everything that serves the writing of an object which will not be committed.
    fn stop_writing(&mut self, object: u64) {
        if let Some((file, _, _)) = self.files.remove(&object) {
            self.node.files.remove(file);
        }
        // Otherwise a peer could abandon object after object and leave their large baselines queued for signing.
        self.readings.retain(|reading| reading.object() != object);
        self.comparisons.remove(object);
        self.reusing.remove(&object);
    }

    fn discard(&mut self, object: u64, cause: Cause) {
        self.stop_writing(object);
        self.failures += 1;
        let Some(receiver) = &mut self.receiver else { return };
        let cause = receiver.prefix_failure(object).unwrap_or(cause);
        let path =
            if cause.kind.is_omission() { receiver.leave_out(object) } else { receiver.discard(object) };
        if let Some(path) = path {
            // After other failures, the job may be retried or stopped, so later names must keep waiting.
            if cause.code() == ErrorCode::Changed {
                receiver.pass_over(&path);
            }
            self.name_failure(cause.with_entry(&path));
        }
    }

    fn finish(&mut self) {
        let Some(receiver) = self.receiver.take() else { return };
        self.readings.clear();
        self.comparisons.clear();
        let finished = match self.unflushed.failure.clone() {
            Some(failure) if failure.code() == ErrorCode::NoSpace => {
                receiver.stop_for_space();
                Err(failure)
            }
            Some(failure) => {
                drop(receiver);
                Err(failure)
            }
            None if receiver.freeing().is_some() => Err(self.finish_freeing(receiver)),
            None => receiver
                .finish()
                .map_err(Refusal::from)
                .and_then(|totals| std::mem::take(&mut self.ending).run(totals)),
        };
        // The next job may start as soon as the reply is sent, and needs the same tag to resume an earlier run.
        self.partial_tag = None;
        // A failure would have kept the dry run from counting the deletions.
        if let Some(acceptance) = self.acceptance.take()
            && self.failures == 0
            && finished.as_ref().is_ok_and(|totals| {
                totals.failed + totals.failed_at_end + totals.changes.deleted + totals.changes.replaced == 0
            })
        {
            acceptance.apply();
        }
        let result = finished.map(|totals| self.summarise(totals));
        self.reply(self.worker, TreeReply::Finished { job: self.job, result });
    }

    /// Delivers the report of a job whose data is durable, and collects what else the sender learns.
    fn summarise(&mut self, totals: Totals) -> JobSummary {
        let mut summary = JobSummary {
            failures: self.failures + totals.failed_at_end,
            causes: std::mem::take(&mut self.causes),
            ..JobSummary::default()
        };
        if self.reports_changes
            || totals.changes.savings != JobSavings::NONE
            || !totals.changes.notes.is_empty()
        {
            summary.changes = totals.changes.to_bytes();
        }
        // These may explain why nothing was deleted, so some of them are listed even if the list is full.
        let limit = FAILURES_LISTED.max(summary.causes.len() + 2);
        for failure in totals.failures {
            list::add(&mut summary.causes, failure.cause.at(Side::Receiver), limit);
        }
        match self.report.take().map(|report| self.watch.idle(|| report.deliver(&summary.changes))) {
            Some(Ok(short_report)) => summary.report = short_report,
            Some(Err(text)) => {
                summary.failures += 1;
                summary.causes.push(Cause::new(ErrorCode::Io, text));
            }
            None => {}
        }
        self.forget();
        summary
    }
}

/// A pack with its worker, task and attempt number.
struct QueuedPack {
    worker: u16,
    task: TaskId,
    attempt: u32,
    pack: ArrivedPack,
}

/// The reply for a pack that ends the attempt.
fn fatal_reply(task: TaskId, failure: Refusal) -> TreeReply {
    TreeReply::Unpacked { task, entries: 0, bytes: 0, opened: Vec::new(), failures: 0, fatal: Some(failure) }
}

/// The reply for a pack that belongs to no job or to another attempt.
pub fn nothing_unpacked(task: TaskId) -> TreeReply {
    TreeReply::Unpacked { task, entries: 0, bytes: 0, opened: Vec::new(), failures: 0, fatal: None }
}

/// Reads a file back and compares it with the digest computed while it was written.
fn verify_file(
    file: &Arc<OwnedFd>,
    size: u64,
    digest_kind: DigestKind,
    expected: Hash,
) -> Result<(), Refusal> {
    let digest = digest_kind.of_file(file, size).map_err(|errno| {
        Refusal::new(ErrorCode::Io, format!("cannot read back a partial file: {}", errno.desc()))
            .with_errno(errno as i32)
    })?;
    if digest == Some(expected) {
        return Ok(());
    }
    Err(Refusal::new(
        ErrorCode::Integrity,
        "a file on disk differs from the data received; check for failing memory or storage, or for a source \
         that changed during the transfer",
    ))
}
