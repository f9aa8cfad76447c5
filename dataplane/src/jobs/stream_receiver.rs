//! The thread of a job that receives a stream. It writes the parts to one file, or delivers them in order to a client
//! process. Trees are handled by [`super::tree_receiver`].
//!
//! A partial file survives an interrupted attempt. The sender keeps every part that is not yet durable, and the
//! receiver reads back and verifies the existing data before it trusts it.
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, after, never, select, unbounded};
use dwcp_abi::wire::{BaselineRef, EntryHeader, ErrorCode, Pack, STREAM_CHECKPOINT, StreamPart, open_pack};
use dwcp_engine::{FileId, Hash, JobKey, JobSummary, OpenedObject, TargetState, TaskId};
use dwcp_outcome::Notes;
use dwcp_sys::fs::read_full;

use super::failure_log::FailureLog;
use super::stream_checkpoint::{CheckpointVerifier, CommittedParts, StreamCheckpoint};
use super::stream_reorder::Parts;
use super::stream_sink::Sink;
use super::{Destination, nothing_unpacked};
use crate::files::file_table::part_of;
use crate::files::open_file::OpenFile;
use crate::pipes::WriteEvent;
use crate::runtime_config::Refusal;
use crate::shared::{ArrivedPack, Inbox, PackBytes, ReceiveCommand, SharedState, TreeReply};
use dwcp_baselines::{FileBaseline, SignatureBuilder};
use dwcp_fstree::{Changes, DigestKind, Target, refusal};

/// Starts and registers the thread of a job that receives a stream. A pushed stream goes to the file that the peer
/// chose; a fetched one goes to a client process. With `baselines`, the sender wants to know about the file being
/// replaced. The thread's first reply is `ReceiverOpened`.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn start_stream_receiver(
    node: &Arc<SharedState>,
    worker: u16,
    job: JobKey,
    attempt: u32,
    destination: Destination,
    baselines: bool,
) -> std::io::Result<()> {
    let (commands, received) = unbounded();
    let serial = node.next_serial();
    let previous_thread = node.receive_trees.take_ending(job);
    let shared = Arc::clone(node);
    let (Destination::Exported(path) | Destination::Local { path, .. }) = &destination;
    let path = path.clone();
    let hold = node.holds.take(job);
    let thread = thread::Builder::new().name(format!("join-{}", job.id)).spawn(move || {
        let _hold = hold;
        dwcp_sys::topology::unpin_current_thread();
        // The previous attempt's thread may remove a file of the same name. If it panicked, that is already logged.
        previous_thread.map(thread::JoinHandle::join);
        let log = FailureLog::new(&shared, job, &path);
        let reply = |result| {
            let reply = TreeReply::ReceiverOpened { job, result };
            log.on_reply(&reply);
            shared.post(worker, Inbox::Tree { serial, reply });
        };
        let (sink, replaced) = match Sink::open(&shared, job, attempt, destination) {
            Ok(opened) => opened,
            Err(refusal) => {
                reply(Err(refusal));
                return answer_early_packs(&shared, serial, &received);
            }
        };
        reply(Ok(()));
        let (may_read_replaced, replaced) = (replaced.is_some(), if baselines { replaced } else { None });
        let (file, node) = (Arc::clone(sink.file()), Arc::clone(&shared));
        let target = OpenFile::of_target(Target::new(Arc::clone(&file)), DigestKind::Blake3)
            .held_by(node.holds.take(job));
        let id = node.files.insert_opened(target, b"stream", replaced.clone());
        let (parts, replaced) =
            (Parts::new(sink.parts_max()), replaced.map_or(ReplacedFile::None, ReplacedFile::Unsigned));
        let (sink, signature_waiter, left, ends) = (Some(sink), None, ResumeState::NoCheckpoint, false);
        let mut thread = StreamReceiver {
            node,
            worker,
            job,
            attempt,
            serial,
            path,
            sink,
            file,
            id,
            may_read_replaced,
            replaced,
            signature_waiter,
            parts,
            resume_state: left,
            ends,
            log,
        };
        thread.run(&received);
    })?;
    node.receive_trees.insert(job, serial, commands, thread);
    Ok(())
}

/// Answers packs that were sent before the sender learned of the refusal, so that their buffers are freed. Returns when
/// the job ends.
fn answer_early_packs(node: &SharedState, serial: u64, commands: &Receiver<ReceiveCommand>) {
    for command in commands {
        if let ReceiveCommand::Unpack { worker, task, pack, .. } = command {
            drop(pack);
            node.post(worker, Inbox::Tree { serial, reply: nothing_unpacked(task) });
        }
    }
}

/// The file that the stream will replace, if the sender asked for a baseline.
enum ReplacedFile {
    None,
    Unsigned(Arc<FileBaseline>),
    /// The signature is computed between commands.
    Signing(BaselineRef, SignatureBuilder),
    /// The signature is kept, because a sender that timed out will request it again.
    Signed(BaselineRef, Vec<u8>),
}

impl ReplacedFile {
    fn held(&self) -> BaselineRef {
        match self {
            Self::None => BaselineRef::NOTHING,
            Self::Unsigned(file) => file.held(),
            Self::Signing(held, _) | Self::Signed(held, _) => *held,
        }
    }
}

/// Verification of the data that earlier attempts have written.
enum ResumeState {
    /// The sender has not sent a checkpoint.
    NoCheckpoint,
    /// The data is read back between commands.
    Checking(CheckpointVerifier),
    /// The data is correct, or no longer matters.
    Checked,
}

struct StreamReceiver {
    node: Arc<SharedState>,
    worker: u16,
    job: JobKey,
    attempt: u32,
    serial: u64,
    /// The destination, for messages.
    path: Vec<u8>,
    /// `None` once the stream is finished.
    sink: Option<Sink>,
    file: Arc<OwnedFd>,
    id: FileId,
    /// The peer may learn about the existing file at the destination.
    may_read_replaced: bool,
    replaced: ReplacedFile,
    /// The part that is waiting for the signature at the sender.
    signature_waiter: Option<u64>,
    parts: Parts,
    resume_state: ResumeState,
    /// The sender has finished, and only verification of the earlier data remains.
    ends: bool,
    log: FailureLog,
}

impl StreamReceiver {
    fn run(&mut self, commands: &Receiver<ReceiveCommand>) {
        loop {
            let (write_event, settled) = match &self.sink {
                Some(Sink::Program { outlet, .. }) => (outlet.events.clone(), never()),
                Some(Sink::File(_, settling)) => (never(), settling.flushed.clone()),
                None => (never(), never()),
            };
            let reads = matches!(self.replaced, ReplacedFile::Signing(..))
                || matches!(self.resume_state, ResumeState::Checking(_));
            let at_once = if reads { after(Duration::ZERO) } else { never() };
            select! {
                recv(commands) -> command => match command {
                    Ok(ReceiveCommand::Abandon) => return,
                    Ok(command) => self.handle(command),
                    Err(_) => return self.leave(),
                },
                recv(settled) -> settled => match settled {
                    Ok((parts, Ok(()))) => parts.into_iter().for_each(|part| self.committed(part)),
                    Ok((_, Err(errno))) => self.give_up(refusal(errno, "flush it to disk", &self.path)),
                    Err(_) => self.give_up(Refusal::new(ErrorCode::Io, LOST)),
                },
                recv(write_event) -> write_event => match write_event {
                    Ok(write_event) => self.on_write_event(write_event),
                    // The writer has sent its final event, which ended the job.
                    Err(_) => self.sink = None,
                },
                recv(at_once) -> _ => match &self.replaced {
                    ReplacedFile::Signing(..) => self.advance_signature(),
                    ReplacedFile::None | ReplacedFile::Unsigned(_) | ReplacedFile::Signed(..) => self.advance_verification(),
                },
            }
        }
    }

    /// Keeps the partial file of an interrupted attempt for the next one.
    fn leave(&mut self) {
        if let Some(Sink::File(joined, _)) = self.sink.take() {
            joined.leave();
        }
    }

    /// Fails the stream and notifies the sender immediately, rather than after the remaining data.
    fn give_up(&mut self, refusal: Refusal) {
        if refusal.code() == ErrorCode::NoSpace {
            // Keep the partial file until there is space for the rest.
            self.leave();
        }
        (self.sink, self.resume_state) = (None, ResumeState::Checked);
        self.abort(refusal);
    }

    /// Aborts the job. The engine accepts a failed `ReceiverOpened` at any time.
    fn abort(&self, refusal: Refusal) {
        let (job, result) = (self.job, Err(refusal));
        self.reply(self.worker, TreeReply::ReceiverOpened { job, result });
    }

    fn reply(&self, worker: u16, reply: TreeReply) {
        self.log.on_reply(&reply);
        self.node.post(worker, Inbox::Tree { serial: self.serial, reply });
    }

    fn handle(&mut self, command: ReceiveCommand) {
        match command {
            ReceiveCommand::Unpack { worker, task, attempt, pack } => {
                let reply =
                    if attempt == self.attempt { self.unpack(task, pack) } else { nothing_unpacked(task) };
                self.reply(worker, reply);
            }
            ReceiveCommand::Commit { object, digest, verify } => {
                match (self.verify(object, digest, verify), StreamPart::new(object)) {
                    (Ok(()), Some(part)) => self.complete(part),
                    // If the destination is a file, the sender still has the part and can retry.
                    (Err(text), _) => self.abort(Refusal::new(ErrorCode::Again, text)),
                    (Ok(()), None) => {}
                }
            }
            ReceiveCommand::Discard { cause, .. } => {
                self.give_up(
                    Refusal::new(ErrorCode::Io, format!("a part of the stream is lost: {cause}"))
                        .with_errno(cause.errno.map(i32::from)),
                );
            }
            ReceiveCommand::Finish => self.finish(),
            ReceiveCommand::Sign { object, seed } => {
                self.signature_waiter = Some(object);
                if let ReplacedFile::Unsigned(file) = &self.replaced {
                    self.replaced =
                        ReplacedFile::Signing(file.held(), SignatureBuilder::new(Arc::clone(file), seed));
                }
                self.send_signature();
            }
            ReceiveCommand::CompareSegments { .. } | ReceiveCommand::OpenOriginal { .. } => {
                self.give_up(Refusal::new(ErrorCode::Protocol, "a stream cannot be compared by segments"));
            }
            ReceiveCommand::Supersede { .. } => {
                self.give_up(Refusal::new(ErrorCode::Protocol, "a part of a stream cannot be read again"));
            }
            ReceiveCommand::Abandon => {}
        }
    }

    /// Continues the signature of the file being replaced.
    fn advance_signature(&mut self) {
        self.replaced = match std::mem::replace(&mut self.replaced, ReplacedFile::None) {
            ReplacedFile::Signing(held, mut signing) => match signing.advance() {
                Ok(true) => ReplacedFile::Signing(held, signing),
                Ok(false) => ReplacedFile::Signed(held, signing.finish()),
                Err(error) => {
                    tracing::debug!(%error, "cannot compute the signature of the file being replaced");
                    ReplacedFile::Signed(held, Vec::new())
                }
            },
            other => other,
        };
        self.send_signature();
    }

    fn send_signature(&mut self) {
        if let ReplacedFile::Signed(_, signature) = &self.replaced
            && let Some(object) = self.signature_waiter.take()
        {
            let signature = signature.clone();
            self.reply(self.worker, TreeReply::Signed { job: self.job, object, signature });
        }
    }

    /// Continues verifying the data of earlier attempts.
    fn advance_verification(&mut self) {
        let ResumeState::Checking(checking) = &mut self.resume_state else { return };
        match checking.advance() {
            Ok(true) => {}
            Ok(false) if checking.is_right() => {
                self.resume_state = ResumeState::Checked;
                if self.ends {
                    self.finish();
                }
            }
            Ok(false) => {
                self.give_up(
                    self.lost(ErrorCode::Integrity, "the partial file differs from the data that was sent"),
                );
            }
            Err(error) => {
                let why = format!("cannot read back the partial file ({error})");
                self.give_up(self.lost(ErrorCode::Io, &why));
            }
        }
    }

    fn lost(&self, code: ErrorCode, why: &str) -> Refusal {
        let hint = "a stream can be read only once: start it again from its beginning";
        Refusal::new(code, format!("{why}; {hint}")).with_path(&self.path)
    }

    /// Resumes from a checkpoint. This attempt resends the parts in `again`.
    fn resume(&mut self, checkpoint: StreamCheckpoint, again: BTreeSet<StreamPart>) -> Result<(), Refusal> {
        let (Some(Sink::File(joined, _)), ResumeState::NoCheckpoint) = (&mut self.sink, &self.resume_state)
        else {
            // The pack is a duplicate, or the sink is a process, which gets the whole stream from one attempt.
            return Ok(());
        };
        let file = if joined.is_resumed() {
            Arc::clone(&self.file)
        } else {
            // The previous attempt may have renamed the file and been killed before it reported success.
            let end = if self.may_read_replaced { self.parts.end } else { None };
            let Some(placed) = end.and_then(|end| joined.placed(&end)) else {
                return Err(self.lost(ErrorCode::NotFound, "the partial file is missing"));
            };
            self.sink = None;
            Arc::new(placed)
        };
        let committed = CommittedParts::new(checkpoint.bytes, again);
        self.parts.resume(committed.clone())?;
        self.resume_state = ResumeState::Checking(CheckpointVerifier::new(file, committed, checkpoint));
        Ok(())
    }

    fn unpack(&mut self, task: TaskId, pack: ArrivedPack) -> TreeReply {
        let mut opened = Vec::new();
        let baseline = self.replaced.held();
        let result = verified_entries(&pack.bytes).and_then(|entries| {
            let (mut checkpoint, mut again) = (None, BTreeSet::new());
            for entry in Pack::new(entries) {
                let entry = entry.map_err(damaged)?;
                let (size, held) = (entry.header.size, Vec::new());
                if let Some(Sink::Program { outlet, .. }) = &self.sink {
                    outlet.note_mode(entry.header.mode);
                }
                if entry.header.object == STREAM_CHECKPOINT {
                    checkpoint = StreamCheckpoint::of(&entry);
                    let (object, target, baseline) =
                        (STREAM_CHECKPOINT, TargetState::Held, BaselineRef::NOTHING);
                    opened.push(OpenedObject { object, target, size, held, baseline });
                } else if let Some((part, is_wanted)) = self.parts.announce(&entry)? {
                    again.insert(part);
                    let target =
                        if is_wanted { TargetState::Open(part_of(self.id, part)) } else { TargetState::Held };
                    opened.push(OpenedObject { object: part.number(), target, size, held, baseline });
                }
            }
            checkpoint.map_or(Ok(()), |checkpoint| self.resume(checkpoint, again))
        });
        let entries = opened.len() as u64;
        TreeReply::Unpacked { task, entries, bytes: 0, opened, failures: 0, fatal: result.err() }
    }

    fn verify(&self, object: u64, digest: Hash, verify: bool) -> Result<(), String> {
        let part = StreamPart::new(object).and_then(|part| Some((part, self.parts.open.get(&part)?)));
        if !verify {
            return Ok(());
        }
        let Some((part, size)) = part else { return Ok(()) };
        let mut bytes = vec![0; *size as usize];
        match read_at(&self.file, &mut bytes, part.start()) {
            Ok(()) if *blake3::hash(&bytes).as_bytes() == digest => Ok(()),
            Ok(()) => Err("a part of the stream on disk differs from the data received".to_owned()),
            Err(error) => Err(format!("cannot read back a part of the stream: {error}")),
        }
    }

    /// Handles a complete, verified part. It is acknowledged once it is durable, or once the client has read it in
    /// order. A slow client thus applies backpressure to the sender.
    fn complete(&mut self, part: StreamPart) {
        let next = self.parts.complete(part);
        match &self.sink {
            Some(Sink::Program { outlet, .. }) => {
                next.iter().for_each(|&(part, size)| outlet.give(part, size))
            }
            Some(Sink::File(_, settling)) => settling.push(part),
            None => self.committed(part),
        }
    }

    fn committed(&self, part: StreamPart) {
        let (job, object, result) = (self.job, part.number(), Ok(()));
        self.reply(self.worker, TreeReply::Committed { job, object, result });
    }

    fn on_write_event(&mut self, write_event: WriteEvent) {
        match write_event {
            WriteEvent::Part(part) => {
                if let Some(Sink::Program { spool, .. }) = &self.sink {
                    spool.release(part);
                }
                self.committed(part);
            }
            WriteEvent::End => self.finished(Ok(Notes::default())),
            WriteEvent::Broken(text) => {
                self.abort(Refusal::new(
                    ErrorCode::Io,
                    format!("the stream was not read to its end: {text}"),
                ));
            }
        }
    }

    fn finish(&mut self) {
        self.ends = true;
        if matches!(self.resume_state, ResumeState::Checking(_)) {
            return;
        }
        match (self.parts.whole(), &mut self.sink) {
            (Err(refusal), sink) => {
                *sink = None;
                self.finished(Err(refusal));
            }
            // The writer reports when the client has everything.
            (Ok(_), Some(Sink::Program { outlet, .. })) => outlet.end(),
            (Ok(end), sink) => {
                self.replaced = ReplacedFile::None;
                self.node.files.close_previous_version(self.id);
                let result = match sink.take() {
                    Some(Sink::File(joined, _)) => {
                        let joined =
                            if self.parts.has_succeeded { joined } else { joined.keeping_replaced() };
                        joined.finish(&end).inspect(|_| self.note(&end))
                    }
                    Some(Sink::Program { .. }) | None => Ok(Notes::default()),
                };
                self.finished(result.map_err(Refusal::from));
            }
        }
    }

    /// Records the file so that the peer can use it as a baseline next time.
    fn note(&self, end: &EntryHeader) {
        if let Some(peer) = self.node.identity(self.job.peer) {
            let came = (end.size, (end.mtime_s, i64::from(end.mtime_ns)));
            self.node.received_catalog.note_unhashed(peer, &self.file, came);
            self.node.received_catalog.save();
        }
    }

    fn finished(&self, result: Result<Notes, Refusal>) {
        let job = self.job;
        let result = result.map(|notes| {
            let mut summary = JobSummary::default();
            if !notes.is_empty() {
                let mut noted = Changes::default();
                noted.notes = notes;
                summary.changes = noted.to_bytes();
            }
            summary
        });
        self.reply(self.worker, TreeReply::Finished { job, result });
    }
}

impl Drop for StreamReceiver {
    fn drop(&mut self) {
        if let Some(reason) = self.node.files.no_space_error(self.id) {
            self.log.ends(&reason);
        }
        self.node.files.remove(self.id);
        self.node.close_files();
    }
}

/// The fsync thread exits without a result only if it panics.
const LOST: &str = "the stream's fsync thread crashed; see the log of the peer's dataplane";

/// Fills `bytes` from `offset`. It must not duplicate the descriptor: closing the duplicate would consume a late write
/// error that the final `close` has to report.
pub(super) fn read_at(file: &OwnedFd, bytes: &mut [u8], offset: u64) -> std::io::Result<()> {
    let count = read_full(file, bytes, offset)?;
    if count == bytes.len() { Ok(()) } else { Err(std::io::ErrorKind::UnexpectedEof.into()) }
}

fn verified_entries(pack: &PackBytes) -> Result<&[u8], Refusal> {
    let PackBytes::Received { bytes, verified } = pack else {
        return Err(Refusal::new(ErrorCode::Protocol, "a local copy cannot carry a stream"));
    };
    let (digest, entries) = open_pack(bytes).map_err(damaged)?;
    if digest.is_some() && *verified != Some(dwcp_fstree::DigestKind::Blake3) {
        return Err(Refusal::new(ErrorCode::Integrity, "a pack was corrupted in transit"));
    }
    Ok(entries)
}

fn damaged(error: dwcp_abi::codec::CodecError) -> Refusal {
    Refusal::new(ErrorCode::Protocol, format!("malformed pack: {error}"))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use dwcp_engine::{Owner, PartialFilePolicy, PeerId};
    use dwcp_sys::proactor::{BufferId, Options, Proactor, Span};

    use super::*;
    use crate::shared::PackAdmission;

    /// A pack occupies a worker's buffer until it is answered.
    #[test]
    fn packs_received_before_a_refusal_are_answered() {
        let space = tempfile::tempdir().unwrap();
        let node = SharedState::for_tests(space.path());
        let proactor = Proactor::open(&Options { large_count: 1, ..Options::default() }).unwrap();
        let (inbox, replies) = unbounded();
        node.add_worker(inbox, proactor.waker());
        let job = JobKey { peer: PeerId(1), owner: Owner::Remote, id: 1 };
        let bytes = proactor.share(Span { buffer: BufferId(0), start: 0, length: 0 });
        let pack = ArrivedPack { number: 0, bytes: PackBytes::Received { bytes, verified: None } };
        let command = ReceiveCommand::Unpack { worker: 0, task: TaskId(7), attempt: 1, pack };
        assert_eq!(node.receive_trees.unpack(job, command, Some(Instant::now())), PackAdmission::Yes);
        let nowhere = Destination::Exported(b"nowhere".to_vec());
        start_stream_receiver(&node, 0, job, 1, nowhere, false).unwrap();
        let next = || match replies.recv_timeout(Duration::from_secs(30)) {
            Ok(Inbox::Tree { reply, .. }) => reply,
            _ => panic!("no reply"),
        };
        assert!(matches!(next(), TreeReply::ReceiverOpened { result: Err(_), .. }));
        assert!(matches!(next(), TreeReply::Unpacked { task: TaskId(7), .. }));
        node.receive_trees.remove(job, PartialFilePolicy::Remove);
    }
}
