//! The thread of a job that receives a stream: its parts become one file, or go to a program in their order. A tree is
//! [`super::receiving`]'s. A file outlives an attempt that is interrupted: the sender keeps what is not durable there, and
//! what is there is read again before it counts.
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, after, never, select, unbounded};
use dwcp_abi::wire::{Code, EntryHeader, Held, Pack, STREAM_THERE, StreamPart, open_pack};
use dwcp_engine::{FileId, Hash, JobKey, OpenedObject, Place, TaskId};
use nix::errno::Errno;
use nix::sys::uio::pread;

use super::own_log::OwnLog;
use super::parts::Parts;
use super::sink::Sink;
use super::there::{Brought, Checking, There};
use super::{ArrivedPack, Destination, ReceiveOrder, Refusal, TreeReply, nothing_unpacked};
use crate::baselines::{FileBaseline, Signing};
use crate::node::{Inbox, Node};
use crate::streams::Gone;
use crate::tree::{Changes, Notes, Proof, Zeros, refusal};
use crate::worker::part_of;

/// Starts the thread of a job that receives a stream, and makes it known. A peer chose its destination; where this node
/// fetches it, it is for a program. With `baselines`, the sender wants to know what there is already. It answers
/// `ReceiverOpened` first.
///
/// # Errors
/// When the system gives no thread.
pub fn start_joiner(
    node: &Arc<Node>,
    worker: u16,
    (job, attempt): (JobKey, u32),
    (destination, baselines): (Destination, bool),
) -> std::io::Result<()> {
    let (orders, received) = unbounded();
    let serial = node.next_serial();
    let former = node.receive_trees.take_ending(job);
    let shared = Arc::clone(node);
    let (Destination::Exported(path) | Destination::Local(path)) = &destination;
    let path = path.clone();
    let thread = thread::Builder::new().name(format!("join-{}", job.id)).spawn(move || {
        // It may remove a file of the same name. A panic of it is in the log.
        former.map(thread::JoinHandle::join);
        let log = OwnLog::new(&shared, job, &path);
        let reply = |result| {
            let reply = TreeReply::ReceiverOpened { job, result };
            log.hear(&reply);
            shared.post(worker, Inbox::Tree { serial, reply });
        };
        let (sink, former) = match Sink::open(&shared, (job, attempt), destination) {
            Ok(opened) => opened,
            Err(refusal) => {
                reply(Err(refusal));
                return answer_what_came_ahead(&shared, serial, &received);
            }
        };
        reply(Ok(()));
        let (may_know, former) = (former.is_some(), former.filter(|_| baselines));
        let (file, node) = (Arc::clone(sink.file()), Arc::clone(&shared));
        let target = (Arc::clone(&file), Proof::Blake3, Zeros::Written);
        let id = node.files.insert_target(target, b"stream", None, former.clone());
        let (parts, former) = (Parts::new(sink.parts_max()), former.map_or(Former::None, Former::Unsigned));
        let (sink, asked, left, ends) = (Some(sink), None, Left::Untold, false);
        let mut thread = Joining {
            node,
            worker,
            job,
            attempt,
            serial,
            path,
            sink,
            file,
            id,
            may_know,
            former,
            asked,
            parts,
            left,
            ends,
            log,
        };
        thread.run(&received);
    })?;
    node.receive_trees.insert(job, serial, orders, thread);
    Ok(())
}

/// Packs may have left before their sender heard that there is no place for the stream: the buffers that they lie in
/// are wanted again. Ends with the job.
fn answer_what_came_ahead(node: &Node, serial: u64, orders: &Receiver<ReceiveOrder>) {
    for order in orders {
        if let ReceiveOrder::Unpack { worker, task, pack, .. } = order {
            drop(pack);
            node.post(worker, Inbox::Tree { serial, reply: nothing_unpacked(task) });
        }
    }
}

/// What the stream will replace, where its sender wants to know of that.
enum Former {
    None,
    Unsigned(Arc<FileBaseline>),
    /// It is read between orders.
    Signing(Held, Signing),
    /// Whoever did not wait for the signature asks again.
    Signed(Held, Vec<u8>),
}

impl Former {
    fn held(&self) -> Held {
        match self {
            Self::None => Held::NOTHING,
            Self::Unsigned(former) => former.held(),
            Self::Signing(held, _) | Self::Signed(held, _) => *held,
        }
    }
}

/// What former attempts have left of the stream.
enum Left {
    /// Nothing was said of it.
    Untold,
    /// It is read between orders.
    Checking(Checking),
    /// It is right, or does not matter any more.
    Checked,
}

struct Joining {
    node: Arc<Node>,
    worker: u16,
    job: JobKey,
    attempt: u32,
    serial: u64,
    /// Where it goes, for people.
    path: Vec<u8>,
    /// None once it is finished.
    sink: Option<Sink>,
    file: Arc<OwnedFd>,
    id: FileId,
    /// The peer may hear of what has the stream's name already.
    may_know: bool,
    former: Former,
    /// The part that the sender waits with for the signature.
    asked: Option<u64>,
    parts: Parts,
    left: Left,
    /// All was sent: only what is left is still being read.
    ends: bool,
    log: OwnLog,
}

impl Joining {
    fn run(&mut self, orders: &Receiver<ReceiveOrder>) {
        loop {
            let (gone, settled) = match &self.sink {
                Some(Sink::Program { outlet, .. }) => (outlet.gone.clone(), never()),
                Some(Sink::File(_, settling)) => (never(), settling.settled.clone()),
                None => (never(), never()),
            };
            let reads = matches!(self.former, Former::Signing(..)) || matches!(self.left, Left::Checking(_));
            let at_once = if reads { after(Duration::ZERO) } else { never() };
            select! {
                recv(orders) -> order => match order {
                    Ok(ReceiveOrder::Abandon) => return,
                    Ok(order) => self.obey(order),
                    Err(_) => return self.leave(),
                },
                recv(settled) -> settled => match settled {
                    Ok((parts, Ok(()))) => parts.into_iter().for_each(|part| self.committed(part)),
                    Ok((_, Err(errno))) => self.give_up(refusal(errno, "flush it to disk", &self.path)),
                    Err(_) => self.give_up((Code::Io, LOST.to_owned())),
                },
                recv(gone) -> gone => match gone {
                    Ok(gone) => self.program_has(gone),
                    // It has said its last word, which ended the job.
                    Err(_) => self.sink = None,
                },
                recv(at_once) -> _ => match &self.former {
                    Former::Signing(..) => self.sign_on(),
                    Former::None | Former::Unsigned(_) | Former::Signed(..) => self.check_on(),
                },
            }
        }
    }

    /// The attempt was interrupted: the next one finds what is there.
    fn leave(&mut self) {
        if let Some(Sink::File(joined, _)) = self.sink.take() {
            joined.leave();
        }
    }

    /// Nothing becomes of the stream. Who sends it hears that now, and not when all the rest has come as well.
    fn give_up(&mut self, refusal: Refusal) {
        if refusal.0 == Code::NoSpace {
            // What is there stays until there is room for the rest.
            self.leave();
        }
        (self.sink, self.left) = (None, Left::Checked);
        self.abort(refusal);
    }

    /// The engine gives a job up whose tree cannot be had, at any time.
    fn abort(&self, refusal: Refusal) {
        let (job, result) = (self.job, Err(refusal));
        self.reply(self.worker, TreeReply::ReceiverOpened { job, result });
    }

    fn reply(&self, worker: u16, reply: TreeReply) {
        self.log.hear(&reply);
        self.node.post(worker, Inbox::Tree { serial: self.serial, reply });
    }

    fn obey(&mut self, order: ReceiveOrder) {
        match order {
            ReceiveOrder::Unpack { worker, task, attempt, pack } => {
                let pack = Some(pack).filter(|_| attempt == self.attempt);
                let reply = pack.map_or_else(|| nothing_unpacked(task), |pack| self.unpack(task, pack));
                self.reply(worker, reply);
            }
            ReceiveOrder::Commit { object, digest, verify } => {
                match (self.verify(object, digest, verify), StreamPart::new(object)) {
                    (Ok(()), Some(part)) => self.complete(part),
                    // The sender of a file has it still, for another attempt.
                    (Err(text), _) => self.abort((Code::Again, text)),
                    (Ok(()), None) => {}
                }
            }
            ReceiveOrder::Discard { text, .. } => {
                self.give_up((Code::Io, format!("a part of the stream is lost: {text}")));
            }
            ReceiveOrder::Finish => self.finish(),
            ReceiveOrder::Sign { object, seed } => {
                self.asked = Some(object);
                if let Former::Unsigned(former) = &self.former {
                    self.former = Former::Signing(former.held(), Signing::new(Arc::clone(former), seed));
                }
                self.tell_signature();
            }
            ReceiveOrder::Abandon => {}
        }
    }

    /// Reads the former file on.
    fn sign_on(&mut self) {
        self.former = match std::mem::replace(&mut self.former, Former::None) {
            Former::Signing(held, mut signing) => match signing.go_on() {
                Ok(true) => Former::Signing(held, signing),
                Ok(false) => Former::Signed(held, signing.finish()),
                Err(error) => {
                    tracing::debug!(%error, "what is replaced cannot be signed");
                    Former::Signed(held, Vec::new())
                }
            },
            other => other,
        };
        self.tell_signature();
    }

    fn tell_signature(&mut self) {
        if let Former::Signed(_, signature) = &self.former
            && let Some(object) = self.asked.take()
        {
            let signature = signature.clone();
            self.reply(self.worker, TreeReply::Signed { job: self.job, object, signature });
        }
    }

    /// Reads on what former attempts have left.
    fn check_on(&mut self) {
        let Left::Checking(checking) = &mut self.left else { return };
        match checking.go_on() {
            Ok(true) => {}
            Ok(false) if checking.is_right() => {
                self.left = Left::Checked;
                if self.ends {
                    self.finish();
                }
            }
            Ok(false) => {
                self.give_up(self.lost(Code::Integrity, "what is there of its beginning is not what came"));
            }
            Err(error) => {
                let why = format!("what is there of its beginning cannot be read again ({error})");
                self.give_up(self.lost(Code::Io, &why));
            }
        }
    }

    fn lost(&self, code: Code, why: &str) -> Refusal {
        let path = String::from_utf8_lossy(&self.path);
        let way_out = "a stream can be read only once: start it again from its beginning";
        (code, format!("{path}: {why}; {way_out}"))
    }

    /// Former attempts have brought `there`, and this one brings `again` once more.
    fn go_on(&mut self, there: There, again: BTreeSet<StreamPart>) -> Result<(), Refusal> {
        let (Some(Sink::File(joined, _)), Left::Untold) = (&mut self.sink, &self.left) else {
            // The pack has come twice. A program gets all from one attempt.
            return Ok(());
        };
        let file = if joined.is_left() {
            Arc::clone(&self.file)
        } else {
            // Who was ended between its last two words has named it already.
            let end = self.parts.end.filter(|_| self.may_know);
            let Some(placed) = end.and_then(|end| joined.placed(&end)) else {
                return Err(self.lost(Code::NotFound, "nothing is there any more of its beginning"));
            };
            self.sink = None;
            Arc::new(placed)
        };
        let brought = Brought::new(there.bytes, again);
        self.parts.go_on(brought.clone())?;
        self.left = Left::Checking(Checking::new(file, brought, there));
        Ok(())
    }

    fn unpack(&mut self, task: TaskId, pack: ArrivedPack) -> TreeReply {
        let mut opened = Vec::new();
        let baseline = self.former.held();
        let result = open_pack(&pack.bytes).map_err(damaged).and_then(|(digest, entries)| {
            if digest.is_some_and(|digest| blake3::hash(entries) != *digest) {
                return Err((Code::Integrity, "a pack was damaged on its way".to_owned()));
            }
            let (mut there, mut again) = (None, BTreeSet::new());
            for entry in Pack::new(entries) {
                let entry = entry.map_err(damaged)?;
                let (size, held) = (entry.header.size, Vec::new());
                if entry.header.object == STREAM_THERE {
                    there = There::of(&entry);
                    let (object, place, baseline) = (STREAM_THERE, Place::Held, Held::NOTHING);
                    opened.push(OpenedObject { object, place, size, held, baseline });
                } else if let Some((part, is_wanted)) = self.parts.announce(&entry)? {
                    again.insert(part);
                    let place = if is_wanted { Place::Open(part_of(self.id, part)) } else { Place::Held };
                    opened.push(OpenedObject { object: part.number(), place, size, held, baseline });
                }
            }
            there.map_or(Ok(()), |there| self.go_on(there, again))
        });
        let entries = opened.len() as u64;
        TreeReply::Unpacked { task, entries, bytes: 0, opened, failures: 0, fatal: result.err() }
    }

    fn verify(&self, object: u64, digest: Hash, verify: bool) -> Result<(), String> {
        let part = StreamPart::new(object).and_then(|part| Some((part, self.parts.open.get(&part)?)));
        let Some((part, size)) = part.filter(|_| verify) else { return Ok(()) };
        let mut bytes = vec![0; *size as usize];
        match read_at(&self.file, &mut bytes, part.start()) {
            Ok(()) if *blake3::hash(&bytes).as_bytes() == digest => Ok(()),
            Ok(()) => Err("a part of the stream is not what was received".to_owned()),
            Err(error) => Err(format!("a part of the stream cannot be read again: {error}")),
        }
    }

    /// A part is there and verified. The sender hears of it when it is durable; or when a program has it, which gets it in
    /// its turn: so it sends no more than the program takes.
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

    fn program_has(&mut self, gone: Gone) {
        match gone {
            Gone::Part(part) => {
                if let Some(Sink::Program { spool, .. }) = &self.sink {
                    spool.release(part);
                }
                self.committed(part);
            }
            Gone::End => self.finished(Ok(Notes::default())),
            Gone::Broken(text) => {
                self.abort((Code::Io, format!("the stream was not taken to its end: {text}")));
            }
        }
    }

    fn finish(&mut self) {
        self.ends = true;
        if matches!(self.left, Left::Checking(_)) {
            return;
        }
        match (self.parts.whole(), &mut self.sink) {
            (Err(refusal), sink) => {
                *sink = None;
                self.finished(Err(refusal));
            }
            // It says when it has all.
            (Ok(_), Some(Sink::Program { outlet, .. })) => outlet.end(),
            (Ok(end), sink) => {
                let result = match sink.take() {
                    Some(Sink::File(joined, _)) => joined.finish(&end).inspect(|_| self.note(&end)),
                    Some(Sink::Program { .. }) | None => Ok(Notes::default()),
                };
                self.finished(result.map_err(|error| (error.code(), error.to_string())));
            }
        }
    }

    /// The peer may send differences to it the next time.
    fn note(&self, end: &EntryHeader) {
        if let Some(peer) = self.node.identity(self.job.peer) {
            let came = (end.size, (end.mtime_s, i64::from(end.mtime_ns)));
            self.node.stock.note_unhashed(peer, &self.file, came);
            self.node.stock.save();
        }
    }

    fn finished(&self, result: Result<Notes, Refusal>) {
        let (job, text, mut changes) = (self.job, String::new(), Vec::new());
        let result = result.map(|notes| {
            if !notes.as_str().is_empty() {
                let mut noted = Changes::default();
                noted.notes = notes;
                changes = noted.to_bytes();
            }
        });
        self.reply(self.worker, TreeReply::Finished { job, result, failures: 0, text, changes });
    }
}

impl Drop for Joining {
    fn drop(&mut self) {
        if let Some(reason) = self.node.files.lacks_room(self.id) {
            self.log.ends(Code::NoSpace, &reason);
        }
        self.node.files.remove(self.id);
        self.node.close_files();
    }
}

/// Only a panic ends the thread that flushes without a word.
const LOST: &str = "a thread of the stream was lost: see the log of the peer's dataplane";

/// Fills `bytes` from `offset`. It must not duplicate the descriptor: closing the duplicate would consume a late write
/// error that the final `close` has to report.
pub(super) fn read_at(file: &OwnedFd, bytes: &mut [u8], offset: u64) -> std::io::Result<()> {
    let mut filled = 0;
    while filled < bytes.len() {
        match pread(file, &mut bytes[filled..], (offset + filled as u64) as i64) {
            Ok(0) => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

fn damaged(error: dwcp_abi::codec::CodecError) -> Refusal {
    (Code::Protocol, format!("malformed pack: {error}"))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use dwcp_engine::{Leftovers, Owner, PeerId};
    use dwcp_sys::proactor::{BufferId, Options, Proactor, Span};

    use super::*;
    use crate::jobs::Taken;

    /// It lies in a buffer of the worker until it is answered.
    #[test]
    fn what_came_before_a_refusal_is_answered() {
        let space = tempfile::tempdir().unwrap();
        let node = Node::alone(space.path());
        let proactor = Proactor::open(&Options { large_count: 1, ..Options::default() }).unwrap();
        let (inbox, heard) = unbounded();
        node.add_worker(inbox, proactor.waker());
        let job = JobKey { peer: PeerId(1), owner: Owner::Remote, id: 1 };
        let bytes = proactor.share(Span { buffer: BufferId(0), start: 0, length: 0 });
        let pack = ArrivedPack { bytes, checksum: None };
        let order = ReceiveOrder::Unpack { worker: 0, task: TaskId(7), attempt: 1, pack };
        assert_eq!(node.receive_trees.unpack(job, order, Some(Instant::now())), Taken::Yes);
        let nowhere = Destination::Exported(b"nowhere".to_vec());
        start_joiner(&node, 0, (job, 1), (nowhere, false)).unwrap();
        let next = || match heard.recv_timeout(Duration::from_secs(30)) {
            Ok(Inbox::Tree { reply, .. }) => reply,
            _ => panic!("nobody answers"),
        };
        assert!(matches!(next(), TreeReply::ReceiverOpened { result: Err(_), .. }));
        assert!(matches!(next(), TreeReply::Unpacked { task: TaskId(7), .. }));
        node.receive_trees.remove(job, Leftovers::Remove);
    }
}
