//! What a non-voter needs beyond its partial excerpt: the full one while a command or a call depends on it, and the
//! revisions of its commands.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterCall, ClusterRouted};
use dwcp_consensus::ReplicaId;
use tokio::sync::watch;

use super::LocalMember;
use crate::encoding::to_vec;
use crate::excerpt::Scope;
use crate::excerpt::request::Request;
use crate::follow::REQUEST;
use crate::routes::LinkSender;

/// While this exists, and for a short time afterwards, a non-voter asks for the full excerpt.
#[derive(Debug)]
pub struct FullExcerptGuard(watch::Sender<Demand>);

#[derive(Debug, Default)]
pub(super) struct Demand {
    guards: usize,
    /// When a guard was last dropped.
    released_at: Option<Instant>,
    revision: u64,
}

impl Demand {
    pub(super) fn request(&self) -> Request {
        let needs_full = self.guards > 0 || self.released_at.is_some_and(|at| at.elapsed() < LINGER);
        Request { scope: if needs_full { Scope::Full } else { Scope::Partial }, revision: self.revision }
    }
}

impl Drop for FullExcerptGuard {
    fn drop(&mut self) {
        self.0.send_modify(|demand| {
            demand.guards -= 1;
            demand.released_at = Some(Instant::now());
        });
    }
}

impl LocalMember {
    /// Asks for all members, with their records and gossip. It has no effect on a voter.
    pub fn request_full_excerpt(&self) -> FullExcerptGuard {
        self.demand.send_modify(|demand| demand.guards += 1);
        FullExcerptGuard(self.demand.clone())
    }

    /// Waits until the roster is full. Returns false if that takes longer than `timeout`, or if no voter is connected.
    pub async fn until_roster_is_full(&self, timeout: Duration) -> bool {
        let started = Instant::now();
        let mut rosters = self.watch_roster();
        while rosters.borrow_and_update().is_partial {
            let has_stopped =
                matches!(tokio::time::timeout(POLL_INTERVAL, rosters.changed()).await, Ok(Err(_)));
            if has_stopped || started.elapsed() >= timeout || self.routes.linked().is_empty() {
                break;
            }
        }
        !self.roster().is_partial
    }

    pub(super) fn request_revision(&self, revision: u64) {
        if *self.views.revision.borrow() < revision {
            self.demand.send_modify(|demand| demand.revision = demand.revision.max(revision));
        }
    }

    /// Tells the voter of each change. The connection has begun with a request for `scope`.
    pub(super) async fn send_requests(&self, link: &LinkSender, scope: Scope) -> std::convert::Infallible {
        let mut demand = self.demand.subscribe();
        let mut sent = Request { scope, revision: 0 };
        loop {
            let request = demand.borrow_and_update().request();
            if std::mem::replace(&mut sent, request) != request {
                link.send_in_turn(REQUEST, request.encode().into()).await;
            }
            drop(tokio::time::timeout(LINGER / 4, demand.changed()).await);
        }
    }

    /// Handles a call from a member that is missing in the partial roster, once the full one can verify it.
    pub(super) fn defer_call(self: &Arc<Self>, voter: ReplicaId, routed: &ClusterRouted<'_>) {
        let Some((call, permit)) =
            ClusterCall::decode(routed.body.0).ok().zip(self.quotas.try_acquire_call(voter))
        else {
            return;
        };
        let timeout = Duration::from_millis(call.timeout_ms.into()).min(super::calls::TIMEOUT_MAX);
        let frame = to_vec(routed);
        let local = Arc::clone(self);
        tokio::spawn(async move {
            let _guard = local.request_full_excerpt();
            if !local.until_roster_is_full(timeout).await {
                return;
            }
            // The services need a moment to follow the roster.
            tokio::time::sleep(POLL_INTERVAL).await;
            drop(permit);
            local.handle_routed(voter, frame);
            // The reply needs the caller in the roster too.
            while local.calls.is_answering() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
}

/// An operator's next command is likely to need the full excerpt too.
const LINGER: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
