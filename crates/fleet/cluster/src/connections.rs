//! Outgoing connections to the other voters. Each voter dials every other and only sends on that connection; the
//! listener passes incoming messages to the driver. Sending never blocks: a full queue drops the new message, and
//! consensus retransmits it.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterFrameKind, MemberInfo, cluster_frame_header};
use dwcp_consensus::{Bytes, EpochConfig, ReplicaId};
use dwcp_sys::identity::Fingerprint;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::error::ClusterError;
use crate::paths::{Connector, PathSelector, Stream};
use crate::tls::is_other_protocol;

/// All connections of a member.
#[derive(Debug)]
pub struct ConnectionPool {
    pub(crate) connector: Connector,
    runtime: tokio::runtime::Handle,
    outgoing: Mutex<BTreeMap<ReplicaId, Outgoing>>,
    /// Members by the fingerprint of their certificate.
    known: RwLock<BTreeMap<[u8; 32], ReplicaId>>,
    pub(crate) counters: Arc<Counters>,
}

/// Counters of consensus messages.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) sent: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) dropped: AtomicU64,
}

impl Counters {
    /// Returns `[sent, received, dropped]`.
    pub(crate) fn load(&self) -> [u64; 3] {
        [&self.sent, &self.received, &self.dropped].map(|count| count.load(Ordering::Relaxed))
    }
}

/// A queued frame.
struct Frame {
    kind: ClusterFrameKind,
    bytes: Bytes,
}

#[derive(Debug)]
struct Outgoing {
    fingerprint: [u8; 32],
    address: String,
    /// The address that the member has named over its own connection, if it differs from the recorded one.
    new_address: Option<String>,
    queue: mpsc::Sender<Frame>,
    queued_bytes: Arc<AtomicUsize>,
    /// `DOWN`, `UP` or `REFUSED`.
    status: Arc<AtomicU8>,
    task: JoinHandle<()>,
    runtime: tokio::runtime::Handle,
}

/// There is no connection.
const DOWN: u8 = 0;
const UP: u8 = 1;
/// The remote side reports that this node is not a member.
const REFUSED: u8 = 2;

impl Drop for Outgoing {
    /// Lets the task send its queued messages before it ends. A member that is being removed needs these last votes to
    /// learn of its removal. In a cluster of two, no other member could notify it.
    fn drop(&mut self) {
        let task = self.task.abort_handle();
        self.runtime.spawn(async move {
            tokio::time::sleep(LINGER_TIMEOUT).await;
            task.abort();
        });
    }
}

impl ConnectionPool {
    /// Creates an empty pool, whose connections run on `runtime`.
    pub fn new(connector: Connector, runtime: tokio::runtime::Handle) -> Self {
        Self {
            connector,
            runtime,
            outgoing: Mutex::default(),
            known: RwLock::default(),
            counters: Arc::default(),
        }
    }

    /// Looks up a member by its certificate's fingerprint.
    pub fn member(&self, fingerprint: &Fingerprint) -> Option<ReplicaId> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(&fingerprint.0).copied()
    }

    /// Whether the member list is known. Until it is, no client may be told that it is not a member.
    pub(crate) fn has_epoch(&self) -> bool {
        !self.known.read().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Connects to the members of `epoch_config`, and closes all other connections.
    pub fn set_epoch(&self, me: ReplicaId, epoch_config: &EpochConfig) {
        let mut outgoing = self.outgoing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = BTreeMap::new();
        let mut wanted = BTreeMap::new();
        for member in &epoch_config.members {
            let Ok(about) = MemberInfo::decode(&member.about) else { continue };
            known.insert(about.fingerprint, member.replica);
            let Ok(address) = std::str::from_utf8(about.address) else { continue };
            if member.replica != me {
                wanted.insert(member.replica, (about.fingerprint, address.to_owned()));
            }
        }
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = known;
        outgoing.retain(|replica, connection| {
            wanted.get(replica).is_some_and(|(fingerprint, address)| {
                *fingerprint == connection.fingerprint && *address == connection.address
            })
        });
        for (replica, (fingerprint, address)) in wanted {
            outgoing.entry(replica).or_insert_with(|| self.dial(fingerprint, address, None));
        }
    }

    /// Dials a member at the new address that it has named. The recorded address remains as a fallback, in case the new
    /// one is wrong.
    pub(crate) fn redirect(&self, member: ReplicaId, address: &str) {
        let mut outgoing = self.outgoing.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(connection) = outgoing.get_mut(&member) else { return };
        if connection.address != address && connection.new_address.as_deref() != Some(address) {
            *connection =
                self.dial(connection.fingerprint, connection.address.clone(), Some(address.to_owned()));
        }
    }

    /// Checks that the node accepts a connection at `address`.
    pub(crate) async fn try_reach(&self, fingerprint: Fingerprint, address: &str) -> std::io::Result<()> {
        self.connector.connect(fingerprint, address).await.map(drop)
    }

    /// Members with an established connection.
    pub(crate) fn reached(&self) -> Vec<ReplicaId> {
        self.with_status(UP)
    }

    /// Whether a member's queue is so long that the rest must be left for consensus messages.
    pub(crate) fn is_congested(&self, to: ReplicaId) -> bool {
        let outgoing = self.outgoing.lock().unwrap_or_else(PoisonError::into_inner);
        outgoing.get(&to).is_some_and(|connection| {
            connection.queued_bytes.load(Ordering::Relaxed) > QUEUED_BYTES_MAX / 4
                || connection.queue.capacity() < QUEUE_MAX / 2
        })
    }

    /// Members that report that this node is not a member.
    pub(crate) fn refusing(&self) -> Vec<ReplicaId> {
        self.with_status(REFUSED)
    }

    fn with_status(&self, status: u8) -> Vec<ReplicaId> {
        let outgoing = self.outgoing.lock().unwrap_or_else(PoisonError::into_inner);
        let matching =
            outgoing.iter().filter(|(_, connection)| connection.status.load(Ordering::Relaxed) == status);
        matching.map(|(replica, _)| *replica).collect()
    }

    /// Closes all connections.
    pub(crate) fn close(&self) {
        self.outgoing.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.known.write().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Queues a message, or drops it if the queue is full.
    pub fn send(&self, to: ReplicaId, kind: ClusterFrameKind, bytes: Bytes) {
        let outgoing = self.outgoing.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(connection) = outgoing.get(&to) else { return };
        let length = bytes.len();
        let fits = connection.queued_bytes.fetch_add(length, Ordering::Relaxed) + length <= QUEUED_BYTES_MAX;
        if !fits || connection.queue.try_send(Frame { kind, bytes }).is_err() {
            connection.queued_bytes.fetch_sub(length, Ordering::Relaxed);
            self.counters.dropped.fetch_add(ordered(kind), Ordering::Relaxed);
        }
    }

    fn dial(&self, fingerprint: [u8; 32], address: String, new_address: Option<String>) -> Outgoing {
        let (queue, inbox) = mpsc::channel(QUEUE_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let status = Arc::new(AtomicU8::new(DOWN));
        let dialler = Dialler {
            connector: self.connector.clone(),
            fingerprint: Fingerprint(fingerprint),
            address: new_address.clone().unwrap_or_else(|| address.clone()),
            fallback: new_address.as_ref().map(|_| address.clone()),
            queued_bytes: Arc::clone(&queued_bytes),
            counters: Arc::clone(&self.counters),
            status: Arc::clone(&status),
        };
        let runtime = self.runtime.clone();
        let task = runtime.spawn(dialler.run(inbox));
        Outgoing { fingerprint, address, new_address, queue, queued_bytes, status, task, runtime }
    }
}

/// Maintains one connection, reconnecting with backoff.
struct Dialler {
    connector: Connector,
    fingerprint: Fingerprint,
    address: String,
    /// The address to try if `address` fails.
    fallback: Option<String>,
    queued_bytes: Arc<AtomicUsize>,
    counters: Arc<Counters>,
    status: Arc<AtomicU8>,
}

impl Dialler {
    async fn run(self, mut inbox: mpsc::Receiver<Frame>) {
        let (mut pause, mut last_error) = (PAUSE_MIN, String::new());
        loop {
            let (status, error) = match self.connect().await {
                Ok((stream, paths)) => {
                    if self.status.swap(UP, Ordering::Relaxed) != REFUSED {
                        tracing::info!(component = "acp", address = self.address, "connected to member");
                        last_error.clear();
                    }
                    match self.send_queued(stream, paths, &mut inbox).await {
                        Ok(()) => return,
                        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                            (REFUSED, error)
                        }
                        Err(error) => {
                            pause = PAUSE_MIN;
                            (DOWN, error)
                        }
                    }
                }
                Err(error) => (DOWN, error),
            };
            self.status.store(status, Ordering::Relaxed);
            // Log each error once, not on every attempt.
            let text = error.to_string();
            if text != last_error {
                tracing::warn!(
                    component = "acp",
                    address = self.address,
                    error = text,
                    "member is unreachable"
                );
                last_error = text;
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(if status == REFUSED { PAUSE_REFUSED_MAX } else { PAUSE_MAX });
        }
    }

    async fn connect(&self) -> std::io::Result<(Stream, PathSelector)> {
        let addresses = [&self.address].into_iter().chain(&self.fallback).cloned().collect();
        match self.connector.connect_to_member(self.fingerprint, addresses).await {
            // The alert of TLS names neither the cause nor the fix.
            Err(error) if is_other_protocol(&error) => {
                Err(std::io::Error::other(ClusterError::Foreign(self.address.clone())))
            }
            result => result,
        }
    }

    /// Sends queued frames. Returns `Ok` once the queue is closed and empty.
    async fn send_queued(
        &self,
        stream: Stream,
        mut paths: PathSelector,
        inbox: &mut mpsc::Receiver<Frame>,
    ) -> std::io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut nothing = [0; 1];
        loop {
            let first = tokio::select! {
                message = inbox.recv() => message,
                read = reader.read(&mut nothing) => return Err(close_reason(read)),
                better = paths.replacement() => {
                    // The kernel still delivers what was written to the previous connection.
                    (reader, writer) = tokio::io::split(better);
                    continue;
                }
            };
            let Some(first) = first else {
                // Signal a clean close. It does not matter here whether the remote side receives it.
                drop(writer.shutdown().await);
                return Ok(());
            };
            self.write(&mut writer, &first).await?;
            while let Ok(next) = inbox.try_recv() {
                self.write(&mut writer, &next).await?;
            }
            writer.flush().await?;
        }
    }

    async fn write(&self, writer: &mut (impl AsyncWriteExt + Unpin), frame: &Frame) -> std::io::Result<()> {
        let Frame { kind, bytes } = frame;
        self.queued_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
        let header = cluster_frame_header(*kind, bytes.len());
        let header = header.map_err(|_| std::io::ErrorKind::InvalidData)?;
        writer.write_all(&header).await?;
        writer.write_all(bytes).await?;
        self.counters.sent.fetch_add(ordered(*kind), Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the reason for a closed connection. The remote side sends data only to reject this node as a non-member.
fn close_reason(read: std::io::Result<usize>) -> std::io::Error {
    match read {
        Ok(0) | Err(_) => std::io::ErrorKind::ConnectionReset.into(),
        Ok(_) => std::io::Error::new(
            std::io::ErrorKind::PermissionDenied,
            "it does not recognise this node as a voter",
        ),
    }
}

/// Returns 1 for a consensus message and 0 for any other frame.
fn ordered(kind: ClusterFrameKind) -> u64 {
    u64::from(kind == ClusterFrameKind::Message)
}

const QUEUE_MAX: usize = 4096;
const QUEUED_BYTES_MAX: usize = 32 << 20;
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const PAUSE_REFUSED_MAX: Duration = Duration::from_secs(30);
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
