//! The part of the replicated state that version 0.1.0 does not have: the owner key, the members' attributes and data
//! addresses, used invitations and owned records. Like the rest of the state machine, it is deterministic.
//!
//! The state changes through signed actions. Consensus alone does not authenticate a command's author, because a Raft
//! leader can append any entry.
mod record_store;
mod snapshot;
mod used_set;

use std::collections::{BTreeMap, BTreeSet};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAction, Enrollment, LongBytes, MemberInfo, SIGNER_OWNER_KEY, SignedAction};
use dwcp_consensus::{Member, ReplicaId};

use crate::attributes::Attributes;
use crate::kv::Values;
use crate::outcome::Outcome;
use crate::proposals::{Approvals, Voters};
use crate::signature::{Purpose, SecretKey, Statement};
use crate::text::{clean, printable};
use crate::{announcement, invitation};
use record_store::RecordStore;
use used_set::UsedSet;

/// The members by replica ID.
pub(crate) type Members = BTreeMap<ReplicaId, Member>;

/// The state that exists once the cluster has applied a signed action.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FleetState {
    pub(crate) owner_key: Option<[u8; 32]>,
    pub(crate) owner_sequences: Sequences,
    /// One profile for each member, by fingerprint.
    pub(crate) profiles: BTreeMap<[u8; 32], Profile>,
    /// By expiry time and key, so that the invitations that expire first are the first to count as used.
    invitations: UsedSet<(u64, [u8; 32]), USED_INVITATIONS_MAX>,
    pub(crate) store: RecordStore,
}

/// A member's properties in addition to its keys, name and address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Profile {
    /// Signatures cover this position, so the actions of an earlier membership cannot be replayed.
    pub(crate) admitted_at: u64,
    pub(crate) data_address: String,
    pub(crate) attributes: Attributes,
    /// The owner key that this member has approved, until enough others have too.
    approved_key: Option<[u8; 32]>,
    pub(crate) sequences: Sequences,
}

/// The sequence numbers that a signer has used.
pub(crate) type Sequences = UsedSet<u64, SEQUENCES_MAX>;

/// The authenticated author of an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signer {
    Member([u8; 32]),
    OwnerKey,
}

/// The validated fleet state of a node that is about to be admitted.
#[derive(Debug)]
pub(crate) struct Admission {
    fingerprint: [u8; 32],
    profile: Profile,
    invitation: Option<(u64, [u8; 32])>,
}

/// An action before it is signed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnsignedAction<'a> {
    pub(crate) cluster: &'a [u8; 32],
    pub(crate) signer: [u8; 32],
    /// [`Profile::admitted_at`], or 0 for the owner key.
    pub(crate) admitted_at: u64,
    pub(crate) sequence: u64,
    pub(crate) action: &'a [u8],
}

impl<'a> UnsignedAction<'a> {
    pub(crate) fn sign(&self, key: &SecretKey) -> SignedAction<'a> {
        let Self { signer, sequence, action, .. } = *self;
        SignedAction { signer, sequence, action: LongBytes(action), signature: key.sign(&self.statement()) }
    }

    fn statement(&self) -> Statement {
        let (admitted_at, sequence) = (self.admitted_at.to_le_bytes(), self.sequence.to_le_bytes());
        Statement::new(Purpose::Action, &[self.cluster, &self.signer, &admitted_at, &sequence, self.action])
    }
}

impl Profile {
    /// The profile of a member that was admitted without an invitation.
    pub(crate) fn new(about: &MemberInfo<'_>, data_address: &str) -> Self {
        let attributes = Attributes { region: clean(about.region), ..Attributes::default() };
        Self { data_address: data_address.to_owned(), attributes, ..Self::default() }
    }
}

impl FleetState {
    /// Creates the state if every member has stored an announcement.
    pub(crate) fn from_announcements(members: &Members, values: &Values) -> Option<Self> {
        let profile = |member: &Member| {
            let about = MemberInfo::decode(&member.about).ok()?;
            Some((about.fingerprint, Profile::new(&about, announcement::stored(values, member)?)))
        };
        Some(Self { profiles: members.values().map(profile).collect::<Option<_>>()?, ..Self::default() })
    }

    /// Verifies the signature and consumes the sequence number. An action that then fails has used its number too;
    /// otherwise another member could replay it when its conditions hold.
    pub(crate) fn authenticate(
        &mut self,
        signed: &SignedAction<'_>,
        cluster: &[u8; 32],
        members: &Members,
    ) -> Result<Signer, Outcome> {
        let SignedAction { signer: name, sequence, action, signature } = *signed;
        let (signer, key, admitted_at, sequences) = if name == SIGNER_OWNER_KEY {
            let key = self.owner_key.ok_or(Outcome::Rejected("the cluster has no owner key"))?;
            (Signer::OwnerKey, key, 0, &mut self.owner_sequences)
        } else {
            let known = find(members, &name).zip(self.profiles.get_mut(&name));
            let (member, profile) = known.ok_or(Outcome::Rejected("the signer is not a member"))?;
            (Signer::Member(name), member.keys.0, profile.admitted_at, &mut profile.sequences)
        };
        let unsigned = UnsignedAction { cluster, signer: name, admitted_at, sequence, action: action.0 };
        if !unsigned.statement().is_signed_by(&key, &signature) {
            return Err(Outcome::Rejected("the signature is invalid"));
        }
        if !sequences.insert(sequence) {
            return Err(Outcome::Rejected(
                "the signed command is a replay, or was overtaken by 256 later ones",
            ));
        }
        Ok(signer)
    }

    /// Performs an authenticated action.
    pub(crate) fn perform(
        &mut self,
        signer: Signer,
        action: &[u8],
        members: &mut Members,
        voters: &Voters,
    ) -> Result<(), Outcome> {
        let action = ClusterAction::decode(action).map_err(|_| Outcome::Rejected("unknown action"))?;
        match (action, signer) {
            (ClusterAction::WriteRecords(operations), _) => {
                self.store.write(signer, operations.0, |owner| self.profiles.contains_key(owner))?;
            }
            (ClusterAction::SetDataAddress(address), Signer::Member(member)) => {
                let address = printable(address).ok_or(Outcome::Rejected("the data address is invalid"))?;
                address.clone_into(&mut self.profile(&member)?.data_address);
            }
            (ClusterAction::SetDataAddress(_), Signer::OwnerKey) => {
                return Err(Outcome::Rejected("only a member can set its data address"));
            }
            (ClusterAction::SetOwnerKey(key), Signer::Member(member)) => {
                self.approve_owner_key(&member, key, members, voters)?;
            }
            (ClusterAction::SetOwnerKey(key), Signer::OwnerKey) => self.set_owner_key(key),
            (ClusterAction::SetAttributes(change), Signer::OwnerKey) => {
                let attributes = Attributes::from_wire(&change.attributes);
                attributes.validate().map_err(Outcome::Rejected)?;
                self.profile(&change.fingerprint)?.attributes = attributes;
            }
            (ClusterAction::Remove(fingerprint), Signer::OwnerKey) => {
                let replica = find(members, &fingerprint).ok_or(NO_SUCH_MEMBER)?.replica;
                if members.len() == 1 {
                    return Err(Outcome::Rejected("the last member cannot be removed"));
                }
                members.remove(&replica);
                self.profiles.remove(&fingerprint);
            }
            (ClusterAction::SetAttributes(_) | ClusterAction::Remove(_), Signer::Member(_)) => {
                return Err(Outcome::Rejected("this change needs the owner key"));
            }
        }
        Ok(())
    }

    /// The first owner key needs f + 1 approvals, like any cluster-wide change. Replacing a key without its signature
    /// also needs a majority of the members, because f is 0 in a small cluster and under Raft.
    fn approve_owner_key(
        &mut self,
        member: &[u8; 32],
        key: [u8; 32],
        members: &Members,
        voters: &Voters,
    ) -> Result<(), Outcome> {
        if self.owner_key == Some(key) {
            return Ok(());
        }
        self.profile(member)?.approved_key = Some(key);
        let approving = self.profiles.iter().filter(|(_, profile)| profile.approved_key == Some(key));
        let approving: BTreeSet<ReplicaId> =
            approving.filter_map(|(fingerprint, _)| Some(find(members, fingerprint)?.replica)).collect();
        let majority = Approvals { given: approving.len(), needed: members.len() / 2 + 1 };
        let required = self.owner_key.map(|_| majority).into_iter().chain([voters.approvals(&approving)]);
        if let Some(missing) = required.into_iter().find(|approvals| !approvals.is_sufficient()) {
            return Err(Outcome::NeedsApproval(missing));
        }
        self.set_owner_key(key);
        Ok(())
    }

    fn set_owner_key(&mut self, key: [u8; 32]) {
        if self.owner_key.replace(key) != Some(key) {
            // A stolen key could have used up the sequence numbers.
            self.owner_sequences = Sequences::default();
            self.profiles.values_mut().for_each(|profile| profile.approved_key = None);
        }
    }

    fn profile(&mut self, fingerprint: &[u8; 32]) -> Result<&mut Profile, Outcome> {
        self.profiles.get_mut(fingerprint).ok_or(NO_SUCH_MEMBER)
    }

    /// Validates the announcement and the invitation of `member`. The members check the invitation's expiry against
    /// their own clocks before they approve.
    pub(crate) fn validate_enrollment(
        &self,
        enrollment: &Enrollment<'_>,
        member: &Member,
        cluster: &[u8; 32],
    ) -> Result<Admission, &'static str> {
        let about = MemberInfo::decode(&member.about).map_err(|_| "the node's description is invalid")?;
        let data_address = announcement::verify(&enrollment.credentials.announcement, member);
        let mut profile = Profile::new(&about, data_address.ok_or("the node's announcement is invalid")?);
        let fingerprint = about.fingerprint;
        // A member that lost its records keeps its attributes, unless an invitation replaces them.
        if enrollment.credentials.invitation.is_empty() {
            if let Some(known) = self.profiles.get(&fingerprint) {
                profile.attributes = known.attributes.clone();
            }
            return Ok(Admission { fingerprint, profile, invitation: None });
        }
        let terms = invitation::verify(enrollment, cluster, self.owner_key.as_ref())?;
        let invitation = (terms.expires_at, terms.key);
        if self.invitations.contains(&invitation) {
            return Err("the invitation was already used; create another with `dwcp cluster token`");
        }
        let stated = std::mem::replace(&mut profile.attributes, Attributes::from_wire(&terms.attributes));
        if profile.attributes.region.is_empty() {
            profile.attributes.region = stated.region;
        }
        profile.attributes.validate()?;
        Ok(Admission { fingerprint, profile, invitation: Some(invitation) })
    }

    pub(crate) fn admit(&mut self, admission: Admission, position: u64) {
        let Admission { fingerprint, profile, invitation } = admission;
        self.profiles.insert(fingerprint, Profile { admitted_at: position, ..profile });
        if let Some(invitation) = invitation {
            self.invitations.insert(invitation);
        }
    }

    /// Removes a former member's profile. Its records stay.
    pub(crate) fn remove(&mut self, member: &Member) {
        if let Ok(about) = MemberInfo::decode(&member.about) {
            self.profiles.remove(&about.fingerprint);
        }
    }
}

fn find<'a>(members: &'a Members, fingerprint: &[u8; 32]) -> Option<&'a Member> {
    let matches = |member: &&Member| {
        MemberInfo::decode(&member.about).is_ok_and(|about| about.fingerprint == *fingerprint)
    };
    members.values().find(matches)
}

const NO_SUCH_MEMBER: Outcome = Outcome::Rejected("there is no such member");
/// Twice the number of commands that a member can have pending, because consensus may reorder them.
const SEQUENCES_MAX: usize = 256;
const USED_INVITATIONS_MAX: usize = 4096;
