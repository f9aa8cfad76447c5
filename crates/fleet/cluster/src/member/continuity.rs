//! Detects that a cluster's only voter has returned to an older state, by the receipts of its non-voters. With several
//! voters, consensus detects that instead.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{ClusterFollow, ClusterFrameKind, ExcerptVersion};
use dwcp_consensus::{Anchor, ReplicaId};
use dwcp_sys::identity::Fingerprint;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use super::LocalMember;
use crate::driver::Request;
use crate::encoding::to_vec;
use crate::excerpt::receipt::Receipt;
use crate::excerpt::supplement::Stamp;
use crate::follow::{REFUSED_OUTDATED, read_receipt};
use crate::frame::write_last_frame;
use crate::history::{History, is_older};
use crate::state_machine::State;
use crate::store::{Note, Store, StoreError};
use crate::text::clean;

/// A member's knowledge of lost state.
#[derive(Debug)]
pub(super) struct Continuity {
    file: PathBuf,
    pub(super) started: Instant,
    restore_point: Option<RestorePoint>,
    pub(super) evidence: watch::Sender<Evidence>,
    pub(super) custodians: watch::Sender<Vec<ReplicaId>>,
}

/// The names of the members that have shown that state was lost.
#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    /// This member has proved that this voter is outdated. The voter then refuses changes until it is restored.
    pub(super) witness: Option<String>,
    /// These members claim newer records without proof.
    pub(super) claimants: BTreeSet<String>,
    /// These members have returned with records that the restore did not know.
    pub(super) latecomers: BTreeSet<String>,
    /// On a non-voter: the voter that reports that it is outdated.
    pub(super) outdated_voter: Option<String>,
}

/// What the last restore knew.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestorePoint {
    /// The newest version of which it had a copy.
    pub(crate) newest: ExcerptVersion,
    /// The version with which the cluster continued.
    pub(crate) first: ExcerptVersion,
    /// [`Receipt::content`] of the restored copy; zeros if that was the voter's own state.
    pub(crate) content: [u8; 32],
}

impl RestorePoint {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.content.to_vec(), to_vec(&self.newest), to_vec(&self.first)].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, versions) = bytes.split_first_chunk()?;
        let mut reader = Reader::new(versions);
        let newest = ExcerptVersion::read(&mut reader).ok()?;
        Some(Self { newest, first: ExcerptVersion::read(&mut reader).ok()?, content: *content })
    }

    fn has_missed(&self, version: ExcerptVersion, receipt: Option<&Receipt>) -> bool {
        let is_lost = is_older(self.newest, version) && version.epoch < self.first.epoch;
        is_lost && receipt.is_none_or(|receipt| receipt.content() != self.content)
    }
}

impl Continuity {
    pub(super) fn load(file: &Path) -> Result<Self, StoreError> {
        let store = Store::open_existing(file)?;
        let witness = store.note(Note::Outdated)?.map(|name| clean(&name));
        Ok(Self {
            file: file.to_owned(),
            started: Instant::now(),
            custodians: watch::Sender::default(),
            restore_point: store.note(Note::RestorePoint)?.and_then(|bytes| RestorePoint::decode(&bytes)),
            evidence: watch::Sender::new(Evidence { witness, ..Evidence::default() }),
        })
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.evidence.borrow().witness.is_some()
    }

    pub(super) async fn until_outdated(&self) {
        // The sender is part of `self`, so the wait cannot fail.
        drop(self.evidence.subscribe().wait_for(|evidence| evidence.witness.is_some()).await);
    }

    /// The mark is stored, because the witness may be offline after this voter's next start.
    async fn mark_outdated(&self, member: String) {
        tracing::error!(component = "acp", member, "{OUTDATED}");
        self.evidence.send_modify(|evidence| evidence.witness = Some(member.clone()));
        let file = self.file.clone();
        let storing = move || Store::open_existing(&file)?.put_note(Note::Outdated, member.as_bytes());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(storing).await {
            tracing::warn!(component = "acp", %error, "cannot record that this voter is outdated");
        }
    }

    fn add_name(&self, list: fn(&mut Evidence) -> &mut BTreeSet<String>, member: &str) {
        let add = |evidence: &mut Evidence| {
            list(evidence).len() < NAMES_MAX && list(evidence).insert(member.to_owned())
        };
        if self.evidence.send_if_modified(add) {
            tracing::warn!(
                component = "acp",
                member,
                "a member has records that this voter lacks; see `dwcp doctor`"
            );
        }
    }
}

impl LocalMember {
    pub(super) fn choose_custodians(&self) {
        self.continuity.custodians.send_replace(self.custodians());
    }

    /// Whether a non-voter gets the supplement. In a small cluster, a restore may use the excerpt of any member.
    pub(super) fn is_custodian(&self, member: ReplicaId) -> bool {
        self.is_only_voter()
            && (!self.roster().is_large() || self.continuity.custodians.borrow().contains(&member))
    }

    /// The non-voters of a large cluster that get full excerpts, so that this voter can be restored if it is the only one.
    /// They are the connected ones with the lowest fingerprints, because that choice survives a restart and seldom
    /// changes with a join.
    fn custodians(&self) -> Vec<ReplicaId> {
        if !self.is_only_voter() {
            return Vec::new();
        }
        let roster = self.roster();
        let linked = self.routes.linked();
        // After a start, the first members to reconnect would be chosen only to be replaced.
        let is_starting = self.uptime() < 2 * RECONNECT_TIME;
        let non_voters = roster.members.iter().filter(|member| !member.is_voter());
        let mut candidates: Vec<_> =
            non_voters.filter(|it| is_starting || linked.binary_search(&it.replica).is_ok()).collect();
        candidates.sort_unstable_by_key(|member| &member.fingerprint);
        candidates.iter().take(CUSTODIANS).map(|member| member.replica).collect()
    }

    pub(crate) fn is_only_voter(&self) -> bool {
        matches!(&self.anchor.borrow().epoch_config.members[..], [only] if only.replica == self.me)
    }

    /// Compares a node's records with this voter's history. Returns the `Follow` request to serve, or fails if this voter
    /// is outdated. The node need not be in the roster, because its admission may be part of the lost state.
    pub(super) async fn check_follower(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        fingerprint: &[u8; 32],
        request: &[u8],
    ) -> std::io::Result<Vec<u8>> {
        let mut request = ClusterFollow::decode(request).map_err(|_| std::io::ErrorKind::InvalidData)?;
        let receipt = read_receipt(stream).await;
        if !self.continuity.is_outdated() {
            let proven = receipt.as_ref().filter(|it| it.is_signed_by(&self.cluster, &self.key.public()));
            self.compare(fingerprint, proven.map_or(request.version, |it| it.version), proven).await?;
        }
        if self.continuity.is_outdated() {
            // A member without a receipt may take a refusal for its removal.
            if receipt.is_some() {
                write_last_frame(stream, ClusterFrameKind::Refused, REFUSED_OUTDATED).await?;
            }
            return Err(std::io::ErrorKind::PermissionDenied.into());
        }
        // After an upgrade of this voter, the excerpt of the same version can have other entries.
        let publications = self.publications.borrow();
        request.has_excerpt &= match receipt {
            Some(receipt) => publications.has_recent(&receipt.root()),
            None => publications.history.has_single_root(request.version),
        };
        Ok(to_vec(&request))
    }

    async fn compare(
        &self,
        fingerprint: &[u8; 32],
        version: ExcerptVersion,
        proven: Option<&Receipt>,
    ) -> std::io::Result<()> {
        if proven.is_some_and(|receipt| self.publications.borrow().history.contains(&receipt.root())) {
            return Ok(());
        }
        // While this voter replays its log, any member may be ahead of it.
        self.until_replayed().await?;
        let listed = self.roster().by_fingerprint(fingerprint).map(|member| member.name.clone());
        let Some(name) = listed.or_else(|| proven.map(|_| Fingerprint(*fingerprint).to_string())) else {
            return Ok(());
        };
        if proven.is_some_and(|receipt| self.publications.borrow().history.has_lost(version, &receipt.root()))
        {
            self.continuity.mark_outdated(name).await;
        } else if self.publications.borrow().history.is_behind(version) {
            // A claim without proof only warns, because any member could otherwise stop the cluster.
            self.continuity.add_name(|evidence| &mut evidence.claimants, &name);
        } else if self.continuity.restore_point.is_some_and(|point| point.has_missed(version, proven)) {
            self.continuity.add_name(|evidence| &mut evidence.latecomers, &name);
        }
        Ok(())
    }

    /// Marks this voter as outdated if it has lost the supplement with this stamp. A receipt does not show the loss of a
    /// value, because values are in no excerpt.
    pub(super) async fn check_supplement(&self, fingerprint: &[u8; 32], stamp: &Stamp) {
        let is_lost = self.is_only_voter()
            && stamp.is_signed_by(&self.cluster, &self.key.public())
            && self.publications.borrow().history.has_lost(stamp.version, &stamp.root());
        if is_lost {
            let listed = self.roster().by_fingerprint(fingerprint).map(|member| member.name.clone());
            self.continuity
                .mark_outdated(listed.unwrap_or_else(|| Fingerprint(*fingerprint).to_string()))
                .await;
        }
    }

    async fn until_replayed(&self) -> std::io::Result<()> {
        let mut publications = self.publications.subscribe();
        drop(timeout(REPLAY_TIMEOUT, publications.wait_for(|it| it.history.current.is_some())).await?);
        Ok(())
    }

    /// Whether this voter may change the state. Just after its start, the only voter first gives its non-voters time to
    /// connect, because a change of an outdated state would reuse their order IDs.
    pub(super) async fn may_change_state(&self) -> bool {
        let is_unconfirmed =
            || self.is_only_voter() && self.routes.linked().len() + 1 < self.roster().members.len();
        while self.continuity.started.elapsed() < RECONNECT_TIME && is_unconfirmed() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        !self.continuity.is_outdated()
    }

    /// The only voter's state, epoch and history; `None` if its replica does not run.
    pub(crate) async fn export(&self) -> Option<(State, Anchor, History)> {
        self.until_replayed().await.ok()?;
        let (reply, response) = oneshot::channel();
        self.inbox.try_send(Request::Export(reply)).ok()?;
        let (state, anchor) = response.await.ok()?;
        Some((state, anchor, self.publications.borrow().history.clone()))
    }
}

/// The reason for a refused change.
pub(super) const OUTDATED: &str = "the cluster state of the only voter is older than that of its members, so it \
    refuses changes; run `dwcp cluster restore` on it";
/// A running non-voter tries to connect every two seconds.
const RECONNECT_TIME: Duration = Duration::from_millis(2500);
/// Shorter than the time for which a non-voter waits for an answer.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CUSTODIANS: usize = 3;
const NAMES_MAX: usize = 16;
