//! Signs actions and submits them: record writes, this member's data address, and the changes that need the owner key.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use dwcp_abi::wire::{
    AttributeChange, ClusterAction, LongBytes, ReplicatedCommand, ReplicatedPut, SIGNER_OWNER_KEY,
};
use tokio::time::Instant;

use super::continuity::OUTDATED;
use super::{EPOCH_TIMEOUT, LocalMember};
use crate::attributes::Attributes;
use crate::encoding::to_vec;
use crate::error::{SubmitError, WriteError};
use crate::fleet_state::UnsignedAction;
use crate::outcome::Outcome;
use crate::owner_key::OwnerKey;
use crate::pending::CommandResponse;
use crate::proposals::Approvals;
use crate::record_write::RecordWrite;
use crate::records::Records;
use crate::role::ROLE_LABEL;
use crate::roster::RosterMember;
use crate::signature::Statement;
use crate::text::printable;
use crate::{announcement, restriction};

impl LocalMember {
    /// Writes records atomically, and returns a state that includes the write. Returns within 5 s.
    pub async fn write_records(&self, write: RecordWrite) -> Result<Arc<Records>, WriteError> {
        self.write_signed(None, &write).await
    }

    /// Like [`write_records`](Self::write_records), but may replace or delete the records of any member.
    pub async fn write_records_as_owner(
        &self,
        key: &OwnerKey,
        write: RecordWrite,
    ) -> Result<Arc<Records>, WriteError> {
        self.write_signed(Some(key), &write).await
    }

    async fn write_signed(
        &self,
        key: Option<&OwnerKey>,
        write: &RecordWrite,
    ) -> Result<Arc<Records>, WriteError> {
        let operations = write.encode().map_err(rejected)?;
        self.act(key, to_vec(&ClusterAction::WriteRecords(LongBytes(&operations))), WRITE_TIMEOUT).await?;
        Ok(self.records())
    }

    /// Returns once the roster and the records include every change that any member has acknowledged, or within 5 s.
    pub async fn synchronize(&self) -> Result<(), WriteError> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        self.await_quorum(deadline).await?;
        self.decide(to_vec(&ReplicatedCommand::Noop(0)), deadline).await.map(drop)
    }

    /// Signs `bytes` with this member's replica key. The `domain` names their purpose.
    /// [`Roster::is_signed_by`](crate::Roster::is_signed_by) verifies the signature.
    pub fn sign(&self, domain: &str, bytes: &[u8]) -> [u8; 64] {
        self.key.sign(&Statement::application(&self.cluster, domain, bytes))
    }

    /// Announces this member's data address and the features that it supports, unless the roster already shows them.
    pub async fn announce(&self, data_address: &str) -> Result<(), WriteError> {
        printable(data_address.as_bytes()).ok_or(rejected("the data address exceeds 128 bytes"))?;
        let _one_at_a_time = self.announcing.lock().await;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.await_quorum(deadline).await?;
        // This comes first, so that a member whose data address is listed is also ready for the restriction.
        if self.roster().by_replica(self.me).is_some_and(|own| !own.supports_restriction) {
            let key = restriction::announcement_key(self.me);
            let value = restriction::sign_announcement(&self.key);
            let put = ReplicatedPut { key: key.as_bytes(), value: &value, expected: u64::MAX };
            self.decide(to_vec(&ReplicatedCommand::Put(put)), deadline).await?;
        }
        self.announce_data_address(data_address, deadline).await
    }

    /// The address is an ordinary value until the cluster has applied its first signed action.
    async fn announce_data_address(&self, data_address: &str, deadline: Instant) -> Result<(), WriteError> {
        let roster = self.roster();
        let is_current = |own: &RosterMember| own.has_announced(data_address);
        if roster.by_replica(self.me).is_none_or(is_current) {
            return Ok(());
        }
        if !roster.is_fleet_enabled {
            let key = announcement::key(self.me);
            let value = to_vec(&announcement::sign(&self.key, &self.fingerprint, data_address));
            let put = ReplicatedPut { key: key.as_bytes(), value: &value, expected: u64::MAX };
            self.decide(to_vec(&ReplicatedCommand::Put(put)), deadline).await?;
            // The value has no effect if another member enabled the fleet first.
            let roster = self.roster();
            if !roster.is_fleet_enabled || roster.by_replica(self.me).is_none_or(is_current) {
                return Ok(());
            }
        }
        let action = to_vec(&ClusterAction::SetDataAddress(data_address.as_bytes()));
        self.act(None, action, CHANGE_TIMEOUT).await.map(drop)
    }

    /// Makes the state machine refuse admissions and removals without the owner key, permanently. Does nothing if the
    /// cluster has no owner key, or if a member has not announced its support.
    pub async fn restrict_membership(&self) -> Result<(), WriteError> {
        if !self.roster().is_ready_to_restrict() {
            return Ok(());
        }
        self.act(None, to_vec(&ClusterAction::RestrictMembership(0)), CHANGE_TIMEOUT).await.map(drop)
    }

    /// Makes `public` the owner key if `current` is the present one. Otherwise adds this member's approval, and returns
    /// the count if more approvals are needed.
    pub async fn set_owner_key(
        &self,
        current: Option<&OwnerKey>,
        public: [u8; 32],
    ) -> Result<Option<Approvals>, WriteError> {
        self.act(current, to_vec(&ClusterAction::SetOwnerKey(public)), CHANGE_TIMEOUT).await
    }

    /// Replaces a member's site, region and labels.
    pub async fn set_attributes(
        &self,
        key: &OwnerKey,
        fingerprint: [u8; 32],
        attributes: &Attributes,
    ) -> Result<(), WriteError> {
        attributes.validate().map_err(rejected)?;
        if attributes.labels.contains_key(ROLE_LABEL) {
            return Err(rejected("a role is not a label; use `dwcp cluster promote` or `demote`"));
        }
        let action = attributes.with_wire(|attributes| {
            to_vec(&ClusterAction::SetAttributes(AttributeChange { fingerprint, attributes }))
        });
        self.act(Some(key), action, CHANGE_TIMEOUT).await.map(drop)
    }

    /// Removes another member without approvals, and waits for the first epoch without it.
    pub async fn remove_as_owner(&self, key: &OwnerKey, member: &RosterMember) -> Result<(), WriteError> {
        self.act(Some(key), to_vec(&ClusterAction::Remove(member.fingerprint)), CHANGE_TIMEOUT).await?;
        let is_gone = |anchor: &dwcp_consensus::Anchor| {
            anchor.epoch_config.members.iter().all(|other| other.keys.0 != member.signing_key)
        };
        self.epoch(EPOCH_TIMEOUT, is_gone)
            .await
            .map(drop)
            .ok_or_else(|| WriteError::InDoubt(self.timeout_error()))
    }

    /// Signs an encoded action with the owner key or this member's key, and submits it.
    pub(super) async fn act(
        &self,
        owner: Option<&OwnerKey>,
        action: Vec<u8>,
        timeout: Duration,
    ) -> Result<Option<Approvals>, WriteError> {
        let deadline = Instant::now() + timeout;
        self.await_quorum(deadline).await?;
        self.decide(self.sign_action(owner, &action), deadline).await
    }

    /// Returns the command for an encoded action, signed with the owner key or this member's key.
    pub(super) fn sign_action(&self, owner: Option<&OwnerKey>, action: &[u8]) -> Vec<u8> {
        let counters = *self.views.counters.borrow();
        let (key, signer, admitted_at, last) = match owner {
            Some(owner) => (&owner.0, SIGNER_OWNER_KEY, 0, counters.last_owner_sequence),
            None => (&self.key, self.fingerprint, counters.admitted_at, counters.last_sequence),
        };
        let sequence = self.next_sequence(last);
        let unsigned = UnsignedAction { cluster: &self.cluster, signer, admitted_at, sequence, action };
        to_vec(&ReplicatedCommand::Signed(unsigned.sign(key)))
    }

    /// Returns a number above `last` and above every number that this process has used. The wall clock keeps it apart
    /// from undecided commands of an earlier process, and from those of other members that hold the owner key.
    fn next_sequence(&self, last: u64) -> u64 {
        let now_us = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_micros() as u64);
        // A stolen owner key must not be able to exhaust the numbers of this member's own key.
        if last > u64::MAX / 2 {
            return last.saturating_add(1);
        }
        self.sequence.fetch_max(now_us.max(last + 1), Ordering::Relaxed);
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until this member has caught up and reaches a quorum. A command that is refused here was never submitted,
    /// so it cannot take effect later.
    pub(crate) async fn await_quorum(&self, deadline: Instant) -> Result<(), WriteError> {
        loop {
            if self.outdated().is_some() {
                return Err(WriteError::NoQuorum(OUTDATED.to_owned()));
            }
            let reason = match self.timeout_error() {
                SubmitError::Timeout if self.roster().is_caught_up => return Ok(()),
                SubmitError::NoQuorum { needed, voters, missing, .. } => format!(
                    "the cluster has no quorum: {needed} of {voters} members must respond. Unreachable: {missing}"
                ),
                SubmitError::Unwritable(reason) => reason,
                SubmitError::Removed => return Err(WriteError::NoQuorum(SubmitError::Removed.to_string())),
                SubmitError::Timeout | SubmitError::Busy | SubmitError::TooLarge => {
                    "this member has not caught up with the cluster yet; retry later".to_owned()
                }
            };
            if Instant::now() + DECISION_TIME_MIN >= deadline {
                return Err(WriteError::NoQuorum(reason));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Submits a command. Returns the count of approvals if it needs more.
    async fn decide(&self, command: Vec<u8>, deadline: Instant) -> Result<Option<Approvals>, WriteError> {
        let response = tokio::time::timeout_at(deadline, self.request(command, None, None)).await;
        match response.unwrap_or_else(|_| Err(self.timeout_error())).map_err(WriteError::InDoubt)? {
            CommandResponse::Outcome(Outcome::Done(_) | Outcome::Admitted(_)) => Ok(None),
            CommandResponse::Outcome(Outcome::NeedsApproval(approvals)) => Ok(Some(approvals)),
            CommandResponse::Outcome(Outcome::Changed(_)) => Err(WriteError::Conflict),
            CommandResponse::Outcome(Outcome::Rejected(why)) => Err(rejected(why)),
            CommandResponse::RejectedAtVoter(why) => Err(WriteError::Rejected(why.into())),
            // The command was ordered in a part of the log that this member skipped by state transfer.
            CommandResponse::Repeated | CommandResponse::Value(_) => {
                Err(WriteError::InDoubt(SubmitError::Timeout))
            }
        }
    }
}

fn rejected(why: &'static str) -> WriteError {
    WriteError::Rejected(why.into())
}

/// Leaves time for an HTTP response within 5 s.
const WRITE_TIMEOUT: Duration = Duration::from_millis(4700);
/// The timeout of rare changes, which may have to wait for a new leader or epoch.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(12);
/// A command is not submitted with less time than this left, because its result would be in doubt.
const DECISION_TIME_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
