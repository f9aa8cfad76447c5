//! A voter's side of its connections with non-voters: sends them excerpts, and reports which members are reachable.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAttestation, ClusterFollow, ClusterFrameKind};
use dwcp_consensus::ReplicaId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, watch};

use super::LocalMember;
use super::calls::ROUTED_BYTES_MAX;
use super::presence::Presence;
use crate::compression::Window;
use crate::excerpt::Scope;
use crate::excerpt::request::{Extension, Request};
use crate::excerpt::subscriber::{Changes, Subscriber};
use crate::excerpt::supplement::{SUPPLEMENT_STAMP, Stamp, Supplement};
use crate::follow::{REQUEST, SEALED_KEYS};
use crate::frame::read_frame_unless_silent;
use crate::role::is_voter;
use crate::routes::{LinkSender, SILENCE_MAX};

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
    let extension = Extension::of(&request);
    let (link, mut writer) = LinkSender::new();
    writer.window = extension.map(|_| Window::default());
    let presence = local.presence(local.reached());
    link.send(ClusterFrameKind::Presence, presence.encode());
    let (input, output) = tokio::io::split(stream);
    let is_replaced = local.quotas.connect(replica);
    let request =
        watch::Sender::new(Request { scope: extension.map_or(Scope::Full, |it| it.scope), revision: 0 });
    let session = Session {
        local,
        replica,
        fingerprint,
        link,
        request,
        members: watch::Sender::default(),
        has_called: Notify::new(),
        stamp: watch::Sender::default(),
    };
    tokio::select! {
        error = writer.run(output) => Err(error),
        result = session.read(input) => result,
        _ = async { tokio::join!(session.send_sealed_keys(), session.send_excerpts(subscriber), session.send_supplements()) } => Ok(()),
        () = local.continuity.until_outdated() => Ok(()),
        () = session.send_presence(presence) => Ok(()),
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
    request: watch::Sender<Request>,
    /// The members in the non-voter's excerpt, if that is partial.
    members: watch::Sender<Option<Vec<ReplicaId>>>,
    /// Signals that the non-voter may be waiting for an excerpt.
    has_called: Notify,
    /// The encoded stamp of the supplement that the non-voter had at the start. Release 0.6.0 sends none.
    stamp: watch::Sender<Option<Vec<u8>>>,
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
                REQUEST => {
                    self.request.send_replace(Request::decode(&body).ok_or(std::io::ErrorKind::InvalidData)?);
                    self.has_called.notify_one();
                }
                SUPPLEMENT_STAMP => drop(self.stamp.send_replace(Some(body))),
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
            if matches!(tokio::time::timeout(POLL_INTERVAL, roster.changed()).await, Ok(Err(_))) {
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
        let started = Instant::now();
        let mut urgent_only_until = started;
        let may_be_custodian = subscriber.may_have_full_excerpt();
        loop {
            let mut request = *self.request.borrow();
            // A custodian that has reconnected must not lose its excerpt before it is chosen again.
            let is_undecided = may_be_custodian && started.elapsed() < CUSTODY_DELAY;
            if is_undecided || self.local.continuity.custodians.borrow().contains(&self.replica) {
                request.scope = Scope::Full;
            }
            let changes = if Instant::now() >= urgent_only_until { Changes::All } else { Changes::Urgent };
            let Some(update) = subscriber.poll_update(&publications.borrow_and_update(), request, changes)
            else {
                let timeout =
                    urgent_only_until.checked_duration_since(Instant::now()).unwrap_or(POLL_INTERVAL);
                tokio::select! {
                    Ok(()) = publications.changed() => {}
                    () = self.has_called.notified() => urgent_only_until = started,
                    () = tokio::time::sleep(timeout) => {}
                }
                continue;
            };
            if *self.members.borrow() != subscriber.members {
                self.members.send_replace(subscriber.members.clone());
            }
            for (kind, body) in update.frames() {
                self.link.send_in_turn(kind, body.into()).await;
            }
            urgent_only_until = Instant::now()
                + match subscriber.members {
                    Some(_) => PARTNERS_INTERVAL,
                    None if update.has_content() => Duration::ZERO,
                    // Every write changes a table's version. A non-voter that the writes do not concern gets those versions
                    // at a low rate, so that a busy cluster costs it little.
                    None => IDLE_UPDATE_INTERVAL,
                };
            let is_large = subscriber.members.is_none() && self.local.roster().is_large();
            let pause = if is_large { LARGE_UPDATE_INTERVAL } else { UPDATE_INTERVAL };
            if tokio::time::timeout(pause, self.has_called.notified()).await.is_ok() {
                urgent_only_until = started;
            }
        }
    }

    /// Keeps a custodian's supplement up to date, and takes it from a member that is none. A restore could otherwise
    /// take a stale supplement for a current one.
    async fn send_supplements(&self) {
        let started = Instant::now();
        let Ok(mut held) = self
            .stamp
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .map(|it| it.as_deref().and_then(Stamp::decode))
        else {
            return;
        };
        let mut publications = self.local.publications.subscribe();
        // Until the only voter has caught up, it cannot tell whether the member's supplement is newer than its state.
        while self.local.is_only_voter() && publications.borrow_and_update().supplement.stamp.is_none() {
            drop(tokio::time::timeout(POLL_INTERVAL, publications.changed()).await);
        }
        if let Some(stamp) = &held {
            self.local.check_supplement(&self.fingerprint, stamp).await;
        }
        let mut sent: Option<Supplement> = None;
        while !self.local.continuity.is_outdated() {
            // A custodian that has reconnected must not lose its supplement before it is chosen again.
            let is_undecided = held.is_some() && started.elapsed() < CUSTODY_DELAY;
            let is_custodian = is_undecided || self.local.is_custodian(self.replica);
            let current = publications.borrow_and_update().supplement.clone();
            let wanted = if is_custodian { current } else { Supplement::default() };
            if wanted.stamp != held {
                let same_content = held.filter(|held| wanted.has_content_of(held)).map(|_| &wanted);
                for (kind, body) in wanted.frames(same_content.or(sent.as_ref())) {
                    self.link.send_in_turn(kind, body.into()).await;
                }
                held = wanted.stamp;
            }
            sent = Some(wanted);
            tokio::select! {
                Ok(()) = publications.changed(), if is_custodian => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Passes this voter's reports on. With a partial excerpt, the non-voter seldom gets one that has no news for it.
    async fn send_presence(&self, mut latest: Presence) {
        let mut reports = self.local.presence.subscribe();
        let mut members = self.members.subscribe();
        let mut sent = latest.clone();
        let mut sent_at = Instant::now();
        loop {
            tokio::select! {
                Ok(()) = reports.changed() => latest.clone_from(&reports.borrow()),
                Ok(()) = members.changed() => {}
                else => return,
            }
            sent = match members.borrow().as_ref().map(|members| latest.limited_to(members)) {
                Some(limited) if !limited.has_news(&sent) && sent_at.elapsed() < PRESENCE_INTERVAL_MAX => {
                    continue;
                }
                Some(limited) => limited,
                None => latest.clone(),
            };
            self.link.send(ClusterFrameKind::Presence, sent.encode());
            sent_at = Instant::now();
        }
    }
}

impl LocalMember {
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
/// Each update of a full excerpt costs its holder time for every member.
const LARGE_UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The personal records of partners wait this long for another update. Gossip carries the ends of their parts meanwhile.
const PARTNERS_INTERVAL: Duration = Duration::from_secs(3);
const CUSTODY_DELAY: Duration = Duration::from_secs(10);
const PRESENCE_INTERVAL_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
