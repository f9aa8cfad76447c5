//! Per-member quotas for the driver's queue and for incoming connections, so that a flooding member delays only itself.
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use dwcp_consensus::{REPLICAS_MAX, ReplicaId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// A share of a queue's capacity, released on drop.
#[derive(Debug)]
pub struct Permit {
    _permit: Option<OwnedSemaphorePermit>,
}

/// The quotas of all senders.
#[derive(Debug)]
pub(crate) struct IngressQuotas {
    members: Mutex<BTreeMap<ReplicaId, MemberQuota>>,
    /// For this node's own commands.
    own: Arc<Semaphore>,
    /// Connections that have not authenticated yet.
    unauthenticated: Mutex<Connections>,
}

/// Open connections, oldest first. Dropping a sender closes its connection.
type Connections = VecDeque<oneshot::Sender<()>>;

#[derive(Debug)]
struct MemberQuota {
    permits: Arc<Semaphore>,
    /// For gossip messages.
    gossip: Arc<Semaphore>,
    /// For calls that have no answer yet.
    calls: Arc<Semaphore>,
    connections: Connections,
}

impl Default for IngressQuotas {
    fn default() -> Self {
        let (members, unauthenticated) = Default::default();
        Self { members, own: Arc::new(Semaphore::new(OWN_PERMITS)), unauthenticated }
    }
}

impl IngressQuotas {
    /// Acquires permits for a member's message, in proportion to its length. If the member's quota is used up, its
    /// connection waits and TCP applies backpressure.
    pub(crate) async fn acquire(&self, member: ReplicaId, length: usize) -> Permit {
        let permits = self.with(member, |quota| Arc::clone(&quota.permits));
        let needed = (1 + length / PERMIT_BYTES).min(MEMBER_PERMITS);
        // The semaphore is never closed.
        Permit { _permit: permits.acquire_many_owned(needed as u32).await.ok() }
    }

    /// Acquires a permit for a gossip message, if the member has one left.
    pub(crate) fn try_acquire_gossip(&self, member: ReplicaId) -> Option<Permit> {
        let permits = self.with(member, |quota| Arc::clone(&quota.gossip));
        Some(Permit { _permit: Some(permits.try_acquire_owned().ok()?) })
    }

    /// Acquires a permit for a call, if the member has one left.
    pub(crate) fn try_acquire_call(&self, member: ReplicaId) -> Option<Permit> {
        let permits = self.with(member, |quota| Arc::clone(&quota.calls));
        Some(Permit { _permit: Some(permits.try_acquire_owned().ok()?) })
    }

    /// Acquires a permit for one of this node's commands, if one is left.
    pub(crate) fn try_acquire_own(&self) -> Option<Permit> {
        let permit = Arc::clone(&self.own).try_acquire_owned().ok()?;
        Some(Permit { _permit: Some(permit) })
    }

    /// Registers a member's connection, and closes its oldest if it has too many. The oldest is chosen because a peer
    /// that crashed leaves half-open connections behind.
    pub(crate) fn connect(&self, member: ReplicaId) -> oneshot::Receiver<()> {
        self.with(member, |quota| add(&mut quota.connections, CONNECTIONS_PER_MEMBER_MAX))
    }

    /// Registers an unauthenticated connection, and closes the oldest if there are too many, so that silent clients
    /// cannot lock members out.
    pub(crate) fn connect_unauthenticated(&self) -> oneshot::Receiver<()> {
        add(&mut self.unauthenticated.lock().unwrap_or_else(PoisonError::into_inner), UNAUTHENTICATED_MAX)
    }

    fn with<T>(&self, member: ReplicaId, work: impl FnOnce(&mut MemberQuota) -> T) -> T {
        let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || MemberQuota {
            permits: Arc::new(Semaphore::new(MEMBER_PERMITS)),
            gossip: Arc::new(Semaphore::new(GOSSIP_PERMITS)),
            calls: Arc::new(Semaphore::new(CALL_PERMITS)),
            connections: Connections::new(),
        };
        work(members.entry(member).or_insert_with(new))
    }
}

/// Adds a connection, and evicts the oldest if there are more than `limit`.
fn add(connections: &mut Connections, limit: usize) -> oneshot::Receiver<()> {
    let (connection, is_replaced) = oneshot::channel();
    connections.retain(|connection| !connection.is_closed());
    connections.push_back(connection);
    if connections.len() > limit {
        connections.pop_front();
    }
    is_replaced
}

const MEMBER_PERMITS: usize = 64;
/// Message bytes per permit, which limits each member to 16 MiB of queued input.
const PERMIT_BYTES: usize = 256 << 10;
const GOSSIP_PERMITS: usize = 16;
/// The capacity for the gossip messages of all members.
pub(crate) const GOSSIP_QUEUE_MAX: usize = REPLICAS_MAX * GOSSIP_PERMITS;
const CALL_PERMITS: usize = 32;
const OWN_PERMITS: usize = 256;
const CONNECTIONS_PER_MEMBER_MAX: usize = 3;
const UNAUTHENTICATED_MAX: usize = 256;
/// The sum of all quotas plus the stop request, so that a permit holder always finds space in the queue.
pub(crate) const QUEUE_MAX: usize = REPLICAS_MAX * MEMBER_PERMITS + OWN_PERMITS + 1;

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SHORT: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn flooding_member_blocks_only_itself() {
        let quotas = IngressQuotas::default();
        let (flooder, other) = (ReplicaId(1), ReplicaId(2));
        let mut held = Vec::new();
        while let Ok(permit) = tokio::time::timeout(SHORT, quotas.acquire(flooder, 0)).await {
            held.push(permit);
        }
        assert_eq!(held.len(), MEMBER_PERMITS);
        quotas.acquire(other, 0).await;
        assert!(quotas.try_acquire_own().is_some());
        held.pop();
        quotas.acquire(flooder, 0).await;
        // A few long messages use the same quota as many short ones, and no message is too long to be accepted.
        let long = quotas.acquire(other, usize::MAX).await;
        assert!(tokio::time::timeout(SHORT, quotas.acquire(other, 0)).await.is_err());
        drop(long);
        let gossip: Vec<_> = std::iter::from_fn(|| quotas.try_acquire_gossip(flooder)).collect();
        assert_eq!(gossip.len(), GOSSIP_PERMITS);
        assert!(quotas.try_acquire_gossip(other).is_some());
    }

    #[tokio::test]
    async fn oldest_connection_is_evicted() {
        let quotas = IngressQuotas::default();
        let mut connections: Vec<_> =
            (0..=CONNECTIONS_PER_MEMBER_MAX).map(|_| quotas.connect(ReplicaId(1))).collect();
        let other = quotas.connect(ReplicaId(2));
        let is_open = |connection: &mut oneshot::Receiver<()>| {
            connection.try_recv() == Err(oneshot::error::TryRecvError::Empty)
        };
        let open: Vec<bool> = connections.iter_mut().map(is_open).collect();
        assert_eq!(open, [false, true, true, true]);
        drop(other);
    }
}
