//! The connections that non-voters have opened, and the members that are reachable through each voter. A voter has one
//! link for each of its non-voters, and a non-voter has one link to its voter. Sending never blocks.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::wire::ClusterFrameKind;
use dwcp_consensus::{Bytes, ReplicaId};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, mpsc};

use crate::compression::Window;
use crate::follow::COMPRESSED;
use crate::frame::write_frame;
use crate::role::REPLICA_END;

/// A member's links and routes.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    tables: Mutex<Tables>,
    /// Signals that the members which this one reaches have changed.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct Tables {
    links: BTreeMap<ReplicaId, LinkSender>,
    /// The members that each voter has reported as reachable.
    beyond: BTreeMap<ReplicaId, MemberSet>,
}

/// A set of replica IDs, in the form of [`ClusterPresence::reached`](dwcp_abi::wire::ClusterPresence::reached).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MemberSet(pub(crate) Vec<u8>);

/// The sending end of a link's queue.
#[derive(Debug, Clone)]
pub(crate) struct LinkSender {
    queue: mpsc::Sender<(ClusterFrameKind, Bytes)>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The receiving end of a link's queue.
#[derive(Debug)]
pub(crate) struct LinkWriter {
    queue: mpsc::Receiver<(ClusterFrameKind, Bytes)>,
    queued_bytes: Arc<AtomicUsize>,
    /// Set if the other side reads compressed frames.
    pub(crate) window: Option<Window>,
}

/// Keeps a link in the routes until it is dropped.
#[derive(Debug)]
pub(crate) struct Attachment<'a> {
    routes: &'a Routes,
    member: ReplicaId,
    link: LinkSender,
}

impl Routes {
    /// Adds the link to `member`, replacing any earlier one.
    pub(crate) fn attach(&self, member: ReplicaId, link: &LinkSender) -> Attachment<'_> {
        self.tables().links.insert(member, link.clone());
        self.changed.notify_one();
        Attachment { routes: self, member, link: link.clone() }
    }

    pub(crate) fn link(&self, member: ReplicaId) -> Option<LinkSender> {
        self.tables().links.get(&member).cloned()
    }

    /// The members at the other ends of the links.
    pub(crate) fn linked(&self) -> Vec<ReplicaId> {
        self.tables().links.keys().copied().collect()
    }

    /// Stores a voter's report of the members that it reaches.
    pub(crate) fn set_beyond(&self, voter: ReplicaId, reached: MemberSet) {
        if self.tables().beyond.insert(voter, reached.clone()) != Some(reached) {
            self.changed.notify_one();
        }
    }

    /// Notes that a frame of `member` came through `voter`, because the reply may be due before that voter's report.
    pub(crate) fn add_beyond(&self, voter: ReplicaId, member: ReplicaId) {
        self.tables().beyond.entry(voter).or_default().insert(member);
    }

    /// The first of `neighbours` that reaches `member`.
    pub(crate) fn through(&self, neighbours: &[ReplicaId], member: ReplicaId) -> Option<ReplicaId> {
        let tables = self.tables();
        neighbours.iter().copied().find(|it| tables.beyond.get(it).is_some_and(|set| set.contains(member)))
    }

    /// The members that any of `neighbours` reaches, and the neighbours themselves.
    pub(crate) fn reached(&self, neighbours: &[ReplicaId]) -> MemberSet {
        let tables = self.tables();
        let beyond = neighbours.iter().filter_map(|neighbour| tables.beyond.get(neighbour));
        beyond.flat_map(MemberSet::iter).chain(neighbours.iter().copied()).collect()
    }

    /// The non-voters that more than one of this voter and `voters` serve.
    pub(crate) fn shared(&self, voters: &[ReplicaId]) -> BTreeSet<ReplicaId> {
        let tables = self.tables();
        let mut served: BTreeSet<ReplicaId> = tables.links.keys().copied().collect();
        let elsewhere = voters.iter().filter_map(|voter| tables.beyond.get(voter)).flat_map(MemberSet::iter);
        elsewhere.filter(|member| !served.insert(*member)).collect()
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Attachment<'_> {
    /// Adds the link again if a newer connection of the member has replaced it, and has since ended.
    pub(crate) fn renew(&self) {
        self.routes.tables().links.entry(self.member).or_insert_with(|| self.link.clone());
    }
}

impl Drop for Attachment<'_> {
    fn drop(&mut self) {
        let mut tables = self.routes.tables();
        // The member may have opened a newer connection.
        if tables.links.get(&self.member).is_some_and(|link| link.queue.same_channel(&self.link.queue)) {
            tables.links.remove(&self.member);
            self.routes.changed.notify_one();
        }
    }
}

impl MemberSet {
    /// Ignores the bits that no replica ID has.
    pub(crate) fn from_wire(bytes: &[u8]) -> Self {
        Self(bytes[..bytes.len().min(SET_BYTES_MAX)].to_vec())
    }

    /// Encodes this set and the duplicates. Their IDs follow the longest possible set.
    pub(crate) fn with_duplicates(self, duplicates: &BTreeSet<ReplicaId>) -> Vec<u8> {
        let mut bytes = self.0;
        if !duplicates.is_empty() {
            bytes.resize(SET_BYTES_MAX, 0);
            bytes.extend(duplicates.iter().flat_map(|member| member.0.to_le_bytes()));
        }
        bytes
    }

    /// Reads the duplicates that [`Self::with_duplicates`] has encoded.
    pub(crate) fn duplicates_in(bytes: &[u8]) -> impl Iterator<Item = ReplicaId> {
        let ids = bytes.get(SET_BYTES_MAX..).unwrap_or_default().as_chunks().0.iter();
        ids.map(|id| u16::from_le_bytes(*id)).filter(|id| *id < REPLICA_END).map(ReplicaId)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ReplicaId> {
        let occupied = (0_u16..).zip(&self.0).filter(|(_, byte)| **byte != 0);
        occupied
            .flat_map(|(index, _)| 8 * index..8 * index + 8)
            .map(ReplicaId)
            .filter(|member| self.contains(*member))
    }

    pub(crate) fn contains(&self, member: ReplicaId) -> bool {
        self.0.get(usize::from(member.0 / 8)).is_some_and(|byte| byte & 1 << (member.0 % 8) != 0)
    }

    fn insert(&mut self, member: ReplicaId) {
        let index = usize::from(member.0 / 8);
        self.0.resize(self.0.len().max(index + 1), 0);
        self.0[index] |= 1 << (member.0 % 8);
    }
}

impl FromIterator<ReplicaId> for MemberSet {
    fn from_iter<T: IntoIterator<Item = ReplicaId>>(members: T) -> Self {
        let mut set = Self::default();
        members.into_iter().for_each(|member| set.insert(member));
        set
    }
}

impl LinkSender {
    pub(crate) fn new() -> (Self, LinkWriter) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        (
            Self { queue: sender, queued_bytes: Arc::clone(&queued_bytes) },
            LinkWriter { queue: receiver, queued_bytes, window: None },
        )
    }

    /// Queues a frame, or drops it if the queue is full.
    pub(crate) fn send(&self, kind: ClusterFrameKind, bytes: Bytes) {
        if self.queued_bytes.load(Ordering::Relaxed) < QUEUED_BYTES_MAX
            && let Ok(slot) = self.queue.try_reserve()
        {
            self.queued_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
            slot.send((kind, bytes));
        }
    }

    /// Queues a frame that must not be dropped. It waits for a short queue, so that other frames still find space.
    pub(crate) async fn send_in_turn(&self, kind: ClusterFrameKind, bytes: Bytes) {
        while self.queued_bytes.load(Ordering::Relaxed) > IN_TURN_BYTES_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // The reservation fails only if the connection has ended.
        if let Ok(slot) = self.queue.reserve().await {
            self.queued_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
            slot.send((kind, bytes));
        }
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > QUEUED_BYTES_MAX / 2
    }
}

impl LinkWriter {
    /// Writes the queued frames until the connection fails.
    pub(crate) async fn run(mut self, mut stream: impl AsyncWrite + Unpin) -> std::io::Error {
        loop {
            let next = tokio::time::timeout(KEEPALIVE_INTERVAL, self.queue.recv()).await;
            let first = match next {
                Ok(Some(frame)) => frame,
                Ok(None) => return std::io::ErrorKind::BrokenPipe.into(),
                Err(_) => (ClusterFrameKind::Keepalive, Vec::new().into()),
            };
            if let Err(error) = self.write_batch(&mut stream, first).await {
                return error;
            }
        }
    }

    /// Writes a frame together with those behind it, so that they share a TLS record and a packet.
    async fn write_batch(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        first: (ClusterFrameKind, Bytes),
    ) -> std::io::Result<()> {
        let mut batch = Vec::new();
        let mut next = Some(first);
        while let Some((kind, bytes)) = next {
            self.queued_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
            match self.window.as_mut().and_then(|window| window.compress(kind, &bytes)) {
                Some(compressed) => write_frame(&mut batch, COMPRESSED, &compressed).await?,
                None => write_frame(&mut batch, kind, &bytes).await?,
            }
            next = if batch.len() < BATCH_BYTES { self.queue.try_recv().ok() } else { None };
        }
        stream.write_all(&batch).await?;
        stream.flush().await
    }
}

/// A link ends after this time without input.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(1500);
const SET_BYTES_MAX: usize = REPLICA_END as usize / 8;
const BATCH_BYTES: usize = 16 << 10;
const QUEUE_MAX: usize = 256;
const QUEUED_BYTES_MAX: usize = 16 << 20;
const IN_TURN_BYTES_MAX: usize = 512 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
