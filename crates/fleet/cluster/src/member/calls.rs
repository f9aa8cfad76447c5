//! Requests and replies between the control daemons of two members, over the authenticated member connections. A call is
//! sent once, unless it is idempotent: if the connection breaks, the caller gets a timeout.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterCall, ClusterCallStatus, ClusterFrameKind, ClusterReply, LongBytes};
use dwcp_consensus::ReplicaId;
use tokio::sync::{mpsc, oneshot};

use super::LocalMember;
use crate::encoding::to_vec;
use crate::error::CallError;

/// A request to one of this member's services.
#[derive(Debug)]
pub struct Call {
    /// The authenticated caller.
    pub from: ReplicaId,
    /// The request, which the service must validate.
    pub request: Vec<u8>,
    /// The channel for the answer. It closes when the caller's timeout is over.
    pub reply: oneshot::Sender<Vec<u8>>,
}

/// The services of this member, and its calls that await a reply.
#[derive(Debug)]
pub(crate) struct Calls {
    services: Mutex<BTreeMap<Vec<u8>, mpsc::Sender<Call>>>,
    /// By called member and ID, so that no other member can answer a call.
    waiting: Mutex<BTreeMap<(ReplicaId, u64), oneshot::Sender<Answer>>>,
    /// The calls that a service is still answering, by caller and ID. The callers' quotas bound its size.
    running: Mutex<BTreeSet<(ReplicaId, u64)>>,
    next_id: AtomicU64,
}

/// How often a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Once,
    UntilAnswered,
}

type Answer = Result<Vec<u8>, ClusterCallStatus>;

impl Calls {
    /// `first_id` must be random, so that a late reply to an earlier process matches no call.
    pub(crate) fn new(first_id: u64) -> Self {
        Self {
            services: Mutex::default(),
            waiting: Mutex::default(),
            running: Mutex::default(),
            next_id: AtomicU64::new(first_id),
        }
    }

    /// Whether any service is answering a call.
    pub(super) fn is_answering(&self) -> bool {
        !lock(&self.running).is_empty()
    }

    /// Closes the channels of all services.
    pub(crate) fn close(&self) {
        lock(&self.services).clear();
    }

    /// Passes a request to its service, and returns the channel of the answer.
    fn dispatch(
        &self,
        from: ReplicaId,
        service: &[u8],
        request: Vec<u8>,
    ) -> Result<oneshot::Receiver<Vec<u8>>, ClusterCallStatus> {
        if request.len() > request_bytes_max(service) {
            return Err(ClusterCallStatus::TooLarge);
        }
        let (reply, answer) = oneshot::channel();
        let services = lock(&self.services);
        match services.get(service).map(|service| service.try_send(Call { from, request, reply })) {
            Some(Ok(())) => Ok(answer),
            Some(Err(mpsc::error::TrySendError::Full(_))) => Err(ClusterCallStatus::Busy),
            Some(Err(mpsc::error::TrySendError::Closed(_))) | None => Err(ClusterCallStatus::NoService),
        }
    }

    /// Delivers a reply frame to its caller.
    pub(crate) fn handle_reply(&self, from: ReplicaId, body: &[u8]) {
        let Ok(ClusterReply { id, status, answer }) = ClusterReply::decode(body) else { return };
        let Some(caller) = lock(&self.waiting).remove(&(from, id)) else { return };
        let answer =
            if status == ClusterCallStatus::Answered { bounded(answer.0.to_vec()) } else { Err(status) };
        // The caller may have stopped waiting.
        drop(caller.send(answer));
    }
}

impl LocalMember {
    /// Receives the calls to a service, replacing any previous receiver. The channel closes when the member stops.
    pub fn serve(&self, service: &str) -> mpsc::Receiver<Call> {
        let (sender, receiver) = mpsc::channel(SERVICE_QUEUE_MAX);
        lock(&self.calls.services).insert(service.into(), sender);
        receiver
    }

    /// Calls a service of a member, which may be this one, and returns its answer. Needs no quorum.
    pub async fn call(
        &self,
        to: ReplicaId,
        service: &str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        self.call_with(Delivery::Once, to, service, request, timeout).await
    }

    /// As [`Self::call`], for a service that may run twice. The request is retransmitted until it is answered, because
    /// the caller cannot see a voter on the way fail, and would otherwise wait for its whole timeout.
    pub async fn call_idempotent(
        &self,
        to: ReplicaId,
        service: &str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        self.call_with(Delivery::UntilAnswered, to, service, request, timeout).await
    }

    async fn call_with(
        &self,
        delivery: Delivery,
        to: ReplicaId,
        service: &str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        if request.len() > request_bytes_max(service.as_bytes()) {
            return Err(CallError::TooLarge);
        }
        let deadline = tokio::time::Instant::now() + timeout.min(TIMEOUT_MAX);
        let answer = if to == self.me {
            let answer = self.calls.dispatch(to, service.as_bytes(), request);
            tokio::time::timeout_at(deadline, async { await_answer(answer?).await }).await
        } else {
            self.await_connection(to, timeout.min(CONNECT_TIMEOUT)).await?;
            let id = self.calls.next_id.fetch_add(1, Ordering::Relaxed);
            let mut answer = self.expect_reply(to, id)?;
            self.send_call(to, id, service, &request, deadline);
            tokio::time::timeout_at(deadline, async {
                loop {
                    if let Ok(answer) = tokio::time::timeout(RETRANSMIT_INTERVAL, &mut answer).await {
                        return answer.unwrap_or(Err(ClusterCallStatus::Dropped));
                    }
                    if delivery == Delivery::UntilAnswered && self.may_retransmit(to) {
                        self.send_call(to, id, service, &request, deadline);
                    }
                }
            })
            .await
        };
        answer.map_err(|_| CallError::Timeout)?.map_err(|status| match status {
            ClusterCallStatus::NoService => CallError::NoService,
            ClusterCallStatus::Busy => CallError::Busy,
            ClusterCallStatus::TooLarge => CallError::TooLarge,
            ClusterCallStatus::Dropped | ClusterCallStatus::Answered => CallError::Dropped,
        })
    }

    /// Waits briefly, because a member that has just joined or restarted is not connected yet.
    async fn await_connection(&self, to: ReplicaId, timeout: Duration) -> Result<(), CallError> {
        if self.roster().by_replica(to).is_none() {
            return Err(CallError::UnknownMember);
        }
        let deadline = tokio::time::Instant::now() + timeout;
        while !self.reached().contains(&to) {
            if tokio::time::Instant::now() >= deadline {
                return Err(CallError::Unreachable);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn expect_reply(&self, to: ReplicaId, id: u64) -> Result<oneshot::Receiver<Answer>, CallError> {
        let mut waiting = lock(&self.calls.waiting);
        waiting.retain(|_, caller| !caller.is_closed());
        if waiting.len() >= WAITING_MAX || self.is_congested(to) {
            return Err(CallError::Busy);
        }
        let (caller, answer) = oneshot::channel();
        waiting.insert((to, id), caller);
        Ok(answer)
    }

    /// Copies must not pile up for a member that is down.
    fn may_retransmit(&self, to: ReplicaId) -> bool {
        self.reached().contains(&to) && !self.is_congested(to)
    }

    fn send_call(
        &self,
        to: ReplicaId,
        id: u64,
        service: &str,
        request: &[u8],
        deadline: tokio::time::Instant,
    ) {
        let timeout_ms =
            deadline.saturating_duration_since(tokio::time::Instant::now()).as_millis() as u32 + 1;
        let frame =
            to_vec(&ClusterCall { id, timeout_ms, service: service.as_bytes(), request: LongBytes(request) });
        self.send_to_member(to, ClusterFrameKind::Call, frame);
    }

    /// Passes a call frame to its service, and sends the reply when the service has answered.
    pub(crate) fn handle_call(self: &Arc<Self>, from: ReplicaId, body: &[u8]) {
        let Ok(ClusterCall { id, timeout_ms, service, request }) = ClusterCall::decode(body) else { return };
        // This is a retransmission, and the first copy has arrived.
        if lock(&self.calls.running).contains(&(from, id)) {
            return;
        }
        let Some(permit) = self.quotas.try_acquire_call(from) else {
            return self.send_reply(from, id, &Err(ClusterCallStatus::Busy));
        };
        let answer = match self.calls.dispatch(from, service, request.0.to_vec()) {
            Ok(answer) => answer,
            Err(status) => return self.send_reply(from, id, &Err(status)),
        };
        let timeout = Duration::from_millis(timeout_ms.into()).min(TIMEOUT_MAX);
        let fingerprint =
            move |local: &Self| local.roster().by_replica(from).map(|member| member.fingerprint);
        let (caller, local) = (fingerprint(self), Arc::downgrade(self));
        lock(&self.calls.running).insert((from, id));
        tokio::spawn(async move {
            let answer = tokio::time::timeout(timeout, await_answer(answer)).await;
            drop(permit);
            let Some(local) = local.upgrade() else { return };
            lock(&local.calls.running).remove(&(from, id));
            // Another node may have been admitted with the caller's replica ID in the meantime.
            if fingerprint(&local) == caller
                && let Ok(answer) = answer
            {
                local.send_reply(from, id, &answer);
            }
        });
    }

    fn send_reply(&self, to: ReplicaId, id: u64, answer: &Answer) {
        let (status, answer) = match answer {
            Ok(_) if self.is_congested(to) => (ClusterCallStatus::Busy, &[][..]),
            Ok(answer) => (ClusterCallStatus::Answered, &answer[..]),
            Err(status) => (*status, &[][..]),
        };
        let frame = to_vec(&ClusterReply { id, status, answer: LongBytes(answer) });
        self.send_to_member(to, ClusterFrameKind::Reply, frame);
    }
}

async fn await_answer(answer: oneshot::Receiver<Vec<u8>>) -> Answer {
    bounded(answer.await.map_err(|_| ClusterCallStatus::Dropped)?)
}

/// A forwarded command has a signature and framing in addition to the largest record write.
fn request_bytes_max(service: &[u8]) -> usize {
    let is_command = service == super::forwarding::SERVICE.as_bytes();
    if is_command { crate::record_write::WRITE_BYTES_MAX + FRAMING_BYTES } else { CALL_REQUEST_BYTES_MAX }
}

fn bounded(answer: Vec<u8>) -> Answer {
    if answer.len() > CALL_REPLY_BYTES_MAX { Err(ClusterCallStatus::TooLarge) } else { Ok(answer) }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The longest request of a call.
pub const CALL_REQUEST_BYTES_MAX: usize = 256 << 10;
/// The longest answer to a call.
pub const CALL_REPLY_BYTES_MAX: usize = 512 << 10;
/// The longest frame between a non-voter and a voter.
pub(super) const ROUTED_BYTES_MAX: usize = CALL_REPLY_BYTES_MAX + FRAMING_BYTES;
const FRAMING_BYTES: usize = 1024;
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Longer than the pause between two attempts to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The calls that one service may leave unread. This is the quota of eight members.
const SERVICE_QUEUE_MAX: usize = 256;
const WAITING_MAX: usize = 4096;
