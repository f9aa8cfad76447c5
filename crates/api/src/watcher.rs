//! The client's side of the connection to a watcher ([`dwcp_abi::ipc::WatchEvent`]). Control and the command use it to
//! run a watch; other programs store a watch with [`crate::client::Client::create_watch`].
use std::io::{self, ErrorKind};
use std::path::Path;

use dwcp_abi::codec::{CodecError, Encoded};
pub use dwcp_abi::ipc::BatchOutcome;
use dwcp_abi::ipc::{
    LongBytes, PATHS_SOCKET, PathRequest, WATCH_MESSAGE_BYTES_MAX, WatchEvent, WatchStart, strings,
};
use dwcp_abi::wire::{ListRecord, RuleAction, SyncRule};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::{ChangeBatch, Filter, SafeguardedRequest};

/// A running watcher, which ends when this is dropped.
#[derive(Debug)]
pub struct Watcher(UnixStream);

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
        let mut socket = UnixStream::connect(runtime.join(PATHS_SOCKET)).await?;
        socket.write_all(&framed(&PathRequest::Watch(id), 0)?).await?;
        Self::start(socket, request, pins).await
    }

    /// Starts the watcher at the other end of a socket. `pins` is empty for a new watch.
    ///
    /// # Errors
    /// The system's error.
    pub async fn start(
        mut socket: UnixStream,
        request: &SafeguardedRequest,
        pins: &[u8],
    ) -> io::Result<Self> {
        let mut sources = Vec::new();
        for source in &request.sources {
            sources.extend(encoded(&source.as_bytes(), source.as_bytes().len())?);
        }
        let rules = rules(request)?;
        let start = WatchStart {
            deletes: request.options.delete,
            one_file_system: request.options.one_file_system,
            sources: LongBytes(&sources),
            rules: LongBytes(&rules),
            pins: LongBytes(pins),
        };
        socket.write_all(&framed(&start, sources.len() + rules.len() + pins.len())?).await?;
        Ok(Self(socket))
    }

    /// Waits for the next message. The connection is unusable if this future is dropped.
    ///
    /// # Errors
    /// The system's error, or `InvalidData` for a malformed message.
    pub async fn next(&mut self) -> io::Result<Event> {
        let length = self.0.read_u32_le().await? as usize;
        if length > WATCH_MESSAGE_BYTES_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "the watcher's message is too long"));
        }
        let mut message = vec![0; length];
        self.0.read_exact(&mut message).await?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ok(match WatchEvent::decode(&message).map_err(invalid)? {
            WatchEvent::Pinned(pins) => Event::Pinned(pins.0.to_vec()),
            WatchEvent::Batch(batch) => {
                let paths: Result<_, _> =
                    strings(batch.paths.0).map(|path| path.map(<[u8]>::to_vec)).collect();
                Event::Batch(ChangeBatch { kind: batch.kind, paths: paths.map_err(invalid)? })
            }
            WatchEvent::Waiting(has_retries) => Event::Waiting { has_retries },
            WatchEvent::Suspended(reason) => Event::Suspended(text(reason)),
            WatchEvent::Warning(warning) => Event::Warning(text(warning)),
        })
    }

    /// Answers a batch, or confirms that the pins are stored.
    ///
    /// # Errors
    /// The system's error.
    pub async fn answer(&mut self, outcome: BatchOutcome) -> io::Result<()> {
        self.0.write_u8(outcome as u8).await
    }
}

/// All filter rules of a request, in the order in which a job applies them.
fn rules(request: &SafeguardedRequest) -> io::Result<Vec<u8>> {
    let rules = request.sync.rules.iter().map(|rule| (rule.action.into(), rule.negated, &rule.pattern));
    let filters = request.options.filters.iter().map(|filter| match filter {
        Filter::Include(pattern) => (RuleAction::Include, false, pattern),
        Filter::Exclude(pattern) => (RuleAction::Exclude, false, pattern),
    });
    let mut list = Vec::new();
    for (action, is_negated, pattern) in rules.chain(filters) {
        let pattern = pattern.as_bytes();
        list.extend(encoded(&ListRecord::Rule(SyncRule { action, is_negated, pattern }), pattern.len())?);
    }
    Ok(list)
}

/// Encodes a message whose strings have `payload_bytes` together.
fn encoded<'a>(message: &impl Encoded<'a>, payload_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; payload_bytes + 16];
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
