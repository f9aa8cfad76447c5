//! The thread of a sending job. It walks the sources and fills packs on request.
mod comparison;
mod copies;
mod objects;
mod prefetch;
mod signatures;

use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::wire::hello::FEATURE_FILE_LISTS;
use dwcp_abi::wire::{BaselineRef, CHUNK_BYTES, ErrorCode, ObjectEnd, SyncFlag, TreeOptions};
use dwcp_compression::{id_of_digest, parts_of};
use dwcp_engine::{FileId, FoundObject, Hash, JobKey, Offers, Owner, SegmentRange};
use dwcp_outcome::list;
use dwcp_sys::limits::descriptors_within;

use super::earlier_runs::{End, memory};
use super::pins::{Attempt, SourcePins, source_root};
use super::proofs::ExpectedProof;
use super::sync_job::{SyncJob, await_report};
use super::{FAILURES_LISTED, Mailbox, Refusal, SourcePaths, receipts};
use crate::files::current_file::FileTracker;
use crate::files::stalls::ThreadWatch;
use crate::shared::{Inbox, ScanCommand, SharedState, TreeReply};
use crate::sync_node::Temporary;
use copies::Copies;
use dwcp_baselines::{DeltaEstimate, PreparedBaseline, SentSignatures, SignatureRequest, estimate_delta};
use dwcp_fstree::snapshots::ReadHolds;
use dwcp_fstree::{
    Content, DigestKind, Filled, Limits, Request, RunCache, ScanPlan, ScanPolicies, Scanner, SimilarityIndex,
};
use objects::{Check, Inspected, SourceFile};
use prefetch::Prefetcher;

/// A handle to a sending job's thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct SendTree {
    /// Distinguishes this thread's replies from those of an earlier attempt.
    pub serial: u64,
    pub(super) commands: Sender<ScanCommand>,
}

impl SendTree {
    /// Sends a command. If the thread has exited, the job has ended and the command is dropped.
    pub fn submit(&self, command: ScanCommand) {
        // The thread exits only when this sender is dropped, or after a logged panic.
        drop(self.commands.send(command));
    }
}

/// The parameters of a sending job's thread.
#[derive(Debug)]
pub struct ScanTree {
    /// The job.
    pub job: JobKey,
    /// The attempt number.
    pub attempt: u32,
    /// What is sent.
    pub sources: SourcePaths,
    /// The path at the peer; empty if the peer fetches.
    pub destination: Vec<u8>,
    /// The filter rules, as in [`dwcp_abi::wire::filter_rules`].
    pub rules: Vec<u8>,
    /// The job's options.
    pub tree: TreeOptions,
    /// Its further options.
    pub sync: SyncJob,
}

struct Opened {
    scanner: Scanner,
    pins: SourcePins,
    policies: ScanPolicies,
    cache: Option<RunCache>,
    snapshots: ReadHolds,
    proof: Option<ExpectedProof>,
}

/// Opens and pins the sources.
fn open(
    node: &SharedState,
    scan: &mut ScanTree,
    watch: &ThreadWatch,
    reply: impl Fn(TreeReply),
) -> Result<Opened, Refusal> {
    let (job, tree, state) = (scan.job, scan.tree, node.streams.state());
    node.removers.await_previous(job);
    watch.idle(|| scan.sync.exchange_lists(state, job))?;
    let request =
        Request { tree, sync: take(&mut scan.sync.spec), rules: take(&mut scan.rules), ..Request::default() };
    let spec = &request.sync;
    // A temporary node's permissions never change, so its worker need not track them.
    if spec.has(SyncFlag::ListedSources) && job.owner == Owner::Remote && node.config().temporary.is_none() {
        reply(TreeReply::SourcesListed { job, paths: scan.sources.all(spec)? });
    }
    let (sources, exports) = match spec.has(SyncFlag::ListExports) {
        true => (Vec::new(), node.config().exports_of(&node.peer_name(job.peer))),
        false => (scan.sources.open(node, job, spec)?, Vec::new()),
    };
    let mut snapshots =
        if tree.has(TreeOptions::DRY_RUN) { ReadHolds::default() } else { ReadHolds::take(&sources) };
    // Only the job of a configured node outlasts its attempts.
    if node.config().temporary.is_none() {
        snapshots.mark();
    }
    let plan = ScanPlan::resolve(&request, sources.len(), scan.attempt)?;
    let plan = if job.owner == Owner::Remote { plan.for_fetch(&request) } else { plan };
    let is_empty = node.config().temporary.as_deref().is_some_and(Temporary::take_empty_destination);
    let plan = if is_empty { plan.for_empty_destination(&request, scan.attempt) } else { plan };
    let policies = plan.policies;
    let pinning = Attempt { job, number: scan.attempt, tree };
    let pins = SourcePins::take(node, pinning, &sources, scan.sync.watch)?;
    let roots = Vec::from_iter(sources.iter().enumerate().map(|(index, source)| source_root(index, source)));
    let mut limits = Limits::default();
    limits.objects_per_pack_max = descriptors_within(limits.objects_per_pack_max, open_files(node));
    let mut scanner =
        Scanner::new(sources, plan, limits).for_transfer().inventing(exports).spilling_to(state);
    pins.verify(&mut scanner)?;
    let is_watch = scan.sync.watch.is_some();
    let is_confirmed = is_watch && pins.is_confirmed(&memory(node));
    let end = End { node, job, tree, sync: spec, is_watch };
    end.check_sources(&roots, &scan.destination, is_confirmed, &mut scanner)?;
    let cache = end.cache_of_sender(&roots, &scan.destination, &request.rules);
    scanner.resume_move(pinning.files(node).moves(), scan.attempt)?;
    if let Some((sent, mailbox)) = scanner.sent_files().zip(scan.sync.receipts.take()) {
        receipts::receive(node, job, sent, mailbox);
    }
    // A peer that fetches must not make this node read its files again, or keep a proof.
    let files = scanner.provable_files().filter(|_| job.owner == Owner::Local);
    let proof = files.map(|files| ExpectedProof::new(node, job, &scan.destination, files)).transpose()?;
    Ok(Opened { scanner, pins, policies, cache, snapshots, proof })
}

/// The limit on open files that a job must respect. Only a temporary node knows that of its peer.
fn open_files(node: &SharedState) -> u64 {
    let of_peer =
        node.config().temporary.as_ref().and_then(|temporary| temporary.peer_open_files.get().copied());
    dwcp_sys::limits::open_files().min(of_peer.unwrap_or(u64::MAX))
}

/// Starts a job's thread. It replies with `ScannerOpened` before it takes any command.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn start_scanner(node: &Arc<SharedState>, worker: u16, mut scan: ScanTree) -> std::io::Result<SendTree> {
    let (commands, received) = unbounded();
    let (serial, node) = (node.next_serial(), Arc::clone(node));
    let ScanTree { job, attempt, .. } = scan;
    let hold = node.holds.take(job);
    thread::Builder::new().name(format!("scan-{}", job.id)).spawn(move || {
        let _hold = hold;
        dwcp_sys::topology::unpin_current_thread();
        let watch = node.stalls.watch_thread(job);
        let reply = |reply| node.post(worker, Inbox::Tree { serial, reply });
        let Opened { scanner, pins, policies, cache, snapshots, proof } =
            match open(&node, &mut scan, &watch, reply) {
                Ok(opened) => opened,
                Err(refusal) => return reply(TreeReply::ScannerOpened { job, result: Err(refusal) }),
            };

        // A wrong signature fails an attempt, so later ones request theirs.
        let keeps_signatures =
            node.config().temporary.is_some() && attempt == 1 && policies.content.uses_deltas;
        let signatures =
            if keeps_signatures { cache.as_ref().map(|cache| cache.with(b"signatures")) } else { None };
        let mut thread = Scan {
            sent_signatures: signatures.map(|cache| Arc::new(SentSignatures::open(cache))),
            first_pack: Some((cache, attempt)),
            is_scanned: false,
            current_file: node.current_files.track(job, attempt),
            objects_max: descriptors_within(OBJECTS_MAX as usize, open_files(&node)),
            node,
            worker,
            job,
            serial,
            sources: HashMap::new(),
            checks: Vec::new(),
            ended: Vec::new(),
            prefetcher: Prefetcher::default(),
            parts: HashMap::new(),
            copies: Copies::default(),
            sparse: HashSet::new(),
            compared: HashMap::new(),
            unhashed: Vec::new(),
            unsigned: Vec::new(),
            signature_requests: HashMap::new(),
            queued_requests: VecDeque::new(),
            digest_kind: policies.content.digest_kind,
            policies,
            report: scan.sync.report,
            proof,
            snapshots,
            scanner,
            pins: Arc::new(pins),
            is_pack_requested: false,
        };
        thread.reply(TreeReply::ScannerOpened { job, result: Ok(()) });
        thread.run(&received, &watch);
        if policies.content.removes_sources || policies.content.is_mirrored {
            thread.node.sender_cache.sweep();
        }
    })?;
    Ok(SendTree { serial, commands })
}

struct Scan {
    node: Arc<SharedState>,
    worker: u16,
    job: JobKey,
    serial: u64,
    scanner: Scanner,
    pins: Arc<SourcePins>,
    current_file: Option<FileTracker>,
    policies: ScanPolicies,
    /// The channel on which the receiver's report will arrive.
    report: Option<Mailbox>,
    proof: Option<ExpectedProof>,
    snapshots: ReadHolds,
    /// The scan pauses at this number of `sources`.
    objects_max: usize,
    /// A requested pack waits for an offer reply, or for an object to end.
    is_pack_requested: bool,
    digest_kind: DigestKind,
    /// The job's cache and the attempt's number, until the peer's features are known at the first pack.
    first_pack: Option<(Option<RunCache>, u32)>,
    /// All objects have been announced.
    is_scanned: bool,
    /// A temporary node keeps these instead of baselines.
    sent_signatures: Option<Arc<SentSignatures>>,

    /// Objects that were found and have not ended.
    sources: HashMap<u64, SourceFile>,
    /// The final checks that have been requested. They run together once no command is waiting.
    checks: Vec<Check>,
    /// The objects that have ended. Their files are closed together, at the same point.
    ended: Vec<SourceFile>,
    prefetcher: Prefetcher,
    copies: Copies,
    /// For some objects, the sent files that contain parts of them.
    parts: HashMap<u64, Vec<BaselineRef>>,
    /// Objects whose announcement offers a sparse digest.
    sparse: HashSet<u64>,
    /// The baselines of objects that are or were compared by segments.
    compared: HashMap<u64, Arc<PreparedBaseline>>,
    /// The segments to hash once no command is waiting.
    unhashed: Vec<SegmentRange>,
    /// The objects in `signature_requests` that are cut into chunks at the same point.
    unsigned: Vec<u64>,
    /// Objects with a signature request in flight.
    signature_requests: HashMap<u64, (FileId, SignatureRequest)>,
    /// Objects that wait for a free request slot.
    queued_requests: VecDeque<(u64, FileId, BaselineRef)>,
}

/// Limit on a job's announced and unfinished objects. Each is an open file on both sides.
pub(crate) const OBJECTS_MAX: u32 = 128;

/// A file of this size without a known baseline waits for the receiver's reply. The RTT hardly adds to its transfer
/// time, but speculative chunks could exceed all changes if the receiver has an old version.
const BLIND_SPECULATION_BYTES_MAX: u64 = 1 << 30;

impl Scan {
    fn run(&mut self, commands: &Receiver<ScanCommand>, watch: &ThreadWatch) {
        while let Ok(command) = watch.idle(|| commands.recv()) {
            // Later commands wait, so that a steady flow of them cannot delay the checks and the next pack.
            let waiting = commands.try_iter().take(commands.len());
            std::iter::once(command).chain(waiting).for_each(|command| self.handle(command));
            self.prefetch();
            self.find_originals();
            self.run_checks();
            self.close_ended();
            self.fill_if_ready();
            self.hash_segments();
            self.read_ahead_of_signatures();
            self.save_signatures();
            if let Some(tracker) = &mut self.current_file {
                tracker.publish(|object| self.sources.contains_key(&object));
            }
        }
    }

    fn handle(&mut self, command: ScanCommand) {
        match command {
            ScanCommand::Fill { compare } => {
                if let Some((cache, attempt)) = self.first_pack.take()
                    && self.node.has(self.job.peer, FEATURE_FILE_LISTS)
                {
                    self.scanner.use_file_lists(cache, attempt);
                }
                self.scanner.compare_with(if compare { self.sent_files() } else { None });
                self.scanner.set_fast_path(!compare);
                self.copies.is_enabled = compare && self.policies.content.uses_deltas;
                self.is_pack_requested = true;
            }
            ScanCommand::OnOfferReply { offer_id, missing } => {
                self.scanner.on_offer_reply(offer_id, &missing);
            }
            ScanCommand::FillDirMetadata => self.finals(),
            ScanCommand::Check { object, digest, is_sparse } => {
                self.prefetcher.on_read(object);
                self.keep_signature(object, &digest);
                self.checks.push(Check { object, kind: self.digest_kind.of_object(is_sparse), digest });
            }
            ScanCommand::HashSegments(range) => self.unhashed.push(range),
            ScanCommand::Prepare { object, file, baseline } => self.prepare(object, file, baseline),
            ScanCommand::OnSignature { object, part } => self.on_signature(object, &part),
            ScanCommand::Done => take(&mut self.snapshots).release(),
            ScanCommand::Reread { object } => self.reread(object),
            ScanCommand::Forget { object, keep } => {
                if let Some(digest) = keep {
                    self.store_baseline(object, &digest);
                }
                self.forget(object);
            }
        }
    }

    /// What this node remembers of the large files that it has sent to the peer.
    fn sent_files(&self) -> Option<Arc<dyn SimilarityIndex>> {
        if let Some(signatures) = &self.sent_signatures {
            return Some(Arc::clone(signatures) as _);
        }
        Some(Arc::new(self.node.sender_cache.sent_to(self.node.identity(self.job.peer)?)?))
    }

    fn reply(&self, reply: TreeReply) {
        self.node.post(self.worker, Inbox::Tree { serial: self.serial, reply });
    }

    fn fill_if_ready(&mut self) {
        if !self.scanner.must_wait()
            && self.sources.len() < self.objects_max
            && take(&mut self.is_pack_requested)
        {
            self.fill();
        }
    }

    fn fill(&mut self) {
        self.scanner.may_offer_copies(self.copies.is_enabled);
        let (mut pack, mut filled) = self.scanner.next_pack(CHUNK_BYTES as usize);
        if let Some(tracker) = &mut self.current_file {
            // Without objects, only the last name counts.
            let skipped = if filled.objects.is_empty() { pack.parts().count().saturating_sub(1) } else { 0 };
            pack.parts().skip(skipped).for_each(|entries| tracker.on_entries(entries));
        }
        self.scanner.refer_to_file_list(&mut pack, &mut filled);
        self.is_scanned = filled.end;
        // After a read error of the list, the pack may lack names that the receiver would then delete.
        let is_complete = self.scanner.check_list();
        // A file system may have been unmounted before the scan reached it. The receiver deletes only after the last
        // pack.
        let verified = is_complete.and_then(|()| {
            if filled.end { self.end_scan() } else { self.pins.verify_pack(&mut self.scanner) }
        });
        if let Err(refusal) = verified {
            return self.reply(TreeReply::ScannerOpened { job: self.job, result: Err(refusal) });
        }
        let Filled { entries, bytes, objects, failures, end, offers, .. } = filled;
        if offers != Offers::default() {
            self.reply(TreeReply::Offers { job: self.job, offers });
        }
        let mut causes = Vec::new();
        let failed = failures.len() as u64;
        for failure in failures {
            list::add(&mut causes, failure.cause.at(dwcp_outcome::Side::Sender), FAILURES_LISTED);
        }
        let last_object = objects.last().map_or(0, |found| found.object);
        objects.iter().for_each(|found| self.prefetcher.on_announced(found.object, found.size, last_object));
        // The only large file of a job has no original, and is none.
        self.copies.is_enabled &= !(end && last_object == 1);
        let objects = self.inspect(objects).into_iter().map(|found| self.found(found)).collect();
        let (job, entries) = (self.job, u64::from(entries));
        self.reply(TreeReply::Filled {
            job,
            pack: Arc::new(pack),
            entries,
            bytes,
            objects,
            failures: failed,
            causes,
            end,
        });
    }

    fn end_scan(&mut self) -> Result<(), Refusal> {
        self.pins.verify(&mut self.scanner)?;
        let Some(mailbox) = self.report.take() else { return Ok(()) };
        let sent = self.scanner.sent_files().map(|sent| (sent, Arc::clone(&self.pins)));
        await_report(self.node.streams.state(), self.job, mailbox, sent, self.proof.take()).map_err(|error| {
            Refusal::new(ErrorCode::Busy, format!("cannot start a thread for the job: {error}"))
                .with_errno(error.raw_os_error())
        })
    }

    fn found(&mut self, Inspected { found, extents, source }: Inspected) -> FoundObject {
        let file = found.content;
        let may_reread = found.reread.is_some();
        let source_file = SourceFile::new(Arc::clone(&file), found.reread);
        self.sources.insert(found.object, source_file);
        if self.policies.content.may_share_blocks
            && let Some(sources) = self.node.config().local_sources()
        {
            sources.lend(found.object, &file);
        }
        if !found.parts.is_empty() {
            self.parts.insert(found.object, found.parts);
        }
        if found.is_sparse {
            self.sparse.insert(found.object);
        }
        let id = self.node.files.insert_opened(source, &[], None);
        let may_take =
            |expected: &BaselineRef| expected.length > 0 || found.size < BLIND_SPECULATION_BYTES_MAX;
        let mut expected_baseline =
            found.old_version.filter(|expected| self.policies.content.is_speculative && may_take(expected));
        let mut whole = false;
        if let Some(expected) = expected_baseline.filter(|expected| expected.length > 0) {
            match self.node.sender_cache.find_expected(expected) {
                Some(against) => whole = self.use_baseline(id, &file, against) == DeltaEstimate::Most,
                // The baseline is not stored, so a signature may be needed.
                None => expected_baseline = None,
            }
        }
        FoundObject {
            object: found.object,
            file: id,
            size: found.size,
            extents,
            expected_baseline,
            whole,
            may_be_copy: self.copies.is_enabled,
            may_reread,
        }
    }

    fn reread(&mut self, object: u64) {
        let source =
            self.sources.get_mut(&object).expect("the engine closes an object only after this command");
        let reread = source.reread.take().expect("the engine supersedes an object once, and only if it may");
        let (pack, found) = self.scanner.reannounce(reread);
        let inspected = self.inspect(vec![found]).remove(0);
        let found = self.found(inspected);
        self.reply(TreeReply::Reannounced { job: self.job, pack: Arc::new(pack), found });
    }

    /// Enables delta encoding for a file if that is worthwhile.
    fn use_baseline(&self, id: FileId, file: &Content, against: PreparedBaseline) -> DeltaEstimate {
        let worth = estimate_delta(file, &against);
        if worth != DeltaEstimate::Nothing {
            self.node.files.set_baseline(id, Arc::new(against));
        }
        worth
    }

    fn finals(&mut self) {
        let (mut pack, mut filled) = self.scanner.next_dir_metadata(CHUNK_BYTES as usize);
        self.scanner.refer_to_file_list(&mut pack, &mut filled);
        let (job, entries, end) = (self.job, u64::from(filled.entries), filled.end);
        // A temporary node may exit as soon as the job has ended.
        if end {
            self.scanner.save_file_list();
        }
        self.reply(TreeReply::DirMetadataFilled { job, pack: Arc::new(pack), entries, end });
    }

    /// Looks up the receiver's baseline among the stored versions, and on a miss starts a comparison or
    /// requests a signature.
    fn prepare(&mut self, object: u64, file: FileId, baseline: BaselineRef) {
        let parts = self.parts.get(&object).and_then(|parts| parts_of(baseline, parts));
        if !self.compared.contains_key(&object) {
            if !self.is_related(object, baseline) {
                return self.copies.unmatched.push(object);
            }
            // An original is another file of this job, and no earlier version.
            if baseline.original().is_none()
                && let Some(source) = self.sources.get_mut(&object)
            {
                source.baseline = Some(baseline.content);
            }
            if let Some(against) = self.node.sender_cache.find_all(&parts.unwrap_or_else(|| vec![baseline])) {
                return self.prepared(object, Some((file, against)));
            }
            if self.kept_signature(object, baseline).is_none() && self.try_comparison(object, file, baseline)
            {
                return;
            }
        }
        self.request_signature(object, file, baseline);
    }

    fn prepared(&mut self, object: u64, found: Option<(FileId, PreparedBaseline)>) {
        let worth = found
            .zip(self.sources.get(&object))
            .map_or(DeltaEstimate::Nothing, |((file, against), source)| {
                self.use_baseline(file, &source.content, against)
            });
        if worth == DeltaEstimate::Nothing {
            self.note_unrelated(object);
        }
        let whole = worth == DeltaEstimate::Most;
        self.reply(TreeReply::Prepared { job: self.job, object, whole });
    }

    /// Records that the receiver's baseline has nothing in common with an object.
    fn note_unrelated(&mut self, object: u64) {
        self.sources.entry(object).and_modify(|source| source.baseline = None);
    }

    /// Offers a delivered file to the baseline store, unless the job removes it.
    fn store_baseline(&self, object: u64, digest: &Hash) {
        if self.policies.content.removes_sources {
            return;
        }
        let is_content_id = *digest != ObjectEnd::CHANGED && self.digest_kind == DigestKind::Blake3;
        if !is_content_id {
            return;
        }
        let Some(source) = self.sources.get(&object) else { return };
        let Some(peer) = self.node.identity(self.job.peer) else { return };
        let content = id_of_digest(digest);
        let file = &source.content;
        let hold = self.node.holds.take(self.job);
        let receiver_had_version = source.baseline.is_some_and(|baseline| baseline != content);
        let is_path_fast = self.node.pacing().is_fast(self.job.peer);
        if is_path_fast && !receiver_had_version {
            // The receiver may have moved an earlier version away, which only the catalog of sent files shows.
            self.node.sender_cache.keep_if_updated(peer, file, file.stamp(), content, hold);
        } else {
            self.node.sender_cache.keep(peer, file, file.stamp(), content, hold);
        }
    }

    fn forget(&mut self, object: u64) {
        if self.signature_requests.remove(&object).is_some() {
            self.request_next_signatures();
        }
        self.prefetcher.on_ended(object);
        self.release_copies(object);
        self.parts.remove(&object);
        self.sparse.remove(&object);
        self.compared.remove(&object);
        if self.checks.iter().any(|check| check.object == object) {
            self.run_checks();
        }
        self.ended.extend(self.sources.remove(&object));
    }
}
