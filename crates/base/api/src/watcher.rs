//! The client's side of the connection to a watcher ([`dwcp_abi::ipc::WatchEvent`]). Control and the command use it to
//! run a watch; other programs store a watch with [`crate::client::Client::create_watch`].
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::path::Path;

use dwcp_abi::codec::{CodecError, Encoded};
use dwcp_abi::ipc::{
    self, LongBytes, NO_DELETE_LIMIT, PATHS_SOCKET, PathRequest, WATCH_MESSAGE_BYTES_MAX, WatchAnswer,
    WatchEvent, WatchStart, WatchedRuleFile, strings,
};
use dwcp_abi::wire::{DESTINATION_CHANGED, ListRecord, RuleAction, SyncRule};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::{CauseKind, ChangeBatch, Filter, SafeguardedRequest, Transfer, TransferState};

/// A running watcher, which ends when this is dropped.
#[derive(Debug)]
pub struct Watcher {
    socket: UnixStream,
    checkpoint_s: Option<i64>,
    /// The start of the next message.
    unread: Vec<u8>,
    has_limit: bool,
    has_new_rules: bool,
}

/// How a watcher starts.
#[derive(Debug, Clone, Copy, Default)]
pub struct Start<'a> {
    /// The last [`Event::Pinned`]; empty for a new watch.
    pub pins: &'a [u8],
    /// The last [checkpoint](Watcher::checkpoint_s) of an earlier watcher.
    pub checkpoint_s: Option<i64>,
    /// The client can run batches [aside](ChangeBatch::is_aside), and answers with [`Watcher::report`].
    pub runs_aside: bool,
    /// No batch starts while a changed file is open for writing.
    pub awaits_writers: bool,
}

/// What a watcher needs to know about the end of a batch's transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchEnd {
    outcome: ipc::BatchOutcome,
    deleted: u64,
}

impl BatchEnd {
    /// The end of this transfer.
    #[must_use]
    pub fn of(transfer: &Transfer) -> Self {
        let is = |kind| transfer.cause.iter().chain(&transfer.failure_causes).any(|cause| cause.kind == kind);
        // A transfer that has run also counts as failed if none of its entries has arrived. Its error is then that of an entry.
        let has_run = transfer.state == TransferState::Partial
            || transfer.state == TransferState::Failed
                && transfer.cause.is_some()
                && transfer.cause.as_ref() == transfer.failure_causes.first();
        let outcome = if transfer.state == TransferState::Done {
            ipc::BatchOutcome::Done
        } else if is(CauseKind::DestinationChanged) {
            ipc::BatchOutcome::DestinationChanged
        } else if is(CauseKind::MaxDelete) {
            ipc::BatchOutcome::OverMaxDelete
        } else if has_run {
            ipc::BatchOutcome::Partial
        } else {
            ipc::BatchOutcome::Failed
        };
        Self { outcome, deleted: transfer.changes.as_ref().map_or(0, |changes| changes.deleted) }
    }

    /// The number of entries that the transfer has deleted.
    #[must_use]
    pub const fn deleted(self) -> u64 {
        self.deleted
    }

    /// Adds the deletions of earlier transfers, which the watcher has not counted.
    #[must_use]
    pub const fn after_deleting(self, count: u64) -> Self {
        Self { deleted: self.deleted.saturating_add(count), ..self }
    }

    /// Whether everything, something or nothing has arrived.
    #[must_use]
    pub const fn outcome(self) -> BatchOutcome {
        match self.outcome {
            ipc::BatchOutcome::Done => BatchOutcome::Done,
            ipc::BatchOutcome::Partial | ipc::BatchOutcome::OverMaxDelete => BatchOutcome::Partial,
            ipc::BatchOutcome::Failed | ipc::BatchOutcome::DestinationChanged => BatchOutcome::Failed,
        }
    }

    /// Whether the receiver does not have the watch's destination.
    #[must_use]
    pub fn is_destination_changed(self) -> bool {
        self.outcome == ipc::BatchOutcome::DestinationChanged
    }
}

impl From<BatchOutcome> for BatchEnd {
    fn from(outcome: BatchOutcome) -> Self {
        let outcome = match outcome {
            BatchOutcome::Done => ipc::BatchOutcome::Done,
            BatchOutcome::Partial => ipc::BatchOutcome::Partial,
            BatchOutcome::Failed => ipc::BatchOutcome::Failed,
        };
        Self { outcome, deleted: 0 }
    }
}

/// How a batch's transfer ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum BatchOutcome {
    /// Everything arrived.
    Done = ipc::BatchOutcome::Done as u8,
    /// Some entries failed.
    Partial = ipc::BatchOutcome::Partial as u8,
    /// The transfer failed as a whole, or did not start.
    Failed = ipc::BatchOutcome::Failed as u8,
}

impl BatchOutcome {
    /// All outcomes.
    pub const ALL: &'static [Self] = &[Self::Done, Self::Partial, Self::Failed];
}

/// A message from a watcher.
#[derive(Debug)]
pub enum Event {
    /// The identity of the sources, for the next [`Watcher::start`]. It needs an answer.
    Pinned(Vec<u8>),
    /// Changes to send. They need an answer.
    Batch(ChangeBatch),
    /// The watcher waits for changes.
    Waiting {
        /// Failed changes also wait for a retry.
        has_retries: bool,
    },
    /// The watcher sends nothing until this cause is gone.
    Suspended(String),
    /// Some changes wait, or will be missed, for this reason.
    Warning(String),
}

impl Watcher {
    /// Starts a watcher in the dataplane that has this runtime directory. `id` identifies it in the log.
    ///
    /// # Errors
    /// The system's error.
    pub async fn in_dataplane(
        runtime: &Path,
        id: u64,
        request: &SafeguardedRequest,
        pins: &[u8],
    ) -> io::Result<Self> {
        Self::resume_in_dataplane(runtime, id, request, pins, None).await
    }

    /// Like [`Self::in_dataplane`], with the last [checkpoint](Self::checkpoint_s) of an earlier watcher.
    ///
    /// # Errors
    /// The system's error.
    pub async fn resume_in_dataplane(
        runtime: &Path,
        id: u64,
        request: &SafeguardedRequest,
        pins: &[u8],
        checkpoint_s: Option<i64>,
    ) -> io::Result<Self> {
        Self::connect(runtime, id, request, Start { pins, checkpoint_s, ..Start::default() }).await
    }

    /// Like [`Self::in_dataplane`], with all settings.
    ///
    /// # Errors
    /// The system's error.
    pub async fn connect(
        runtime: &Path,
        id: u64,
        request: &SafeguardedRequest,
        start: Start<'_>,
    ) -> io::Result<Self> {
        let mut socket = UnixStream::connect(runtime.join(PATHS_SOCKET)).await?;
        socket.write_all(&framed(&PathRequest::Watch(id), 0)?).await?;
        Self::open(socket, request, start).await
    }

    /// Starts the watcher at the other end of a socket. `pins` is empty for a new watch.
    ///
    /// # Errors
    /// The system's error.
    pub async fn start(socket: UnixStream, request: &SafeguardedRequest, pins: &[u8]) -> io::Result<Self> {
        Self::open(socket, request, Start { pins, ..Start::default() }).await
    }

    /// Like [`Self::start`], with all settings.
    ///
    /// # Errors
    /// The system's error.
    pub async fn open(
        mut socket: UnixStream,
        request: &SafeguardedRequest,
        start: Start<'_>,
    ) -> io::Result<Self> {
        let Start { pins, checkpoint_s, runs_aside, awaits_writers } = start;
        let mut rule_files = Vec::new();
        for file in &request.rule_files {
            let path = file.path.as_bytes();
            rule_files.extend(encoded(&WatchedRuleFile { path, checksum: file.checksum }, path.len())?);
        }
        let counterpart = [request.peer.as_bytes(), b":", request.destination.as_bytes()].concat();
        let mut sources = Vec::new();
        for source in &request.sources {
            sources.extend(encoded(&source.as_bytes(), source.as_bytes().len())?);
        }
        let rules = rules(&request.sync, &request.options)?;
        let start = WatchStart {
            deletes: request.options.delete,
            one_file_system: request.options.one_file_system,
            sources: LongBytes(&sources),
            rules: LongBytes(&rules),
            pins: LongBytes(pins),
            rescan_interval_s: request.rescan_interval_seconds.unwrap_or(RESCAN_INTERVAL_S),
            checkpoint_s: checkpoint_s.unwrap_or(0),
            rule_files: LongBytes(&rule_files),
            counterpart: &counterpart,
            max_delete: request.safeguards.max_delete.unwrap_or(NO_DELETE_LIMIT),
            runs_aside,
            awaits_writers,
        };
        let payload_bytes = sources.len() + rules.len() + pins.len() + rule_files.len() + counterpart.len();
        socket.write_all(&framed(&start, payload_bytes)?).await?;
        Ok(Self {
            socket,
            checkpoint_s,
            unread: Vec::new(),
            has_limit: request.safeguards.max_delete.is_some(),
            has_new_rules: false,
        })
    }

    /// The time, in seconds since 1970, before which every change has arrived or was reported as failed. Each
    /// [`Event::Waiting`] updates it.
    #[must_use]
    pub fn checkpoint_s(&self) -> Option<i64> {
        self.checkpoint_s
    }

    /// Whether the last message was an [`Event::Suspended`] because of a changed rule file. The unfinished transfers must
    /// then be cancelled, because they have the old rules.
    #[must_use]
    pub fn has_new_rules(&self) -> bool {
        self.has_new_rules
    }

    /// Waits for the next message. No message is lost if this future is dropped.
    ///
    /// # Errors
    /// The system's error, or `InvalidData` for a malformed message.
    pub async fn next(&mut self) -> io::Result<Event> {
        let message = self.read_message().await?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let event = WatchEvent::decode(&message[4..]).map_err(invalid)?;
        self.has_new_rules = matches!(event, WatchEvent::RulesChanged(_));
        Ok(match event {
            WatchEvent::Pinned(pins) => Event::Pinned(pins.0.to_vec()),
            WatchEvent::Batch(batch) => {
                let paths: Result<_, _> =
                    strings(batch.paths.0).map(|path| path.map(<[u8]>::to_vec)).collect();
                let ipc::WatchBatch { kind, deletes, max_delete, is_aside, .. } = batch;
                let max_delete = self.has_limit.then_some(max_delete);
                Event::Batch(ChangeBatch {
                    kind,
                    paths: paths.map_err(invalid)?,
                    deletes,
                    max_delete,
                    is_aside,
                })
            }
            WatchEvent::Waiting(progress) => {
                self.checkpoint_s = Some(progress.checkpoint_s);
                Event::Waiting { has_retries: progress.has_retries }
            }
            WatchEvent::Suspended(reason) | WatchEvent::RulesChanged(reason) => {
                Event::Suspended(text(reason))
            }
            WatchEvent::Warning(warning) => Event::Warning(text(warning)),
        })
    }

    /// The next message with its length.
    async fn read_message(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(length) = self.unread.first_chunk().map(|length| u32::from_le_bytes(*length) as usize)
            {
                if length > WATCH_MESSAGE_BYTES_MAX {
                    return Err(io::Error::new(ErrorKind::InvalidData, "the watcher's message is too long"));
                }
                if self.unread.len() >= 4 + length {
                    let rest = self.unread.split_off(4 + length);
                    return Ok(std::mem::replace(&mut self.unread, rest));
                }
            }
            if self.socket.read_buf(&mut self.unread).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Answers a batch with the end of its transfer.
    ///
    /// # Errors
    /// The system's error.
    pub async fn report(&mut self, batch: &ChangeBatch, end: BatchEnd) -> io::Result<()> {
        let answer = WatchAnswer { outcome: end.outcome, is_aside: batch.is_aside, deleted: end.deleted };
        self.socket.write_all(&encoded(&answer, 0)?).await
    }

    /// Answers a batch, or confirms that the pins are stored.
    ///
    /// # Errors
    /// The system's error.
    pub async fn answer(&mut self, outcome: BatchOutcome) -> io::Result<()> {
        self.report(&ChangeBatch::EVERYTHING, outcome.into()).await
    }

    /// Answers a batch whose transfer failed because of [`crate::CauseKind::DestinationChanged`].
    ///
    /// # Errors
    /// The system's error.
    pub async fn answer_destination_changed(&mut self) -> io::Result<()> {
        let end = BatchEnd { outcome: ipc::BatchOutcome::DestinationChanged, deleted: 0 };
        self.report(&ChangeBatch::EVERYTHING, end).await
    }
}

/// A random key for [`SafeguardedRequest::in_watch`].
#[must_use]
pub fn new_key() -> u64 {
    // The standard library seeds its hashers from the system's random source.
    RandomState::new().hash_one(())
}

/// The path and the reason in the error of a transfer whose cause is [`crate::CauseKind::DestinationChanged`].
#[must_use]
pub fn destination_change(error: &str) -> Option<&str> {
    error.strip_prefix(DESTINATION_CHANGED)
}

/// All filter rules of a request, in the order in which a job applies them.
///
/// # Errors
/// A pattern is too long.
pub fn rules(sync: &crate::SyncOptions, options: &crate::TransferOptions) -> io::Result<Vec<u8>> {
    let rules = sync.rules.iter().map(|rule| {
        let pattern = rule.pattern.as_bytes();
        ListRecord::Rule(SyncRule { action: rule.action.into(), is_negated: rule.negated, pattern })
    });
    let texts = sync.rule_texts.iter().map(|text| ListRecord::RuleText(text.as_bytes()));
    let filters = options.filters.iter().map(|filter| {
        let (action, pattern) = match filter {
            Filter::Include(pattern) => (RuleAction::Include, pattern),
            Filter::Exclude(pattern) => (RuleAction::Exclude, pattern),
        };
        ListRecord::Rule(SyncRule { action, is_negated: false, pattern: pattern.as_bytes() })
    });
    let mut list = Vec::new();
    for record in rules.chain(texts).chain(filters) {
        list.extend(encoded(&record, crate::PATH_BYTES_MAX)?);
    }
    Ok(list)
}

/// Encodes a message whose strings have `payload_bytes` together.
fn encoded<'a>(message: &impl Encoded<'a>, payload_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; payload_bytes + 64];
    let length = message.encode(&mut bytes).map_err(invalid)?;
    bytes.truncate(length);
    Ok(bytes)
}

fn framed<'a>(message: &impl Encoded<'a>, payload_bytes: usize) -> io::Result<Vec<u8>> {
    let bytes = encoded(message, payload_bytes)?;
    Ok([&(bytes.len() as u32).to_le_bytes(), &bytes[..]].concat())
}

fn invalid(error: CodecError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

/// The default pause between periodic comparisons.
const RESCAN_INTERVAL_S: u32 = 3600;
