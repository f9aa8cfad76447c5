//! Promotion and demotion. The owner key changes a member's replica ID. That member learns its new ID from an excerpt,
//! and [`Cluster`](crate::Cluster) then restarts it in the new role.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::{ClusterAction, ClusterFrameKind, RoleChange};
use dwcp_consensus::{Anchor, EpochConfig, Member, ReplicaId};
use dwcp_sys::identity::Fingerprint;

use super::LocalMember;
use super::actions::CHANGE_TIMEOUT;
use super::calls::ROUTED_BYTES_MAX;
use super::uplink::{self, UplinkError, Voter};
use crate::encoding::to_vec;
use crate::error::WriteError;
use crate::excerpt::receiver::Receiver;
use crate::excerpt::supplement::Supplement;
use crate::follow::opening;
use crate::frame::read_frame_unless_silent;
use crate::owner_key::OwnerKey;
use crate::role::{self, Role};
use crate::roster::RosterMember;
use crate::routes::{LinkSender, SILENCE_MAX};
use crate::state_machine::State;

/// The replica ID and the epoch with which a member starts in its new role.
#[derive(Debug, Clone)]
pub(crate) struct NextRole {
    pub(crate) replica: ReplicaId,
    pub(crate) anchor: Anchor,
}

impl LocalMember {
    /// Changes a member's role, and waits for the first epoch in which it has that role.
    pub async fn set_role(
        &self,
        key: &OwnerKey,
        member: &RosterMember,
        role: Role,
    ) -> Result<(), WriteError> {
        if Role::of(member.replica) == role {
            return Ok(());
        }
        self.ensure_restricted()?;
        if role == Role::Voter {
            self.check_reachable(member).await?;
        }
        self.check_quorum_after(member, role)?;
        let is_voter = role == Role::Voter;
        let action =
            to_vec(&ClusterAction::SetRole(RoleChange { fingerprint: member.fingerprint, is_voter }));
        let changing = async {
            self.act(Some(key), action, CHANGE_TIMEOUT).await?;
            let has_role = |anchor: &Anchor| {
                anchor.epoch_config.members.iter().any(|other| other.keys.0 == member.signing_key) == is_voter
            };
            self.epoch(super::ADMISSION_TIMEOUT, has_role)
                .await
                .ok_or_else(|| WriteError::InDoubt(self.timeout_error()))?;
            Ok(())
        };
        let mut next_role = self.next_role.subscribe();
        tokio::select! {
            biased;
            // A member that changes its own role may restart before the result arrives.
            () = async { drop(next_role.wait_for(Option::is_some).await) }, if member.replica == self.me => Ok(()),
            result = changing => result,
        }
    }

    /// Fails unless the membership is restricted, and names the members whose announcements are missing.
    pub(crate) fn ensure_restricted(&self) -> Result<(), WriteError> {
        let roster = self.roster();
        if roster.is_restricted {
            return Ok(());
        }
        let missing = roster.members.iter().filter(|member| !member.supports_restriction);
        let names: Vec<&str> = missing.map(|member| member.name.as_str()).collect();
        let fix =
            if names.is_empty() { String::new() } else { format!(": start or upgrade {}", names.join(", ")) };
        Err(WriteError::Rejected(format!("{}{fix}", role::NEEDS_RESTRICTION).into()))
    }

    /// An unreachable voter would still count towards the quorum.
    async fn check_reachable(&self, member: &RosterMember) -> Result<(), WriteError> {
        let RosterMember { name, address, .. } = member;
        if address.is_empty() {
            return Err(WriteError::Rejected(role::VOTER_NEEDS_ADDRESS.into()));
        }
        let result = if member.replica == self.me {
            self.check_address(address).await.map_err(|error| error.to_string())
        } else {
            let dialled = self.connections.try_reach(Fingerprint(member.fingerprint), address).await;
            dialled.map_err(|error| error.to_string())
        };
        result.map_err(|error| {
            let fix = "A voter must be running, and its cluster port must be open to all members";
            WriteError::Rejected(format!("cannot reach {name} at {address}: {error}. {fix}").into())
        })
    }

    /// Refuses a change after which the connected voters would be no quorum, because nothing could undo it.
    fn check_quorum_after(&self, member: &RosterMember, role: Role) -> Result<(), WriteError> {
        let roster = self.roster();
        let votes = |it: &&RosterMember| {
            if it.replica == member.replica { role == Role::Voter } else { it.is_voter() }
        };
        let voters: Vec<&RosterMember> = roster.members.iter().filter(votes).collect();
        let protocol = self.anchor.borrow().epoch_config.protocol;
        let committee = (0..voters.len() as u16).map(ReplicaId).collect();
        let next = EpochConfig { epoch: 0, protocol, members: Vec::new(), committee, rotation: None };
        // The state machine refuses an empty or oversized set of voters.
        let Some(next) = next.voters() else { return Ok(()) };
        let reached = self.reached();
        let missing = voters.iter().filter(|it| it.replica != self.me && !reached.contains(&it.replica));
        let missing: Vec<&str> = missing.map(|member| member.name.as_str()).collect();
        if voters.len() - missing.len() >= next.quorum() {
            return Ok(());
        }
        let missing = missing.join(", ");
        Err(WriteError::Rejected(
            format!(
                "the cluster would lose its quorum; first start or demote the unreachable members: {missing}"
            )
            .into(),
        ))
    }

    /// Asks for a restart if an agreed state gives this member another replica ID. Returns whether it does.
    pub(super) fn adopt_role(&self, state: &State, anchor: &Anchor) -> bool {
        let key = self.key.public();
        let is_own = |member: &&Member| member.keys.0 == key;
        let Some(replica) = state.members.values().find(is_own).map(|own| own.replica) else { return false };
        // The member keeps its old role until the epoch has changed, because the old epoch may still need its votes.
        let in_epoch = anchor.epoch_config.members.iter().find(is_own).map(|own| own.replica);
        let is_due = replica != self.me && in_epoch == Some(replica).filter(|it| role::is_voter(*it));
        if is_due {
            self.next_role.send_replace(Some(NextRole { replica, anchor: anchor.clone() }));
            self.role_changed.notify_one();
        }
        is_due
    }

    /// While the other voters do not count this one as a voter, asks them whether it has been demoted. It may have been
    /// down at the time.
    pub(super) async fn watch_for_demotion(self: Arc<Self>) {
        let mut anchors = self.anchor.clone();
        let mut pause = PAUSE_MIN;
        loop {
            let anchor = anchors.borrow_and_update().clone();
            let is_excluded =
                || !anchor.epoch_config.contains(self.me) || !self.connections.refusing().is_empty();
            for voter in &uplink::voters(&self, &anchor) {
                if !is_excluded() {
                    break;
                }
                let asking = tokio::time::timeout(ASK_TIMEOUT, self.ask_for_role(voter, &anchor));
                if matches!(asking.await, Ok(Ok(()))) {
                    return;
                }
            }
            pause = if is_excluded() { (2 * pause).min(PAUSE_MAX) } else { PAUSE_MIN };
            if matches!(tokio::time::timeout(pause, anchors.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// Reads a voter's excerpts until one changes this member's role.
    async fn ask_for_role(&self, voter: &Voter, anchor: &Anchor) -> Result<(), UplinkError> {
        let mut receiver = Receiver::new(self.cluster, self.fingerprint, anchor.clone());
        let (stream, _) =
            uplink::connect(self, voter, &opening(&receiver.begin(None), None, &Supplement::default()))
                .await?;
        let (mut input, output) = tokio::io::split(stream);
        let reading = async {
            loop {
                let (kind, body) =
                    read_frame_unless_silent(&mut input, ROUTED_BYTES_MAX, SILENCE_MAX).await?;
                if kind == ClusterFrameKind::Excerpt {
                    receiver.handle_changes(&body)?;
                } else if kind == ClusterFrameKind::Proof {
                    let state = receiver.handle_proof(&body)?;
                    if self.adopt_role(&state, &receiver.anchor) {
                        return Ok(());
                    }
                }
            }
        };
        // The writer only sends keepalives.
        let (_link, writer) = LinkSender::new();
        tokio::select! {
            result = reading => result,
            error = writer.run(output) => Err(error.into()),
        }
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const ASK_TIMEOUT: Duration = Duration::from_secs(60);
