//! The part of the replicated state that version 0.1.0 does not have: the owner key, the members' attributes and data
//! addresses, used invitations and owned records. Like the rest of the state machine, it is deterministic.
//!
//! The state changes through signed actions. Consensus alone does not authenticate a command's author, because a Raft
//! leader can append any entry.
pub(crate) mod record_store;
pub(crate) mod snapshot;
mod used_set;

use std::collections::{BTreeMap, BTreeSet};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAction, Enrollment, LongBytes, MemberInfo, SIGNER_OWNER_KEY, SignedAction};
use dwcp_consensus::{Member, REPLICAS_MAX, ReplicaId};

use crate::attributes::Attributes;
use crate::encoding::to_vec;
use crate::kv::Values;
use crate::outcome::Outcome;
use crate::proposals::{Approvals, Voters};
pub(crate) use crate::role::Members;
use crate::role::{self, ROLE_LABEL, Role};
use crate::signature::{Purpose, SecretKey, Statement};
use crate::text::{clean, printable};
use crate::{announcement, invitation, restriction};
use record_store::RecordStore;
use used_set::UsedSet;

/// The state that exists once the cluster has applied a signed action.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FleetState {
    pub(crate) owner_key: Option<[u8; 32]>,
    pub(crate) owner_sequences: Sequences,
    /// Whether the rules of [`restriction`] apply. While this is false, the state is that of version 0.2.0.
    pub(crate) is_restricted: bool,
    /// Counts the commands that could have changed an excerpt, from the first non-voter on.
    pub(crate) revision: u64,
    /// One profile for each member, by fingerprint.
    pub(crate) profiles: BTreeMap<[u8; 32], Profile>,
    /// By expiry time and key, so that the invitations that expire first are the first to count as used.
    pub(crate) invitations: UsedInvitations,
    pub(crate) store: RecordStore,
}

/// A member's properties in addition to its keys, name and address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Profile {
    /// Signatures cover this position, so the actions of an earlier membership cannot be replayed.
    pub(crate) admitted_at: u64,
    /// The time of its join request; 0 if it joined before the membership was restricted.
    requested_at: u64,
    pub(crate) data_address: String,
    pub(crate) attributes: Attributes,
    /// The owner key that this member has approved, until enough others have too.
    approved_key: Option<[u8; 32]>,
    pub(crate) sequences: Sequences,
}

/// The sequence numbers that a signer has used.
pub(crate) type Sequences = UsedSet<u64, SEQUENCES_MAX>;
/// The invitations that have admitted a node, each as its expiry time and key.
pub(crate) type UsedInvitations = UsedSet<(u64, [u8; 32]), USED_INVITATIONS_MAX>;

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

    /// The attributes of a member that described itself as `seated`, and joins again as `about`.
    fn attributes_after_rejoin(&self, seated: &MemberInfo<'_>, about: &MemberInfo<'_>) -> Attributes {
        // The node may state another region now. That must neither confirm its region nor revoke a confirmation.
        let mut attributes = self.attributes.clone();
        if attributes.is_region_confirmed(&clean(seated.region)) {
            attributes.confirm_region(&clean(about.region));
        } else {
            attributes.region = clean(about.region);
        }
        attributes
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
        values: &mut Values,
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
            (ClusterAction::Remove(fingerprint), Signer::OwnerKey) => self.unseat(&fingerprint, members)?,
            // The member leaves. Version 0.2.0 rejects this action, so it is valid only after the restriction.
            (ClusterAction::Remove(fingerprint), Signer::Member(member))
                if fingerprint == member && self.is_restricted =>
            {
                self.unseat(&fingerprint, members)?;
            }
            (ClusterAction::SetAttributes(_) | ClusterAction::Remove(_), Signer::Member(_)) => {
                return Err(Outcome::Rejected("this change needs the owner key"));
            }
            (ClusterAction::RestrictMembership(_), _) => self.restrict(members, values, voters)?,
            // Version 0.2.0 does not know the remaining actions.
            _ if !self.is_restricted => return Err(Outcome::Rejected(role::NEEDS_RESTRICTION)),
            (ClusterAction::SetRole(change), Signer::OwnerKey) => {
                let role = if change.is_voter { Role::Voter } else { Role::NonVoter };
                set_role(members, &change.fingerprint, role)?;
            }
            (ClusterAction::SetRole(_), Signer::Member(_)) => {
                return Err(Outcome::Rejected("this change needs the owner key"));
            }
            (ClusterAction::SetAddress(address), Signer::Member(member)) => {
                set_address(members, &member, address)?
            }
            (ClusterAction::SetAddress(_), Signer::OwnerKey) => {
                return Err(Outcome::Rejected("only a member can set its address"));
            }
        }
        Ok(())
    }

    fn unseat(&mut self, fingerprint: &[u8; 32], members: &mut Members) -> Result<(), Outcome> {
        let replica = find(members, fingerprint).ok_or(NO_SUCH_MEMBER)?.replica;
        if members.len() == 1 {
            return Err(Outcome::Rejected("the last member cannot be removed"));
        }
        check_other_voter(members, replica)?;
        members.remove(&replica);
        self.profiles.remove(fingerprint);
        Ok(())
    }

    /// Turns on the rules of [`restriction`]. A rejection changes nothing, exactly as in version 0.2.0, which does not
    /// know the action.
    fn restrict(&mut self, members: &Members, values: &mut Values, voters: &Voters) -> Result<(), Outcome> {
        // Every member submits the action, so all but the first find it done.
        if self.is_restricted {
            return Ok(());
        }
        if self.owner_key.is_none() {
            return Err(Outcome::Rejected("the cluster has no owner key"));
        }
        // A removed member executes commands until the epoch ends, although its announcement no longer counts.
        if !members.values().eq(&voters.members) {
            return Err(Outcome::Rejected("the membership is changing; retry"));
        }
        if !members.values().all(|member| restriction::has_announced(values, member)) {
            return Err(Outcome::Rejected(crate::announcement::MISSING));
        }
        for number in 0..REPLICAS_MAX as u16 {
            values.remove(&restriction::announcement_key(ReplicaId(number)));
        }
        self.is_restricted = true;
        Ok(())
    }

    /// The first owner key needs f + 1 approvals, like any cluster-wide change. Replacing a key without its signature
    /// also needs a majority of the voters, because f is 0 in a small cluster and under Raft.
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
        if !find(members, member).is_some_and(|member| role::is_voter(member.replica)) {
            return Err(Outcome::Rejected(role::NEEDS_VOTER));
        }
        self.profile(member)?.approved_key = Some(key);
        let approving = self.profiles.iter().filter(|(_, profile)| profile.approved_key == Some(key));
        let approving = approving.filter_map(|(fingerprint, _)| Some(find(members, fingerprint)?.replica));
        let approving: BTreeSet<ReplicaId> = approving.filter(|replica| role::is_voter(*replica)).collect();
        let majority = Approvals { given: approving.len(), needed: role::voters(members).count() / 2 + 1 };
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
        members: &Members,
        cluster: &[u8; 32],
    ) -> Result<Admission, &'static str> {
        let about = MemberInfo::decode(&member.about).map_err(|_| "the node's description is invalid")?;
        let data_address = announcement::verify(&enrollment.credentials.announcement, member);
        let mut profile = Profile::new(&about, data_address.ok_or("the node's announcement is invalid")?);
        let fingerprint = about.fingerprint;
        if self.is_restricted {
            profile.requested_at = enrollment.candidate.requested_at;
        }
        // A member that lost its records keeps its attributes, unless an invitation replaces them.
        if enrollment.credentials.invitation.is_empty() {
            if self.is_restricted {
                profile.attributes = self.validate_readmission(&about, profile.requested_at, members)?;
            } else if let Some(known) = self.profiles.get(&fingerprint) {
                profile.attributes = known.attributes.clone();
            }
            return Ok(Admission { fingerprint, profile, invitation: None });
        }
        let terms = invitation::verify(enrollment, cluster, self.owner_key.as_ref())?;
        let invitation = (terms.expires_at, terms.key);
        if self.invitations.contains(&invitation) {
            return Err("the invitation was already used; create another with `dwcp cluster token`");
        }
        let mut invited = Attributes::from_wire(&terms.attributes);
        // Version 0.2.0 stores the role like any other label.
        if self.is_restricted {
            invited.labels.remove(ROLE_LABEL);
        }
        let is_plain = invited == Attributes::default();
        let stated = std::mem::replace(&mut profile.attributes, invited);
        if profile.attributes.region.is_empty() {
            profile.attributes.region = stated.region;
        }
        let known = self.profiles.get(&fingerprint).zip(seated(members, &fingerprint));
        // An invitation without attributes takes the place of a token, so a known member keeps its own. Version 0.2.0
        // replaces them, so the rule applies only after the restriction.
        let kept = if self.is_restricted && is_plain { known } else { None };
        if let Some((known, seated)) = &kept {
            profile.attributes = known.attributes_after_rejoin(seated, &about);
        }
        profile.attributes.validate()?;
        // A member that keeps its name and its attributes stays in its site.
        let may_change_site = kept.is_none_or(|(_, seated)| seated.name != about.name);
        // A member without a site has its name as its site, so it could otherwise choose the site of others.
        let is_site = |other: &Profile| other.attributes.site.as_bytes() == about.name;
        let takes_site = profile.attributes.site.is_empty() && self.profiles.values().any(is_site);
        if self.is_restricted && may_change_site && takes_site {
            return Err(
                "a site has this name; choose another (--node-id NAME), or use an invitation with --site",
            );
        }
        Ok(Admission { fingerprint, profile, invitation: Some(invitation) })
    }

    /// Validates a join without an invitation while the membership is restricted. Returns the member's attributes.
    fn validate_readmission(
        &self,
        about: &MemberInfo<'_>,
        requested_at: u64,
        members: &Members,
    ) -> Result<Attributes, &'static str> {
        let seated = seated(members, &about.fingerprint);
        let known_name = seated.map(|seated| clean(seated.name));
        restriction::check_uninvited(about, known_name.as_deref())?;
        let known = self.profiles.get(&about.fingerprint);
        let (seated, known) = seated.zip(known).ok_or(restriction::ADMISSION_NEEDS_OWNER_KEY)?;
        // Another member could replay an earlier request, and so restore keys that the node no longer has.
        if requested_at < known.requested_at {
            return Err(
                "the request is older than the node's last one; check its clock, or use an invitation",
            );
        }
        Ok(known.attributes_after_rejoin(&seated, about))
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

/// Gives a member the lowest free replica ID of its new role. It keeps its keys.
fn set_role(members: &mut Members, fingerprint: &[u8; 32], role: Role) -> Result<(), Outcome> {
    let member = find(members, fingerprint).ok_or(NO_SUCH_MEMBER)?.clone();
    if Role::of(member.replica) == role {
        return Ok(());
    }
    check_other_voter(members, member.replica)?;
    if role == Role::Voter && seated(members, fingerprint).is_none_or(|about| about.address.is_empty()) {
        return Err(Outcome::Rejected(role::VOTER_NEEDS_ADDRESS));
    }
    let replica = role.free_replica(members).map_err(Outcome::Rejected)?;
    members.remove(&member.replica);
    members.insert(replica, Member { replica, ..member });
    Ok(())
}

fn set_address(members: &mut Members, fingerprint: &[u8; 32], address: &[u8]) -> Result<(), Outcome> {
    let member = find(members, fingerprint).ok_or(NO_SUCH_MEMBER)?.clone();
    printable(address).ok_or(Outcome::Rejected("the address is invalid"))?;
    if role::is_voter(member.replica) && address.is_empty() {
        return Err(Outcome::Rejected(role::VOTER_NEEDS_ADDRESS));
    }
    let known = MemberInfo::decode(&member.about).map_err(|_| NO_SUCH_MEMBER)?;
    let about = to_vec(&MemberInfo { address, ..known });
    // No epoch could include the member.
    if about.len() > dwcp_consensus::ABOUT_BYTES_MAX {
        return Err(Outcome::Rejected("the address is too long"));
    }
    members.insert(member.replica, Member { about: about.into(), ..member });
    Ok(())
}

/// Fails if no voter would remain without `replica`.
fn check_other_voter(members: &Members, replica: ReplicaId) -> Result<(), Outcome> {
    let has_other = role::voters(members).any(|voter| voter.replica != replica);
    if has_other { Ok(()) } else { Err(Outcome::Rejected(role::LAST_VOTER)) }
}

/// The description with which a current member has joined.
fn seated<'a>(members: &'a Members, fingerprint: &[u8; 32]) -> Option<MemberInfo<'a>> {
    MemberInfo::decode(&find(members, fingerprint)?.about).ok()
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
