//! The thread of a receiving job: puts packs in place, and objects once they are complete. Files that are there already
//! and have to be read for that are read between orders, a part at a time, so that they hold up nothing else.
mod objects;

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver as Orders, TryRecvError, unbounded};
use dwcp_abi::wire::{Code, Held};
use dwcp_engine::{FileId, Hash, JobKey, OpenedObject, Place, TaskId};
use dwcp_hde::id_of_digest;

use super::backup_dir::BackupRequest;
use super::here::Here;
use super::own_log::OwnLog;
use super::pins::{Attempt, destination_root, release_destination};
use super::{ArrivedPack, FAILURE_LINES_MAX, ReceiveOrder, Refusal, TreeReply, add_line};
use crate::node::{Inbox, Node};
use crate::stalls::ThreadWatch;
use crate::tree::{
    AskedNames, BYTES_PER_FLUSH_MAX, Failure, Filters, Offered, Options, Proof, Receiver, Root, TreeError,
    Unpacked, failure_line, line_of,
};
use objects::Reading;

/// Where a job's entries go.
#[derive(Debug)]
pub enum Destination {
    /// The peer chose it: below an export.
    Exported(Vec<u8>),
    /// The local operator chose it.
    Local(Vec<u8>),
}

/// What a receiving job's thread is made with.
#[derive(Debug)]
pub struct ReceiveTree {
    /// The job.
    pub job: JobKey,
    /// Its attempt: packs of another one are not for this tree.
    pub attempt: u32,
    /// Where to.
    pub destination: Destination,
    /// What may arrive.
    pub asked: AskedNames,
    /// What is spared where it deletes.
    pub filters: Filters,
    /// The value of `--backup-dir`; empty = none.
    pub backup_dir: Vec<u8>,
    /// How it is received.
    pub options: Options,
}

/// Starts the thread of a job and makes it known. It answers `ReceiverOpened` first.
///
/// # Errors
/// When the system gives no thread.
pub fn start_receiver(node: &Arc<Node>, worker: u16, tree: ReceiveTree) -> std::io::Result<()> {
    let (orders, received) = unbounded();
    let (job, attempt, tells_changes) = (tree.job, tree.attempt, tree.options.delete || tree.options.dry_run);
    let (serial, proof) = (node.next_serial(), tree.options.proof);
    let former = node.receive_trees.take_ending(job);
    let shared = Arc::clone(node);
    let thread = thread::Builder::new().name(format!("store-{}", job.id)).spawn(move || {
        // It removes files that have the same names as ours. A panic of it is in the log.
        former.map(thread::JoinHandle::join);
        let watch = shared.stalls.watch_thread(job);
        let (Destination::Exported(path) | Destination::Local(path)) = &tree.destination;
        let log = OwnLog::new(&shared, job, path);
        let (receiver, may_read, result) = match open(&shared, tree) {
            Ok((receiver, may_read)) => (Some(receiver), may_read, Ok(())),
            Err(refusal) => (None, false, Err(refusal)),
        };
        let mut thread = Store {
            node: shared,
            worker,
            job,
            attempt,
            serial,
            receiver,
            here: Here::new(job, may_read),
            tells_changes,
            proof,
            files: HashMap::new(),
            readings: Vec::new(),
            lines: Vec::new(),
            failures: 0,
            log,
            watch,
        };
        thread.reply(worker, TreeReply::ReceiverOpened { job, result });
        thread.run(&received);
    })?;
    node.receive_trees.insert(job, serial, orders, thread);
    Ok(())
}

/// The receiver, and whether the peer may read what is there.
fn open(node: &Node, tree: ReceiveTree) -> Result<(Receiver, bool), Refusal> {
    // A fetch must ask for owners to get file capabilities, as it must to get set-user-ID bits.
    let wants_privileged = tree.options.owner || matches!(tree.destination, Destination::Exported(_));
    let (Destination::Exported(name) | Destination::Local(name)) = &tree.destination;
    let name = name.clone();
    let (root, may_read, privileged) = match tree.destination {
        Destination::Exported(path) => {
            let (plan, peer) = (node.plan(), node.peer_name(tree.job.peer));
            let (root, privileged) = plan.destination(&peer, &path)?;
            (root, plan.source(&peer, &path).is_ok(), privileged)
        }
        // The operator has asked for what the peer sends.
        Destination::Local(destination) => (Root::Local { destination }, true, true),
    };
    let attempt = Attempt { job: tree.job, number: tree.attempt, deletes: tree.options.delete };
    let destination = destination_root(&name, &root)?;
    let missing_mounts = attempt.verify_destination(node, &destination)?;
    let refused = !privileged && tree.options.needs_privilege();
    let options = if privileged { tree.options } else { tree.options.unprivileged() };
    let tag = node.job_tag(tree.job);
    let abandoned_before = node.clock.abandoned_before();
    if let Some(time) = abandoned_before {
        node.first_seen.forget_before(time);
    }
    let placed_since = node.first_seen.attempt(tag, tree.attempt);
    let patches = options.baselines
        && node.first_seen.takes_patches(tag, tree.attempt)
        && node.takes_patches(tree.job.peer);
    let options = Options { placed_since, abandoned_before, write_only: !may_read, patches, ..options };
    let mut receiver =
        Receiver::open(root, tag, options).map_err(|error| (error.code(), error.to_string()))?;
    if !tree.backup_dir.is_empty() {
        let (replaces_file, journal) = (receiver.replaces_file(), attempt.files(node).journal());
        let request = BackupRequest {
            job: tree.job,
            destination: &destination,
            replaces_file,
            path: &tree.backup_dir,
            journal,
        };
        receiver =
            receiver.backing_up(request.resolve(node)?).map_err(|error| (error.code(), error.to_string()))?;
    }
    receiver = receiver.avoiding(missing_mounts);
    if refused {
        receiver.note(UNPRIVILEGED);
    }
    if privileged && wants_privileged {
        receiver.allow_privileged_attributes();
    }
    if options.delete {
        receiver.count_changes(node.first_seen.changes_path(tag));
    }
    Ok((receiver.taking(tree.asked).sparing(tree.filters).spilling_to(&node.streams), may_read))
}

struct Store {
    node: Arc<Node>,
    worker: u16,
    job: JobKey,
    attempt: u32,
    serial: u64,
    receiver: Option<Receiver>,
    here: Here,
    /// The job's end says what was changed.
    tells_changes: bool,
    proof: Proof,
    files: HashMap<u64, (FileId, Arc<OwnedFd>, u64)>,
    /// Of objects that are not over. The receiver has those that wait for a name among its open ones, and bounds them
    /// together.
    readings: Vec<Reading>,
    lines: Vec<String>,
    failures: u64,
    log: OwnLog,
    watch: ThreadWatch,
}

impl Store {
    fn run(&mut self, orders: &Orders<ReceiveOrder>) {
        let mut next = self.watch.idle(|| orders.recv().ok());
        while let Some(order) = next.take() {
            match order {
                ReceiveOrder::Unpack { worker, task, attempt, pack } => {
                    next = self.unpack_many((worker, task, attempt, pack), orders);
                }
                ReceiveOrder::Commit { object, digest, verify } => self.commit(object, digest, verify),
                ReceiveOrder::Sign { object, seed } => self.sign(object, seed),
                ReceiveOrder::Discard { object, text, left_out } => self.discard(object, &text, left_out),
                ReceiveOrder::Finish => self.finish(),
                ReceiveOrder::Abandon => {
                    self.readings.clear();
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
            if next.is_none() {
                next = self.next(orders);
            }
        }
        for (file, _, _) in self.files.values() {
            if let Some(reason) = self.node.files.lacks_room(*file) {
                self.log.ends(Code::NoSpace, &reason);
            }
            self.node.files.remove(*file);
        }
        self.node.close_files();
    }

    /// Removes the records that only a later attempt needs.
    fn forget(&self) {
        self.node.first_seen.forget(self.node.job_tag(self.job));
        release_destination(&self.node, self.job);
    }

    /// The next order. One may always be waiting, so some is read before each; where none is, all that is to be read.
    fn next(&mut self, orders: &Orders<ReceiveOrder>) -> Option<ReceiveOrder> {
        while !self.readings.is_empty() {
            self.read_on();
            match orders.try_recv() {
                Ok(order) => return Some(order),
                Err(TryRecvError::Disconnected) => return None,
                Err(TryRecvError::Empty) => {}
            }
        }
        self.watch.idle(|| orders.recv().ok())
    }

    fn reply(&self, worker: u16, reply: TreeReply) {
        self.log.hear(&reply);
        self.node.post(worker, Inbox::Tree { serial: self.serial, reply });
    }

    /// Unpacks a pack and those that wait behind it, with one flush for all of them, unless they bring very much. The
    /// first other order that was met is handed back.
    fn unpack_many(&mut self, first: Pack, orders: &Orders<ReceiveOrder>) -> Option<ReceiveOrder> {
        let mut staged = Vec::with_capacity(PACKS_PER_FLUSH_MAX);
        let mut other = None;
        staged.push(self.stage(first));
        while staged.len() < PACKS_PER_FLUSH_MAX && bytes_of(&staged) < BYTES_PER_FLUSH_MAX && other.is_none()
        {
            match orders.try_recv() {
                Ok(ReceiveOrder::Unpack { worker, task, attempt, pack }) => {
                    staged.push(self.stage((worker, task, attempt, pack)));
                }
                Ok(order) => other = Some(order),
                Err(_) => break,
            }
        }
        let published = self.receiver.as_mut().map_or(Ok(Vec::new()), Receiver::publish);
        let fatal = match published {
            Ok(failures) => {
                let failed: Vec<OpenedObject> =
                    failures.into_iter().filter_map(|failure| self.failed(failure)).collect();
                debug_assert!(failed.is_empty(), "objects are committed, not published");
                None
            }
            Err(error) => Some((error.code(), error.to_string())),
        };
        for (worker, mut reply) in staged {
            if let (TreeReply::Unpacked { fatal: slot @ None, .. }, Some(fatal)) = (&mut reply, &fatal) {
                *slot = Some(fatal.clone());
            }
            self.reply(worker, reply);
        }
        other
    }

    fn stage(&mut self, (worker, task, attempt, pack): Pack) -> (u16, TreeReply) {
        let receiver = self.receiver.as_mut().filter(|_| attempt == self.attempt);
        let ArrivedPack { bytes, checksum } = pack;
        let staged = receiver.map_or(Ok(Unpacked::default()), |receiver| receiver.stage(&bytes, checksum));
        // The buffer is used again as soon as the answer is heard.
        drop(bytes);
        let reply = match staged {
            Ok(unpacked) => {
                let failures = unpacked.failures.len() as u64;
                let mut opened = Vec::new();
                for object in unpacked.opened {
                    opened.extend(self.place(object));
                }
                for failure in unpacked.failures {
                    opened.extend(self.failed(failure));
                }
                let Offered { question, missing, held, .. } = unpacked.offered;
                if question != 0 {
                    self.reply(self.worker, TreeReply::Wanted { job: self.job, question, missing, held });
                }
                let in_vain = unpacked.sent_in_vain;
                let entries = unpacked.entries + unpacked.lost + in_vain.files;
                let bytes = unpacked.bytes + in_vain.bytes;
                TreeReply::Unpacked { task, entries, bytes, opened, failures, fatal: None }
            }
            Err(error) => {
                if error.code() == Code::Again {
                    // The next attempt gets whole what did not fit.
                    self.node.first_seen.note_mismatch(self.node.job_tag(self.job));
                }
                let fatal = Some((error.code(), error.to_string()));
                let (opened, failures) = (Vec::new(), 0);
                TreeReply::Unpacked { task, entries: 0, bytes: 0, opened, failures, fatal }
            }
        };
        (worker, reply)
    }

    /// Notes a failure; one of an object must be answered, so that the sender does not wait for it.
    fn failed(&mut self, failure: Failure) -> Option<OpenedObject> {
        self.failures += 1;
        add_line(&mut self.lines, failure.line());
        let place = Place::Refused(failure.code);
        failure.object.map(|object| OpenedObject {
            object,
            place,
            size: 0,
            held: Vec::new(),
            baseline: Held::NOTHING,
        })
    }

    fn commit(&mut self, object: u64, digest: Hash, verify: bool) {
        let Some(receiver) = &mut self.receiver else { return };
        let path = receiver.path(object).unwrap_or_default().to_vec();
        let known = self.files.remove(&object);
        self.readings.retain(|reading| reading.object() != object);
        let verified = match &known {
            Some((_, file, size)) if verify => verify_file(file, *size, (self.proof, digest)),
            _ => Ok(()),
        };
        let result = verified.and_then(|()| {
            receiver.commit(object).map_err(|error: TreeError| (error.code(), error.to_string()))
        });
        if let Err((_, text)) = &result {
            receiver.discard(object);
            self.failures += 1;
            add_line(&mut self.lines, failure_line(&path, text, false));
        }
        if let Some((file, descriptor, _)) = known {
            self.node.files.remove(file);
            if result.is_ok() {
                let content = (self.proof == Proof::Blake3).then(|| id_of_digest(&digest));
                if let Some(content) = content {
                    self.node.contents.note(&descriptor, content);
                }
                if let Some(peer) = self.node.identity(self.job.peer) {
                    self.node.stock.note(peer, &descriptor, content);
                }
            }
        }
        self.reply(self.worker, TreeReply::Committed { job: self.job, object, result });
    }

    fn discard(&mut self, object: u64, text: &str, is_left_out: bool) {
        if let Some((file, _, _)) = self.files.remove(&object) {
            self.node.files.remove(file);
        }
        // A peer may give up one after the other, each with files that are long to sign.
        self.readings.retain(|reading| reading.object() != object);
        self.failures += 1;
        let Some(receiver) = &mut self.receiver else { return };
        let path = if is_left_out { receiver.leave_out(object) } else { receiver.discard(object) };
        if let Some(path) = path {
            add_line(&mut self.lines, line_of(&path, text, is_left_out));
        }
    }

    fn finish(&mut self) {
        let Some(receiver) = self.receiver.take() else { return };
        self.readings.clear();
        let mut changes = Vec::new();
        let (result, failed) = match receiver.finish() {
            Ok(totals) => {
                let failed = totals.failed_at_end;
                if self.tells_changes || !totals.changes.notes.as_str().is_empty() {
                    changes = totals.changes.to_bytes();
                }
                // These may explain why nothing was deleted, so earlier lines make room for some of them.
                self.lines.truncate(FAILURE_LINES_MAX - totals.failures.len().min(2));
                for failure in totals.failures {
                    add_line(&mut self.lines, failure.line());
                }
                self.forget();
                (Ok(()), failed)
            }
            Err(error) => (Err((error.code(), error.to_string())), 0),
        };
        let (job, failures, text) = (self.job, self.failures + failed, self.lines.join("\n"));
        self.reply(self.worker, TreeReply::Finished { job, result, failures, text, changes });
        self.node.stock.save();
    }
}

const UNPRIVILEGED: &str = "owners, set-user-ID bits and devices are not taken over: the export is not `privileged` (see \
    `exports` at the receiver)";
/// Packs that one flush makes durable.
const PACKS_PER_FLUSH_MAX: usize = 32;
/// A pack with the worker that it came to, its task there, and the attempt that it is of.
type Pack = (u16, TaskId, u32, ArrivedPack);

/// What is in the files that packs have brought.
fn bytes_of(staged: &[(u16, TreeReply)]) -> u64 {
    let bytes = staged.iter().map(|(_, reply)| match reply {
        TreeReply::Unpacked { bytes, .. } => *bytes,
        _ => 0,
    });
    bytes.sum()
}

/// The answer about a pack that belongs to no job, or to another attempt.
pub fn nothing_unpacked(task: TaskId) -> TreeReply {
    TreeReply::Unpacked { task, entries: 0, bytes: 0, opened: Vec::new(), failures: 0, fatal: None }
}

/// Reads a file again: what lies there must be what was hashed when it was written.
fn verify_file(file: &Arc<OwnedFd>, size: u64, (proof, expected): (Proof, Hash)) -> Result<(), Refusal> {
    let digest = proof
        .of_file(file, size)
        .map_err(|errno| (Code::Io, format!("reading a partial object again failed: {}", errno.desc())))?;
    if digest == Some(expected) {
        return Ok(());
    }
    Err((
        Code::Integrity,
        "an object on disk is not what was received: look for failing memory or storage, or a source that \
            changed meanwhile"
            .to_owned(),
    ))
}
