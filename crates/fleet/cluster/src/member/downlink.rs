//! A voter's side of its connections with non-voters: sends them excerpts, and reports which members are reachable.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAttestation, ClusterFollow, ClusterFrameKind, ClusterPresence};
use dwcp_consensus::{Bytes, ReplicaId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

use super::LocalMember;
use super::calls::ROUTED_BYTES_MAX;
use crate::encoding::to_vec;
use crate::error::SubmitError;
use crate::excerpt::publication::Subscriber;
use crate::follow::SEALED_KEYS;
use crate::frame::read_frame_unless_silent;
use crate::role::is_voter;
use crate::routes::{LinkSender, MemberSet, SILENCE_MAX};

/// Serves a member that has sent a `Follow` frame, until the connection fails or the member is removed.
pub(super) async fn serve(
    local: &Arc<LocalMember>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    fingerprint: [u8; 32],
    request: &[u8],
) -> std::io::Result<()> {
    let request = ClusterFollow::decode(request).map_err(|_| std::io::ErrorKind::InvalidData)?;
    let replica = local.roster().by_fingerprint(&fingerprint).map(|member| member.replica);
    let replica = replica.ok_or(std::io::ErrorKind::PermissionDenied)?;
    let subscriber = Subscriber::new(fingerprint, &request, &local.publications.borrow());
    let (link, writer) = LinkSender::new();
    link.send(ClusterFrameKind::Presence, local.presence(&local.reached(), &BTreeSet::new()));
    let (input, output) = tokio::io::split(stream);
    let is_replaced = local.quotas.connect(replica);
    let session = Session { local, replica, fingerprint, link, has_called: Notify::new() };
    tokio::select! {
        error = writer.run(output) => Err(error),
        result = session.read(input) => result,
        _ = async { tokio::join!(session.send_sealed_keys(), session.send_excerpts(subscriber)) } => Ok(()),
        () = local.continuity.until_outdated() => Ok(()),
        () = session.stay_attached() => Ok(()),
        _ = is_replaced => {
            // Many clones evict each other before their connections have overlapped for long.
            local.duplicates_mut().observe(replica, Instant::now());
            Ok(())
        }
    }
}

struct Session<'a> {
    local: &'a Arc<LocalMember>,
    /// The member's ID at the start. It is that of a voter if the member is about to learn of its promotion.
    replica: ReplicaId,
    fingerprint: [u8; 32],
    link: LinkSender,
    /// Signals that the non-voter may be waiting for an excerpt.
    has_called: Notify,
}

impl Session<'_> {
    async fn read(&self, mut input: impl AsyncRead + Unpin) -> std::io::Result<()> {
        let opened = Instant::now();
        loop {
            let (kind, body) = read_frame_unless_silent(&mut input, ROUTED_BYTES_MAX, SILENCE_MAX).await?;
            self.local.duplicates_mut().handle_frame(self.replica, opened, Instant::now());
            match kind {
                ClusterFrameKind::Message | ClusterFrameKind::Attestation => {
                    return Err(self.local.refuse_vote(&self.fingerprint));
                }
                ClusterFrameKind::State if self.is_current() => self.local.handle_gossip(self.replica, body),
                ClusterFrameKind::Routed if self.is_current() => {
                    self.has_called.notify_one();
                    self.local.handle_routed(self.replica, body);
                }
                _ => {}
            }
        }
    }

    /// Whether the member is still the non-voter with this session's ID.
    fn is_current(&self) -> bool {
        let roster = self.local.roster();
        !is_voter(self.replica)
            && roster.by_replica(self.replica).is_some_and(|it| it.fingerprint == self.fingerprint)
    }

    /// Keeps the link in the routes while its ID is valid. Returns when the member is removed or this voter stops.
    async fn stay_attached(&self) {
        let mut roster = self.local.watch_roster();
        let mut attachment = self.is_current().then(|| self.local.routes.attach(self.replica, &self.link));
        // A promoted member keeps the connection, because an excerpt must tell it its first epoch.
        while self.is_current() || self.local.roster().by_fingerprint(&self.fingerprint).is_some() {
            if matches!(tokio::time::timeout(PRESENCE_INTERVAL, roster.changed()).await, Ok(Err(_))) {
                return;
            }
            attachment.take_if(|_| !self.is_current());
            if let Some(attachment) = &attachment {
                attachment.renew();
            }
        }
    }

    /// Puts this voter's keys in escrow once it is the only one.
    async fn send_sealed_keys(&self) {
        let mut anchor = self.local.anchor.clone();
        while !self.local.is_only_voter() {
            if anchor.changed().await.is_err() {
                return;
            }
        }
        self.link.send_in_turn(SEALED_KEYS, self.local.sealed_keys.clone().into()).await;
    }

    async fn send_excerpts(&self, mut subscriber: Subscriber) {
        let mut publications = self.local.publications.subscribe();
        loop {
            let update = subscriber.poll_update(&publications.borrow_and_update());
            if let Some(update) = update {
                for (kind, body) in update.frames() {
                    self.link.send_in_turn(kind, body.into()).await;
                }
                // Every write changes a table's version. A non-voter that the writes do not concern gets those versions
                // at a low rate, so that a busy cluster costs it little.
                let pause = if update.has_content() { UPDATE_INTERVAL } else { IDLE_UPDATE_INTERVAL };
                drop(tokio::time::timeout(pause, self.has_called.notified()).await);
            } else if publications.changed().await.is_err() {
                return;
            }
        }
    }
}

impl LocalMember {
    /// Reports to the other voters and to this voter's non-voters, periodically and after each change.
    pub(super) async fn report_presence(self: Arc<Self>) {
        let key = self.key.public();
        loop {
            let attestation = self.publications.borrow().attestation_by(&key);
            // A cluster that has never had a non-voter may have members that do not know these frames.
            if let Some(attestation) = attestation {
                let now = Instant::now();
                let shared = self.routes.shared(&self.connections.reached());
                self.duplicates_mut().handle_shared(&shared, now);
                // Voters do not repeat each other's reports, because those would then never expire.
                let observed = self.duplicates_mut().observed(now);
                let presence = self.presence(&self.routes.linked(), &observed);
                for voter in self.connections.reached() {
                    self.connections.send(voter, ClusterFrameKind::Presence, presence.clone());
                    // The repetition repairs a lost signature, and informs a voter that has restarted.
                    self.connections.send(voter, ClusterFrameKind::Attestation, to_vec(&attestation).into());
                }
                let duplicates = self.duplicates_mut().all(now);
                self.routes
                    .send_to_linked(ClusterFrameKind::Presence, &self.presence(&self.reached(), &duplicates));
            }
            tokio::time::sleep(PRESENCE_INTERVAL_MIN).await;
            drop(
                tokio::time::timeout(
                    PRESENCE_INTERVAL - PRESENCE_INTERVAL_MIN,
                    self.routes.changed.notified(),
                )
                .await,
            );
        }
    }

    fn presence(&self, reached: &[ReplicaId], duplicates: &BTreeSet<ReplicaId>) -> Bytes {
        let view = self.view();
        let has_quorum = view.is_deciding && matches!(self.timeout_error(), SubmitError::Timeout);
        let reached = MemberSet::from_iter(reached.iter().copied()).with_duplicates(duplicates);
        to_vec(&ClusterPresence { has_quorum, position: view.stats.position, reached: &reached }).into()
    }

    /// Handles another voter's `Presence` frame.
    pub(super) fn handle_presence(&self, from: ReplicaId, body: &[u8]) {
        if let Ok(presence) = ClusterPresence::decode(body) {
            // A voter must not make other voters count towards the quorum that this one reaches.
            let listed = MemberSet::from_wire(presence.reached);
            let non_voters: MemberSet = listed.iter().filter(|member| !is_voter(*member)).collect();
            self.routes.set_beyond(from, non_voters);
            self.duplicates_mut().handle_report(MemberSet::duplicates_in(presence.reached), Instant::now());
        }
    }

    /// Handles another voter's `Attestation` frame.
    pub(super) fn handle_attestation(&self, from: ReplicaId, body: &[u8]) {
        let key = self.roster().by_replica(from).map(|member| member.signing_key);
        if let Some((key, attestation)) = key.zip(ClusterAttestation::decode(body).ok()) {
            self.publications.send_if_modified(|it| it.handle_attestation(&self.cluster, key, attestation));
        }
    }

    /// Logs that a non-voter has sent a frame of consensus, and returns the error that ends its connection.
    pub(super) fn refuse_vote(&self, fingerprint: &[u8; 32]) -> std::io::Error {
        let member = self.roster().by_fingerprint(fingerprint).map(|member| member.name.clone());
        tracing::warn!(component = "acp", member, "refused a consensus message from a non-voter");
        std::io::Error::new(std::io::ErrorKind::PermissionDenied, NO_VOTE)
    }
}

const NO_VOTE: &str = "this node is a non-voter; `dwcp cluster promote` gives it a vote";
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const PRESENCE_INTERVAL: Duration = Duration::from_secs(1);
const PRESENCE_INTERVAL_MIN: Duration = Duration::from_millis(200);
