//! The thread of a job that sends a stream. It announces parts as they become available, from a client process or from
//! a file that a peer fetches as a stream. The receiver signs the file being replaced once, and each part is matched
//! against that signature. A client's data stays in the spool until it is durable at the receiver, so that another
//! attempt can resume. Trees are handled by [`super::tree_sender`].
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, never, select, unbounded};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{
    BaselineRef, EntryExtension, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY, PART_BYTES,
    STREAM_CHECKPOINT, Signature, StreamPart,
};
use dwcp_engine::{FileId, FinalCheck, FoundObject, Hash, JobKey};

use super::stream_checkpoint::StreamCheckpoint;
use super::{SendTree, SourcePaths};
use crate::files::file_table::part_of;
use crate::files::open_file::OpenFile;
use crate::pipes::{PipeReader, ReadEvent};
use crate::runtime_config::Refusal;
use crate::shared::{Attempt, Inbox, ScanCommand, SharedState, TreeReply};
use dwcp_baselines::{PreparedBaseline, RemoteSignature, SignatureAssembler, SignatureProgress};
use dwcp_fstree::{Content, DigestKind, ReadAt as _, ScatteredPack, Source, StreamedVersion};

/// Starts the thread of a job that sends a client's data or the file that a peer fetches. If the job's thread is still
/// running, passes it the next attempt instead. The thread opens the file, and its first reply is `ScannerOpened`.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn start_stream_sender(
    node: &Arc<SharedState>,
    worker: u16,
    job: JobKey,
    sources: SourcePaths,
) -> std::io::Result<SendTree> {
    let (commands, received) = unbounded();
    let serial = node.next_serial();
    let mut first = Attempt { worker, serial, commands: received };
    let mut next = None;
    if let SourcePaths::Local { .. } = sources {
        match node.resumable_streams.resume(job.id, first) {
            Ok(()) => return Ok(SendTree { serial, commands }),
            Err(attempt) => first = attempt,
        }
        next = Some(node.resumable_streams.begin(job.id));
    }
    let node = Arc::clone(node);
    thread::Builder::new().name(format!("stream-{}", job.id)).spawn(move || {
        dwcp_sys::topology::unpin_current_thread();
        let watch = node.stalls.watch_thread(job);
        let (file, header, origin) = match open(&node, job, sources) {
            Ok(opened) => opened,
            Err(refusal) => {
                let reply = TreeReply::ScannerOpened { job, result: Err(refusal) };
                return node.post(worker, Inbox::Tree { serial, reply });
            }
        };
        let source = OpenFile::of_source(Arc::clone(&file), DigestKind::Blake3);
        let id = node.files.insert_opened(source, &[], None);
        // From here on the thread also waits for its client, which does not count as a stall.
        drop(watch);
        let thread = StreamSender {
            node,
            worker,
            job,
            serial,
            id,
            file,
            header,
            origin,
            has_ended: false,
            has_succeeded: false,
            open: BTreeSet::new(),
            checkpoint: StreamCheckpoint::default(),
            is_resuming: false,
            signature: SignatureState::Unknown,
            is_pack_requested: false,
        };
        thread.serve(&first.commands, next.as_ref());
    })?;
    Ok(SendTree { serial, commands })
}

/// Opens the file that a peer fetches, or the spool for a local client.
fn open(
    node: &SharedState,
    job: JobKey,
    sources: SourcePaths,
) -> Result<(Arc<Content>, EntryHeader, Origin), Refusal> {
    if let SourcePaths::Local { .. } = sources {
        let cannot_spool = |error: std::io::Error| {
            Refusal::new(ErrorCode::Io, format!("cannot spool a stream: {error}"))
                .with_errno(error.raw_os_error())
        };
        let intake = PipeReader::start(&node.streams, job.id, PARTS_KEPT_MAX).map_err(cannot_spool)?;
        // The spool grows, so the stream uses neither the size nor the checks of this version.
        let spool =
            Content::of_file(Arc::clone(intake.spool.file())).map_err(|errno| cannot_spool(errno.into()))?;
        return Ok((Arc::new(spool), new_stream_header(), Origin::Program(intake)));
    }
    let Ok([source]) = <[Source; 1]>::try_from(sources.open(node, job, &dwcp_fstree::SyncSpec::default())?)
    else {
        return Err(Refusal::new(ErrorCode::Forbidden, "only one file can be fetched as a stream"));
    };
    let (file, header) = source.open_file()?;
    let header = EntryHeader { flags: FLAG_ONLY_ENTRY, ..header };
    file.note_writers();
    let seen = StreamedVersion::default();
    Ok((Arc::new(file), header, Origin::File { seen, next: StreamPart::new(1) }))
}

/// The source of the stream's data.
enum Origin {
    Program(PipeReader),
    /// A file, with the version that must not change and the next part to announce.
    File {
        seen: StreamedVersion,
        next: Option<StreamPart>,
    },
}

/// The state of the signature of the file that the stream replaces.
enum SignatureState {
    /// The receiver has not reported a baseline.
    Unknown,
    /// The signature was requested for the first waiting part. If an earlier request timed out, other parts are sent
    /// without waiting.
    Requested {
        assembler: SignatureAssembler,
        waiting: Vec<StreamPart>,
        was_late: bool,
    },
    /// The request timed out, and is repeated for the next part.
    TimedOut(SignatureAssembler),
    Signed(RemoteSignature),
    /// No signature is available.
    Unavailable,
}

struct StreamSender {
    node: Arc<SharedState>,
    worker: u16,
    job: JobKey,
    serial: u64,
    file: Arc<Content>,
    id: FileId,
    /// The header of the whole stream. Its size is the bytes announced so far, or the size of the source file.
    header: EntryHeader,
    origin: Origin,
    /// The client has sent its end marker.
    has_ended: bool,
    /// The client has reported that the data's producer has succeeded.
    has_succeeded: bool,
    /// Parts that are announced and not yet acknowledged.
    open: BTreeSet<StreamPart>,
    /// The checkpoint of the client's data that is durable at the receiver.
    checkpoint: StreamCheckpoint,
    /// The next pack is the first of a new attempt.
    is_resuming: bool,
    signature: SignatureState,
    /// A requested pack is waiting for data.
    is_pack_requested: bool,
}

impl StreamSender {
    /// Serves attempts until no further one can come.
    fn serve(mut self, first: &Receiver<ScanCommand>, next: Option<&Receiver<Attempt>>) {
        self.reply(TreeReply::ScannerOpened { job: self.job, result: Ok(()) });
        self.run(first);
        while let Some(attempt) = next.and_then(|next| self.node.resumable_streams.next(self.job.id, next)) {
            self.begin_again(&attempt);
            self.run(&attempt.commands);
        }
    }

    fn begin_again(&mut self, attempt: &Attempt) {
        (self.worker, self.serial) = (attempt.worker, attempt.serial);
        self.signature = SignatureState::Unknown;
        self.is_pack_requested = false;
        self.is_resuming = true;
        self.reply(TreeReply::ScannerOpened { job: self.job, result: Ok(()) });
    }

    fn run(&mut self, commands: &Receiver<ScanCommand>) {
        loop {
            let event = match &self.origin {
                Origin::Program(intake) if self.is_pack_requested => intake.events.clone(),
                Origin::Program(_) | Origin::File { .. } => never(),
            };
            select! {
                recv(commands) -> command => match command {
                    Ok(command) => self.handle(command),
                    Err(_) => return,
                },
                recv(event) -> first => self.take(first.unwrap_or_else(|_| ReadEvent::Broken(LOST.to_owned()))),
            }
            self.take_from_file();
        }
    }

    fn handle(&mut self, command: ScanCommand) {
        let job = self.job;
        match command {
            ScanCommand::Fill { .. } => {
                self.is_pack_requested = true;
                if std::mem::take(&mut self.is_resuming) && (self.header.size > 0 || self.has_ended) {
                    let parts: Vec<StreamPart> = self.open.iter().copied().collect();
                    self.fill(self.checkpoint, &parts, self.has_ended);
                }
            }
            ScanCommand::FillDirMetadata => {
                self.reply(TreeReply::DirMetadataFilled { job, pack: Arc::default(), entries: 0, end: true });
            }
            ScanCommand::Check { object, digest, .. } => {
                let check = match &mut self.origin {
                    Origin::Program(_) => FinalCheck::Unchanged,
                    Origin::File { seen, .. } => seen.check_part(&self.file, object, digest),
                };
                self.reply(TreeReply::Checked { job, object, check });
            }
            // Parts are neither offered nor read again.
            ScanCommand::OnOfferReply { .. }
            | ScanCommand::Reread { .. }
            | ScanCommand::HashSegments(_)
            | ScanCommand::Done => {}
            ScanCommand::OnSignature { part, .. } => self.on_signature(&part),
            ScanCommand::Prepare { object, baseline, .. } => {
                if let Some(part) = StreamPart::new(object) {
                    self.prepare(part, baseline);
                }
            }
            ScanCommand::Forget { object, keep } => {
                if let Some(part) = StreamPart::new(object) {
                    self.forget(part, keep);
                }
            }
        }
    }

    /// Finds the ranges of a part that the receiver already has.
    fn prepare(&mut self, part: StreamPart, baseline: BaselineRef) {
        let (assembler, was_late) = match std::mem::replace(&mut self.signature, SignatureState::Unavailable)
        {
            SignatureState::Unknown => (SignatureAssembler::new(baseline), false),
            SignatureState::TimedOut(assembler) => (assembler, true),
            signature @ (SignatureState::Requested { .. }
            | SignatureState::Signed(_)
            | SignatureState::Unavailable) => {
                self.signature = signature;
                if let SignatureState::Requested { waiting, was_late: false, .. } = &mut self.signature {
                    return waiting.push(part);
                }
                return self.compare(part);
            }
        };
        let (job, object, seed) = (self.job, part.number(), assembler.seed());
        self.signature = SignatureState::Requested { assembler, waiting: vec![part], was_late };
        self.reply(TreeReply::Unknown { job, object, seed });
    }

    fn on_signature(&mut self, part: &[u8]) {
        let SignatureState::Requested { assembler, .. } = &mut self.signature else { return };
        match Signature::decode(part).map_or(SignatureProgress::Unavailable, |part| assembler.add_part(&part))
        {
            SignatureProgress::Incomplete => {}
            SignatureProgress::Complete => {
                self.answered(|assembler| SignatureState::Signed(assembler.into_signed()))
            }
            SignatureProgress::Unavailable => self.answered(|_| SignatureState::Unavailable),
        }
    }

    /// Ends the signature request, successfully or not, and releases the waiting parts.
    fn answered(&mut self, signature: impl FnOnce(SignatureAssembler) -> SignatureState) {
        if let SignatureState::Requested { assembler, waiting, .. } =
            std::mem::replace(&mut self.signature, SignatureState::Unavailable)
        {
            self.signature = signature(assembler);
            waiting.into_iter().for_each(|part| self.compare(part));
        }
    }

    /// Enables delta encoding for a part if that is worthwhile.
    fn compare(&mut self, part: StreamPart) {
        let mut bytes = vec![0; part.length(self.header.size) as usize];
        let shared = match &mut self.signature {
            SignatureState::Signed(signed) => {
                // The worker that sends the part will report a read error.
                let read = self.file.read_at(&mut bytes, part.start());
                if read == Ok(bytes.len()) { signed.shared(&bytes) } else { None }
            }
            SignatureState::Unknown
            | SignatureState::Requested { .. }
            | SignatureState::TimedOut(_)
            | SignatureState::Unavailable => None,
        };
        // Nearly all of the part matches.
        let whole = shared.as_ref().is_some_and(|shared| shared.bytes() * 16 >= bytes.len() as u64 * 15);
        if let Some(shared) = shared {
            self.node.files.set_baseline(part_of(self.id, part), Arc::new(PreparedBaseline::remote(shared)));
        }
        self.reply(TreeReply::Prepared { job: self.job, object: part.number(), whole });
    }

    /// Ends a part. `digest` is set if the part is durable at the receiver.
    fn forget(&mut self, part: StreamPart, digest: Option<Hash>) {
        if let SignatureState::Requested { waiting, .. } = &mut self.signature {
            let was_requested = waiting.first() == Some(&part);
            waiting.retain(|other| *other != part);
            if was_requested {
                self.answered(SignatureState::TimedOut);
            }
        }
        self.node.files.remove(part_of(self.id, part));
        if let Origin::Program(intake) = &self.origin {
            // Otherwise the attempt is ending, and the next one resends the part.
            let Some(digest) = digest else { return };
            self.checkpoint.add(part, part.length(self.header.size), &digest);
            intake.release(part);
        }
        self.open.remove(&part);
    }

    /// Announces `first` and any further parts that the client has written since.
    fn take(&mut self, first: ReadEvent) {
        let mut all = vec![first];
        if let Origin::Program(intake) = &self.origin {
            all.extend(intake.events.try_iter().take(PARTS_PER_PACK_MAX - 1));
        }
        let mut parts = Vec::new();
        for event in all {
            match event {
                ReadEvent::Part(length) => {
                    parts.extend(StreamPart::new(self.header.size / PART_BYTES + 1));
                    self.header.size += length;
                }
                ReadEvent::End(trailer) => {
                    (self.has_ended, self.has_succeeded) = (true, trailer.has_succeeded);
                    self.header.mode = trailer.mode & 0o777;
                }
                ReadEvent::Broken(text) => {
                    let text = format!("the stream was aborted: {text}; the peer keeps none of it");
                    return self.reply(TreeReply::ScannerOpened {
                        job: self.job,
                        result: Err(Refusal::new(ErrorCode::Io, text)),
                    });
                }
            }
        }
        self.fill(StreamCheckpoint::default(), &parts, self.has_ended);
    }

    /// Announces the file's next parts, unless too many are in flight.
    fn take_from_file(&mut self) {
        let Origin::File { next, .. } = &mut self.origin else { return };
        if !self.is_pack_requested || self.open.len() >= PARTS_OPEN_MAX {
            return;
        }
        let mut parts = Vec::new();
        while parts.len() < PARTS_PER_PACK_MAX
            && let Some(part) = next.filter(|part| part.length(self.header.size) > 0)
        {
            parts.push(part);
            *next = StreamPart::new(part.number() + 1);
        }
        let is_end = next.is_none_or(|next| next.length(self.header.size) == 0);
        self.fill(StreamCheckpoint::default(), &parts, is_end);
    }

    /// Fills a pack with the checkpoint of earlier attempts, followed by `parts`.
    fn fill(&mut self, checkpoint: StreamCheckpoint, parts: &[StreamPart], end: bool) {
        if !std::mem::take(&mut self.is_pack_requested) {
            return;
        }
        let mut pack = ScatteredPack::new(DigestKind::Blake3, PACK_BYTES);
        let mut objects = Vec::new();
        let whole = self.header;
        if checkpoint.bytes > 0 {
            let (object, size) = (STREAM_CHECKPOINT, checkpoint.bytes);
            let header = EntryHeader { kind: EntryKind::Object, object, size, ..whole };
            let appended = pack.append_with(header, NAME, &checkpoint.records()[..], &[]);
            debug_assert!(appended.is_ok(), "a pack has room for the checkpoint");
            let extents = Vec::new();
            objects.push(FoundObject {
                object,
                file: NO_FILE,
                size,
                extents,
                expected_baseline: None,
                whole: true,
                may_be_copy: false,
                may_reread: false,
            });
        }
        for &part in parts {
            let (object, size) = (part.number(), part.length(whole.size));
            let header = EntryHeader { kind: EntryKind::Object, object, size, ..whole };
            let appended = pack.append(header, NAME, &[]);
            debug_assert!(appended.is_ok(), "a pack has room for its parts");
            let (file, extents) = (part_of(self.id, part), vec![(0, size)]);
            objects.push(FoundObject {
                object,
                file,
                size,
                extents,
                expected_baseline: None,
                whole: false,
                may_be_copy: false,
                may_reread: false,
            });
        }
        if end {
            let mut record = [0; 8];
            let length = if self.has_succeeded {
                EntryExtension::ExitStatus(0).encode(&mut record).ok()
            } else {
                None
            };
            let appended = pack.append_with(whole, NAME, &record[..length.unwrap_or(0)], &[]);
            debug_assert!(appended.is_ok(), "a pack has room for the end");
            if matches!(
                self.signature,
                SignatureState::TimedOut(_) | SignatureState::Requested { was_late: true, .. }
            ) {
                // No other data is left to send, so waiting for the signature would only delay the end.
                self.answered(|_| SignatureState::Unavailable);
            }
        }
        self.open.extend(parts);
        let entries = u64::from(pack.entries());
        let job = self.job;
        self.reply(TreeReply::Filled {
            job,
            pack: Arc::new(pack),
            entries,
            bytes: 0,
            objects,
            failures: 0,
            causes: Vec::new(),
            end,
        });
    }

    fn reply(&self, reply: TreeReply) {
        self.node.post(self.worker, Inbox::Tree { serial: self.serial, reply });
    }
}

impl Drop for StreamSender {
    fn drop(&mut self) {
        self.node.files.remove(self.id);
    }
}

/// The header for a client's stream, with the current time as its mtime. The client names the mode at the end.
fn new_stream_header() -> EntryHeader {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    EntryHeader {
        flags: FLAG_ONLY_ENTRY,
        mode: 0o600,
        mtime_ns: now.subsec_nanos(),
        mtime_s: now.as_secs() as i64,
        ..EntryHeader::bare(EntryKind::StreamEnd)
    }
}

/// The reader thread exits without a final event only if it panics.
const LOST: &str = "its reader thread crashed (see the dataplane's log)";
/// A placeholder name for a stream's entries. The receiver chooses the real name.
const NAME: &[u8] = b"stream";
/// The file ID of the checkpoint entry, which has no data to read. No file has this ID.
const NO_FILE: FileId = FileId(0);
/// Parts in flight: 128 MiB, the bandwidth-delay product of 10 Gbit/s at an RTT of 100 ms.
const PARTS_OPEN_MAX: usize = 32;
/// Parts in the spool: those in flight, and as many again that wait for the receiver's flush.
const PARTS_KEPT_MAX: usize = 2 * PARTS_OPEN_MAX;
/// Small, so that the first parts do not wait for later ones.
const PARTS_PER_PACK_MAX: usize = 8;
/// The size limit of a pack, more than those entries need.
const PACK_BYTES: usize = 4096;
