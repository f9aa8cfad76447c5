//! Delivers calls, replies and gossip. Two voters use their own connections. A call or a reply from or to a non-voter
//! passes through up to two voters, and carries its sender's signature so that they cannot forge it.
use std::sync::Arc;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterFrameKind, ClusterRouted, LongBytes};
use dwcp_consensus::{Bytes, ReplicaId};

use super::LocalMember;
use crate::encoding::to_vec;
use crate::role::is_voter;
use crate::signature::{Purpose, Statement};

impl LocalMember {
    /// The other members that are connected, directly or through a voter.
    pub fn reached(&self) -> Vec<ReplicaId> {
        self.routes.reached(&self.neighbours()).iter().filter(|member| *member != self.me).collect()
    }

    /// The members to which this one has a connection. Only these can get gossip.
    pub fn neighbours(&self) -> Vec<ReplicaId> {
        [self.connections.reached(), self.routes.linked()].concat()
    }

    /// Sends a gossip message to a neighbour on a best-effort basis.
    pub fn send_gossip(&self, to: ReplicaId, bytes: Vec<u8>) {
        self.send_to_neighbour(to, ClusterFrameKind::State, bytes.into());
    }

    pub(super) fn handle_gossip(&self, from: ReplicaId, body: Vec<u8>) {
        if let Some(permit) = self.quotas.try_acquire_gossip(from) {
            self.gossip.deliver((from, body, permit));
        }
    }

    /// Sends a call or a reply on a best-effort basis.
    pub(super) fn send_to_member(&self, to: ReplicaId, kind: ClusterFrameKind, body: Vec<u8>) {
        if self.is_voter() && is_voter(to) {
            return self.connections.send(to, kind, body.into());
        }
        let roster = self.roster();
        let Some((recipient, hop)) = roster.by_replica(to).zip(self.next_hop(to)) else { return };
        let signature = self.key.sign(&statement(&recipient.fingerprint, kind, &body));
        let routed = ClusterRouted { from: self.me.0, to: to.0, kind, body: LongBytes(&body), signature };
        self.send_to_neighbour(hop, ClusterFrameKind::Routed, to_vec(&routed).into());
    }

    /// Whether the first connection on the way to a member must be left to other frames.
    pub(super) fn is_congested(&self, to: ReplicaId) -> bool {
        self.next_hop(to).is_some_and(|hop| match self.routes.link(hop) {
            Some(link) => link.is_congested(),
            None => self.connections.is_congested(hop),
        })
    }

    /// Delivers or passes on a `Routed` frame from a neighbour.
    pub(super) fn handle_routed(self: &Arc<Self>, neighbour: ReplicaId, frame: Vec<u8>) {
        let Ok(routed) = ClusterRouted::decode(&frame) else { return };
        let (from, to) = (ReplicaId(routed.from), ReplicaId(routed.to));
        // Only voters pass on the frames of others.
        if !is_voter(neighbour) && from != neighbour {
            return;
        }
        if to == self.me {
            return self.deliver(neighbour, &routed);
        }
        // A frame from a voter may only go on to a non-voter of this one, so that no frame can loop.
        let may_pass = self.is_voter() && (!is_voter(neighbour) || self.routes.link(to).is_some());
        if may_pass
            && let Some(hop) = self.next_hop(to)
            && !self.is_congested(to)
        {
            self.note_route(neighbour, from);
            self.send_to_neighbour(hop, ClusterFrameKind::Routed, frame.into());
        }
    }

    fn deliver(self: &Arc<Self>, neighbour: ReplicaId, routed: &ClusterRouted<'_>) {
        let ClusterRouted { kind, body, signature, .. } = *routed;
        let from = ReplicaId(routed.from);
        let statement = statement(&self.fingerprint, kind, body.0);
        let roster = self.roster();
        if roster.is_partial && kind == ClusterFrameKind::Call && roster.by_replica(from).is_none() {
            return self.defer_call(neighbour, routed);
        }
        if !roster.by_replica(from).is_some_and(|it| statement.is_signed_by(&it.signing_key, &signature)) {
            return;
        }
        self.note_route(neighbour, from);
        match kind {
            ClusterFrameKind::Call => self.handle_call(from, body.0),
            ClusterFrameKind::Reply => self.calls.handle_reply(from, body.0),
            _ => {}
        }
    }

    fn note_route(&self, neighbour: ReplicaId, from: ReplicaId) {
        if neighbour != from && !is_voter(from) && self.roster().by_replica(from).is_some() {
            self.routes.add_beyond(neighbour, from);
        }
    }

    fn next_hop(&self, to: ReplicaId) -> Option<ReplicaId> {
        if !self.is_voter() {
            return self.routes.linked().first().copied();
        }
        if is_voter(to) || self.routes.link(to).is_some() {
            return Some(to);
        }
        self.routes.through(&self.connections.reached(), to)
    }

    fn send_to_neighbour(&self, to: ReplicaId, kind: ClusterFrameKind, bytes: Bytes) {
        match self.routes.link(to) {
            Some(link) => link.send(kind, bytes),
            None => self.connections.send(to, kind, bytes),
        }
    }
}

/// The statement needs no cluster ID, because a replica key is generated for one membership.
fn statement(recipient: &[u8; 32], kind: ClusterFrameKind, body: &[u8]) -> Statement {
    Statement::new(Purpose::Routed, &[recipient, &[kind as u8], body])
}

#[cfg(test)]
impl LocalMember {
    /// Sends a call that names `from` as its sender, with this member's signature.
    pub(crate) fn send_forged_call(&self, from: ReplicaId, to: ReplicaId, service: &str) {
        let call = dwcp_abi::wire::ClusterCall {
            id: 0,
            timeout_ms: 1000,
            service: service.as_bytes(),
            request: LongBytes(&[]),
        };
        let (kind, body) = (ClusterFrameKind::Call, to_vec(&call));
        let signature =
            self.key.sign(&statement(&self.roster().by_replica(to).unwrap().fingerprint, kind, &body));
        let routed = ClusterRouted { from: from.0, to: to.0, kind, body: LongBytes(&body), signature };
        self.send_to_neighbour(self.next_hop(to).unwrap(), ClusterFrameKind::Routed, to_vec(&routed).into());
    }
}
