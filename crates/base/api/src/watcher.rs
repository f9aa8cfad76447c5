//! The client's side of the connection to a watcher ([`dwcp_abi::ipc::WatchEvent`]). Control and the command use it to
//! run a watch; other programs store a watch with [`crate::client::Client::create_watch`].
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::path::Path;

use dwcp_abi::codec::{CodecError, Encoded};
use dwcp_abi::ipc::{
    self, LongBytes, PATHS_SOCKET, PathRequest, WATCH_MESSAGE_BYTES_MAX, WatchEvent, WatchStart, strings,
};
use dwcp_abi::wire::{DESTINATION_CHANGED, ListRecord, RuleAction, SyncRule};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::{ChangeBatch, Filter, SafeguardedRequest};

/// A running watcher, which ends when this is dropped.
#[derive(Debug)]
pub struct Watcher {
    socket: UnixStream,
    checkpoint_s: Option<i64>,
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
    /// Some changes will be missed for this reason.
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
        let mut socket = UnixStream::connect(runtime.join(PATHS_SOCKET)).await?;
        socket.write_all(&framed(&PathRequest::Watch(id), 0)?).await?;
        Self::open(socket, request, pins, checkpoint_s).await
    }

    /// Starts the watcher at the other end of a socket. `pins` is empty for a new watch.
    ///
    /// # Errors
    /// The system's error.
    pub async fn start(socket: UnixStream, request: &SafeguardedRequest, pins: &[u8]) -> io::Result<Self> {
        Self::open(socket, request, pins, None).await
    }

    async fn open(
        mut socket: UnixStream,
        request: &SafeguardedRequest,
        pins: &[u8],
        checkpoint_s: Option<i64>,
    ) -> io::Result<Self> {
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
        };
        socket.write_all(&framed(&start, sources.len() + rules.len() + pins.len())?).await?;
        Ok(Self { socket, checkpoint_s })
    }

    /// The time, in seconds since 1970, before which every change has arrived or was reported as failed. Each
    /// [`Event::Waiting`] updates it.
    #[must_use]
    pub fn checkpoint_s(&self) -> Option<i64> {
        self.checkpoint_s
    }

    /// Waits for the next message. The connection is unusable if this future is dropped.
    ///
    /// # Errors
    /// The system's error, or `InvalidData` for a malformed message.
    pub async fn next(&mut self) -> io::Result<Event> {
        let length = self.socket.read_u32_le().await? as usize;
        if length > WATCH_MESSAGE_BYTES_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "the watcher's message is too long"));
        }
        let mut message = vec![0; length];
        self.socket.read_exact(&mut message).await?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ok(match WatchEvent::decode(&message).map_err(invalid)? {
            WatchEvent::Pinned(pins) => Event::Pinned(pins.0.to_vec()),
            WatchEvent::Batch(batch) => {
                let paths: Result<_, _> =
                    strings(batch.paths.0).map(|path| path.map(<[u8]>::to_vec)).collect();
                Event::Batch(ChangeBatch { kind: batch.kind, paths: paths.map_err(invalid)? })
            }
            WatchEvent::Waiting(progress) => {
                self.checkpoint_s = Some(progress.checkpoint_s);
                Event::Waiting { has_retries: progress.has_retries }
            }
            WatchEvent::Suspended(reason) => Event::Suspended(text(reason)),
            WatchEvent::Warning(warning) => Event::Warning(text(warning)),
        })
    }

    /// Answers a batch, or confirms that the pins are stored.
    ///
    /// # Errors
    /// The system's error.
    pub async fn answer(&mut self, outcome: BatchOutcome) -> io::Result<()> {
        self.socket.write_u8(outcome as u8).await
    }

    /// Answers a batch whose transfer failed because of [`crate::CauseKind::DestinationChanged`].
    ///
    /// # Errors
    /// The system's error.
    pub async fn answer_destination_changed(&mut self) -> io::Result<()> {
        self.socket.write_u8(ipc::BatchOutcome::DestinationChanged as u8).await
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
    let mut bytes = vec![0; payload_bytes + 32];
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
