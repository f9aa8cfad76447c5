//! The replicated state machine: members, protocol and a key-value map. It is deterministic: it applies commands in
//! consensus order, and reads neither a clock nor local state.
//!
//! Each command arrives in the batch of one member, which may be Byzantine. A cluster-wide change is therefore only a
//! proposal until enough members submit the same command ([`proposals`](crate::proposals)). A member may remove itself
//! without approval. An owner key adds the rules of [`restriction`](crate::restriction).
//!
//! The state that version 0.1.0 does not have is in [`fleet_state`](crate::fleet_state).
use std::collections::BTreeMap;

use dwcp_abi::codec::{CodecError, Encoded, Reader};
use dwcp_abi::wire::{
    Enrollment, MemberInfo, REPLICATED_KEY_BYTES_MAX, REPLICATED_VALUE_BYTES_MAX, ReplicatedCandidate,
    ReplicatedCommand, ReplicatedMember, ReplicatedNode, ReplicatedProposal, ReplicatedProtocol,
    ReplicatedPut, ReplicatedValue, SignedAction, SignedInvitation, SnapshotRecord,
};
use dwcp_config::Overrides;
use dwcp_consensus::{
    ABOUT_BYTES_MAX, Ed25519, EpochConfig, Member, ProtocolKind, REPLICAS_MAX, ReplicaId, Rotation,
};

use crate::announcement;
use crate::attributes::Attributes;
use crate::encoding::append;
use crate::fleet_state::{Admission, FleetState};
use crate::join::is_proven;
use crate::kv::{Limits, SETTINGS, Value, Values};
use crate::outcome::Outcome;
use crate::proposals::{Proposals, Voters};
use crate::restriction::REMOVAL_NEEDS_OWNER_KEY;
use crate::role::{self, Role};

/// The state after some position in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) protocol: ProtocolKind,
    pub(crate) rotation: Option<Rotation>,
    /// The voters and the non-voters.
    pub(crate) members: BTreeMap<ReplicaId, Member>,
    pub(crate) values: Values,
    pub(crate) proposals: Proposals,
    /// `None` until the first signed action. Until then, the state and its snapshot are those of version 0.1.0.
    pub(crate) fleet: Option<FleetState>,
}

/// A command and its position in the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OrderedCommand<'a> {
    pub(crate) cluster: &'a [u8; 32],
    pub(crate) position: u64,
    /// The member that submitted it.
    pub(crate) author: ReplicaId,
    /// The voters of the epoch that contains the position.
    pub(crate) voters: &'a Voters,
    pub(crate) command: &'a [u8],
}

/// The effect of a valid command.
enum Change<'a> {
    Nothing,
    Put(&'a str, &'a [u8]),
    Delete(&'a str),
    Seat(Member),
    Enroll(Member, Box<Admission>),
    Remove(ReplicaId),
    Protocol(ProtocolKind, Option<Rotation>),
}

/// The key that sets `rollout.v3_percentage` on all members.
pub const ROLLOUT_PERCENT: &str = "rollout/percent";

/// The refusal of an `Admit` command that was submitted before the cluster's first signed action, and ordered after it.
pub(crate) const JOIN_AGAIN: &str =
    "the cluster has changed its rules during the join; run the command again";

const NAME_TAKEN: &str = "another member has this name. If this node replaces that member, first run `dwcp cluster \
    remove NAME` on the member that has the owner key; otherwise choose another name (--node-id NAME)";

/// Whether a command is a cluster-wide change, which needs approvals.
pub(crate) fn needs_approval(command: &ReplicatedCommand<'_>) -> bool {
    match command {
        ReplicatedCommand::Admit(_)
        | ReplicatedCommand::Enroll(_)
        | ReplicatedCommand::Remove(_)
        | ReplicatedCommand::Protocol(_) => true,
        ReplicatedCommand::Put(ReplicatedPut { key, .. }) | ReplicatedCommand::Delete(key) => is_common(key),
        ReplicatedCommand::Noop(_) | ReplicatedCommand::Identified(_) | ReplicatedCommand::Signed(_) => false,
    }
}

/// Whether a command changes a cluster-wide setting.
pub(crate) fn is_common_value(command: &[u8]) -> bool {
    match ReplicatedCommand::decode(command) {
        Ok(ReplicatedCommand::Put(ReplicatedPut { key, .. }) | ReplicatedCommand::Delete(key)) => {
            is_common(key)
        }
        _ => false,
    }
}

/// Whether a command can change the roster, the records or the settings. All members must agree on this, because it
/// determines the revision.
pub(crate) fn affects_views(command: &[u8]) -> bool {
    match read(command) {
        Some(ReplicatedCommand::Put(ReplicatedPut { key, .. }) | ReplicatedCommand::Delete(key)) => {
            key.starts_with(announcement::PREFIX.as_bytes()) || is_common(key)
        }
        Some(ReplicatedCommand::Noop(_)) | None => false,
        Some(_) => true,
    }
}

pub(crate) fn is_noop(command: &[u8]) -> bool {
    matches!(read(command), Some(ReplicatedCommand::Noop(_)))
}

pub(crate) fn is_common(key: &[u8]) -> bool {
    key.starts_with(SETTINGS.as_bytes()) || key == ROLLOUT_PERCENT.as_bytes()
}

/// Decodes a command, unwrapping it if it is named. A command that needs approvals must not be named, because several
/// members submit it.
fn read(bytes: &[u8]) -> Option<ReplicatedCommand<'_>> {
    let ReplicatedCommand::Identified(named) = ReplicatedCommand::decode(bytes).ok()? else {
        return ReplicatedCommand::decode(bytes).ok();
    };
    let inner = ReplicatedCommand::decode(named.command).ok()?;
    (!needs_approval(&inner) && !matches!(inner, ReplicatedCommand::Identified(_))).then_some(inner)
}

impl State {
    /// The initial state of a cluster.
    pub(crate) fn of_epoch(epoch_config: &EpochConfig) -> Self {
        let members = epoch_config.members.iter().map(|member| (member.replica, member.clone())).collect();
        let (values, proposals, fleet) = Default::default();
        Self {
            protocol: epoch_config.protocol,
            rotation: epoch_config.rotation,
            members,
            values,
            proposals,
            fleet,
        }
    }

    /// Whether only the owner key admits and removes members.
    pub(crate) fn is_restricted(&self) -> bool {
        self.fleet.as_ref().is_some_and(|fleet| fleet.is_restricted)
    }

    /// The cluster-wide settings and the rollout percentage.
    pub(crate) fn settings(&self) -> Overrides {
        let percent =
            self.values.get(ROLLOUT_PERCENT).and_then(|value| String::from_utf8(value.bytes.clone()).ok());
        let flag = percent.map(|percent| (dwcp_config::Rollout::PERCENTAGE_KEY.to_owned(), Some(percent)));
        self.values.settings().with(&flag.into_iter().collect())
    }

    /// Identifies this state among those from which excerpts are made; 0 before the first non-voter.
    pub(crate) fn revision(&self) -> u64 {
        self.fleet.as_ref().map_or(0, |fleet| fleet.revision)
    }

    /// Applies a command.
    pub(crate) fn apply(&mut self, ordered: &OrderedCommand<'_>) -> Outcome {
        let outcome = self.execute(ordered);
        let has_non_voter = self.members.keys().next_back().is_some_and(|last| !role::is_voter(*last));
        // The count continues without non-voters, because the last one learns of its promotion from an excerpt.
        if let Some(fleet) = self.fleet.as_mut().filter(|fleet| has_non_voter || fleet.revision > 0) {
            fleet.revision += u64::from(affects_views(ordered.command));
        }
        outcome
    }

    fn execute(&mut self, ordered: &OrderedCommand<'_>) -> Outcome {
        let Some(command) = read(ordered.command) else {
            return Outcome::Rejected("unknown command");
        };
        if let ReplicatedCommand::Signed(signed) = &command {
            return self.apply_signed(ordered, signed).err().unwrap_or(Outcome::Done(ordered.position));
        }
        let change = match self.validate(ordered, &command) {
            Ok(change) => change,
            Err(outcome) => return outcome,
        };
        let leaves = matches!(change, Change::Remove(replica) if replica == ordered.author);
        if needs_approval(&command) && !leaves {
            if ordered.command.len() > PROPOSAL_BYTES_MAX {
                return Outcome::Rejected("the proposal exceeds the limit of 9216 bytes");
            }
            let approvals = self.proposals.approve(ordered.author, ordered.voters, ordered.command);
            if !approvals.is_sufficient() {
                return Outcome::NeedsApproval(approvals);
            }
        }
        self.commit(ordered.position, change)
    }

    /// Applies a signed action. The first authentic one creates the fleet state.
    fn apply_signed(
        &mut self,
        ordered: &OrderedCommand<'_>,
        signed: &SignedAction<'_>,
    ) -> Result<(), Outcome> {
        let (signer, fleet) = if let Some(fleet) = &mut self.fleet {
            (fleet.authenticate(signed, ordered.cluster, &self.members)?, fleet)
        } else {
            // A removed member executes commands until the epoch ends, although its announcement no longer counts.
            if !self.members.values().eq(&ordered.voters.members) {
                return Err(Outcome::Rejected("the membership is changing; retry"));
            }
            let mut fleet = FleetState::from_announcements(&self.members, &self.values)
                .ok_or(Outcome::Rejected(crate::announcement::MISSING))?;
            let signer = fleet.authenticate(signed, ordered.cluster, &self.members)?;
            (0..REPLICAS_MAX as u16)
                .for_each(|number| self.values.remove(&announcement::key(ReplicaId(number))));
            (signer, self.fleet.insert(fleet))
        };
        fleet.perform(signer, signed.action.0, &mut self.members, &mut self.values, ordered.voters)
    }

    /// Returns the change that a command would make, or its outcome if it changes nothing.
    fn validate<'a>(
        &self,
        ordered: &OrderedCommand<'_>,
        command: &ReplicatedCommand<'a>,
    ) -> Result<Change<'a>, Outcome> {
        match command {
            ReplicatedCommand::Noop(_) => Ok(Change::Nothing),
            ReplicatedCommand::Put(put) => self.validate_put(put),
            ReplicatedCommand::Delete(name) => {
                let known = key(name).filter(|key| self.values.get(key).is_some());
                known.map(Change::Delete).ok_or(Outcome::Rejected("there is no such value"))
            }
            ReplicatedCommand::Admit(_) if self.fleet.is_some() => Err(Outcome::Rejected(JOIN_AGAIN)),
            ReplicatedCommand::Admit(candidate) => self.validate_candidate(candidate, None).map(Change::Seat),
            ReplicatedCommand::Enroll(enrollment) => self.validate_enrollment(enrollment, ordered.cluster),
            // A member that leaves signs an action instead, because a Raft leader can forge this command's author.
            ReplicatedCommand::Remove(_) if self.is_restricted() => {
                Err(Outcome::Rejected(REMOVAL_NEEDS_OWNER_KEY))
            }
            ReplicatedCommand::Remove(_) if self.members.len() == 1 => {
                Err(Outcome::Rejected("the last member cannot be removed"))
            }
            ReplicatedCommand::Remove(replica) => {
                let known = self.members.get(&ReplicaId(*replica));
                let gone = known.map(|member| Change::Remove(member.replica));
                gone.ok_or(Outcome::Rejected("there is no such member"))
            }
            ReplicatedCommand::Protocol(next_epoch_config) => {
                self.validate_protocol(ordered.position, *next_epoch_config)
            }
            ReplicatedCommand::Identified(_) | ReplicatedCommand::Signed(_) => {
                Err(Outcome::Rejected("commands cannot be nested"))
            }
        }
    }

    fn commit(&mut self, position: u64, change: Change<'_>) -> Outcome {
        match change {
            Change::Nothing => {}
            Change::Put(key, value) => {
                self.values.put(key.to_owned(), Value { bytes: value.to_vec(), version: position });
            }
            Change::Delete(key) => self.values.remove(key),
            Change::Seat(member) => {
                let replica = member.replica;
                self.members.insert(replica, member);
                return Outcome::Admitted(replica);
            }
            Change::Enroll(member, admission) => {
                if let Some(fleet) = &mut self.fleet {
                    fleet.admit(*admission, position);
                }
                return self.commit(position, Change::Seat(member));
            }
            Change::Remove(replica) => {
                if let (Some(member), Some(fleet)) = (self.members.remove(&replica), &mut self.fleet) {
                    fleet.remove(&member);
                }
            }
            Change::Protocol(protocol, rotation) => (self.protocol, self.rotation) = (protocol, rotation),
        }
        Outcome::Done(position)
    }

    fn validate_put<'a>(&self, put: &ReplicatedPut<'a>) -> Result<Change<'a>, Outcome> {
        let key = key(put.key).ok_or(Outcome::Rejected("invalid key"))?;
        if put.value.len() > REPLICATED_VALUE_BYTES_MAX {
            return Err(Outcome::Rejected("the value exceeds the limit of 8192 bytes"));
        }
        let present = self.values.get(key);
        let version = present.map_or(0, |value| value.version);
        if put.expected != u64::MAX && put.expected != version {
            return Err(Outcome::Changed(version));
        }
        let is_common = is_common(put.key);
        if is_common && present.is_some_and(|value| value.bytes == put.value) {
            return Err(Outcome::Done(version));
        }
        let limits = if is_common { Limits::SETTINGS } else { Limits::ORDINARY };
        self.values.check_capacity(key, put.value.len(), limits).map_err(Outcome::Rejected)?;
        Ok(Change::Put(key, put.value))
    }

    fn validate_enrollment<'a>(
        &self,
        enrollment: &Enrollment<'_>,
        cluster: &[u8; 32],
    ) -> Result<Change<'a>, Outcome> {
        let fleet = self.fleet.as_ref().ok_or(Outcome::Rejected("unknown command"))?;
        // The invitation's signature is verified below. Version 0.2.0 knows no roles.
        let invitation = SignedInvitation::decode(enrollment.credentials.invitation).ok();
        let attributes = match invitation {
            Some(invitation) if fleet.is_restricted => Attributes::from_wire(&invitation.terms.attributes),
            Some(_) | None => Attributes::default(),
        };
        let invited = Role::invited(&attributes).map_err(Outcome::Rejected)?;
        let member = self.validate_candidate(&enrollment.candidate, invited)?;
        let admission = fleet.validate_enrollment(enrollment, &member, &self.members, cluster);
        Ok(Change::Enroll(member, Box::new(admission.map_err(Outcome::Rejected)?)))
    }

    /// An existing member that lost its keys keeps its replica ID, and so its role, and gets the new keys.
    fn validate_candidate(
        &self,
        candidate: &ReplicatedCandidate<'_>,
        invited: Option<Role>,
    ) -> Result<Member, Outcome> {
        let node = &candidate.node;
        let about = MemberInfo::decode(node.about)
            .map_err(|_| Outcome::Rejected("the node's description is invalid"))?;
        if !Ed25519::are_valid_keys(&(node.signing, node.random)) {
            return Err(Outcome::Rejected("the node's public keys are invalid"));
        }
        if !is_proven(candidate) {
            return Err(Outcome::Rejected("the join request is not signed by the node"));
        }
        let fingerprint = |member: &Member| MemberInfo::decode(&member.about).map(|about| about.fingerprint);
        let known = self.members.values().find(|member| fingerprint(member) == Ok(about.fingerprint));
        let is_named =
            |member: &Member| MemberInfo::decode(&member.about).is_ok_and(|other| other.name == about.name);
        if self.members.values().any(|member| Some(member) != known && is_named(member)) {
            return Err(Outcome::Rejected(NAME_TAKEN));
        }
        let role = match invited {
            _ if !self.is_restricted() => Role::Voter,
            Some(role) => role,
            None => Role::by_default(&self.members, about.address),
        };
        let replica = known.map_or_else(|| role.free_replica(&self.members), |member| Ok(member.replica));
        let replica = replica.map_err(Outcome::Rejected)?;
        if self.is_restricted() && role::is_voter(replica) && about.address.is_empty() {
            return Err(Outcome::Rejected(role::VOTER_NEEDS_ADDRESS));
        }
        let member = Member { replica, keys: (node.signing, node.random), about: node.about.into() };
        if known == Some(&member) {
            return Err(Outcome::Admitted(replica));
        }
        // This also holds for a non-voter, which may be promoted later.
        if member.about.len() > ABOUT_BYTES_MAX {
            return Err(Outcome::Rejected("adding this member would make the epoch invalid"));
        }
        Ok(member)
    }

    fn validate_protocol<'a>(
        &self,
        position: u64,
        next_epoch_config: ReplicatedProtocol,
    ) -> Result<Change<'a>, Outcome> {
        let protocol = ProtocolKind::ALL.into_iter().find(|kind| *kind as u8 == next_epoch_config.protocol);
        let protocol = protocol.ok_or(Outcome::Rejected("unknown protocol"))?;
        let rotation = Rotation { positions: next_epoch_config.positions, seats: next_epoch_config.seats };
        let rotation = (protocol == ProtocolKind::TPbft).then_some(rotation);
        if (protocol, rotation) == (self.protocol, self.rotation) {
            return Err(Outcome::Done(position));
        }
        let members = role::voters(&self.members).cloned().collect();
        if EpochConfig::new(0, protocol, members, rotation).is_none() {
            return Err(Outcome::Rejected("this protocol needs positions and seats for its committees"));
        }
        Ok(Change::Protocol(protocol, rotation))
    }

    /// Returns the configuration of the next epoch, if the current configuration does not match the state.
    pub(crate) fn next_epoch_config(&self, present: &EpochConfig) -> Option<EpochConfig> {
        let members: Vec<Member> = role::voters(&self.members).cloned().collect();
        let is_current = present.protocol == self.protocol
            && present.rotation == self.rotation
            && present.members == members;
        if is_current {
            None
        } else {
            EpochConfig::new(present.epoch + 1, self.protocol, members, self.rotation)
        }
    }

    pub(crate) fn append_protocol(&self, bytes: &mut Vec<u8>) {
        let rotation = self.rotation.unwrap_or(Rotation { positions: 0, seats: 0 });
        let protocol = ReplicatedProtocol {
            protocol: self.protocol as u8,
            positions: rotation.positions,
            seats: rotation.seats,
        };
        append(bytes, &SnapshotRecord::Protocol(protocol));
    }

    /// Serialises the state as a sequence of records.
    pub(crate) fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append_protocol(&mut bytes);
        self.members.values().for_each(|member| append_member(&mut bytes, member));
        self.values.iter().for_each(|(key, value)| append_value(&mut bytes, key, value));
        for (member, epoch, command) in self.proposals.approvals() {
            append(
                &mut bytes,
                &SnapshotRecord::Proposal(ReplicatedProposal { replica: member.0, epoch, command }),
            );
        }
        if let Some(fleet) = &self.fleet {
            fleet.write_snapshot(&mut bytes);
        }
        bytes
    }

    /// Restores a state from a snapshot.
    ///
    /// # Errors
    /// Fails if the snapshot is malformed.
    pub(crate) fn from_snapshot(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut state = Self {
            protocol: ProtocolKind::Pbft,
            rotation: None,
            members: BTreeMap::new(),
            values: Values::default(),
            proposals: Proposals::default(),
            fleet: None,
        };
        let mut reader = Reader::new(bytes);
        while reader.remaining() > 0 {
            match SnapshotRecord::read(&mut reader)? {
                SnapshotRecord::Protocol(next_epoch_config) => {
                    let known =
                        ProtocolKind::ALL.into_iter().find(|kind| *kind as u8 == next_epoch_config.protocol);
                    let unknown = CodecError::Unknown {
                        field: "protocol",
                        value: u64::from(next_epoch_config.protocol),
                    };
                    state.protocol = known.ok_or(unknown)?;
                    let rotation =
                        Rotation { positions: next_epoch_config.positions, seats: next_epoch_config.seats };
                    state.rotation = (state.protocol == ProtocolKind::TPbft).then_some(rotation);
                }
                SnapshotRecord::Member(seat) => {
                    let replica = ReplicaId(seat.replica);
                    let keys = (seat.node.signing, seat.node.random);
                    state.members.insert(replica, Member { replica, keys, about: seat.node.about.into() });
                }
                SnapshotRecord::Value(value) => {
                    let key = key(value.key).unwrap_or_default().to_owned();
                    let value = Value { bytes: value.value.to_vec(), version: value.version };
                    state.values.put(key, value);
                }
                SnapshotRecord::Proposal(proposal) => {
                    state.proposals.add(ReplicaId(proposal.replica), proposal.epoch, proposal.command);
                }
                SnapshotRecord::Fleet(record) => state.fleet.get_or_insert_default().restore(&record)?,
            }
        }
        Ok(state)
    }
}

pub(crate) fn append_member(bytes: &mut Vec<u8>, member: &Member) {
    let (signing, random) = member.keys;
    let node = ReplicatedNode { signing, random, about: &member.about };
    append(bytes, &SnapshotRecord::Member(ReplicatedMember { replica: member.replica.0, node }));
}

pub(crate) fn append_value(bytes: &mut Vec<u8>, key: &str, value: &Value) {
    let value = ReplicatedValue { key: key.as_bytes(), version: value.version, value: &value.bytes };
    append(bytes, &SnapshotRecord::Value(value));
}

/// Returns the key as text, if it is valid.
fn key(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    is_key(text).then_some(text)
}

/// Whether `text` is a valid key: letters, digits and `._-/`.
pub fn is_key(text: &str) -> bool {
    let usable = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    (1..=REPLICATED_KEY_BYTES_MAX).contains(&text.len()) && text.chars().all(usable)
}

/// The largest snapshot that a voter accepts. The limits on the members, values, proposals and records keep it smaller.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 96 << 20;
/// The largest value, plus its key and framing.
const PROPOSAL_BYTES_MAX: usize = REPLICATED_VALUE_BYTES_MAX + 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::{Candidate, NodeInfo, replicated_candidate};
    use crate::proposals::Approvals;
    use dwcp_abi::wire::IdentifiedCommand;
    use dwcp_sys::identity::Identity;

    fn command(command: &ReplicatedCommand<'_>) -> Vec<u8> {
        let mut bytes = vec![0; 16 << 10];
        let length = command.encode(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    fn put(key: &str, value: &[u8], expected: u64) -> Vec<u8> {
        command(&ReplicatedCommand::Put(ReplicatedPut { key: key.as_bytes(), value, expected }))
    }

    /// Encodes a node's join request.
    fn admission(node: &Identity, name: &str) -> Vec<u8> {
        let about = NodeInfo { name: name.into(), address: "127.0.0.1:1".into(), region: String::new() };
        let candidate = Candidate::new(node, about.encoded(node.fingerprint()).unwrap()).unwrap();
        command(&ReplicatedCommand::Admit(replicated_candidate(
            &candidate.join([0; 16]),
            node.certificate_der(),
        )))
    }

    /// A state and its voters.
    struct Cluster {
        state: State,
        voters: Voters,
    }

    impl Cluster {
        fn of(members: u16) -> Self {
            let member = |number| {
                let name = format!("node-{number}");
                let about = NodeInfo { name, address: "127.0.0.1:1".into(), region: String::new() };
                let about = about.encoded(dwcp_sys::identity::Fingerprint([number as u8; 32])).unwrap();
                Member { replica: ReplicaId(number), keys: ([0; 32], [0; 32]), about: about.into() }
            };
            let epoch_config =
                EpochConfig::new(0, ProtocolKind::Pbft, (0..members).map(member).collect(), None);
            let epoch_config = epoch_config.unwrap();
            Self { state: State::of_epoch(&epoch_config), voters: Voters::of(&epoch_config).unwrap() }
        }

        fn apply(&mut self, author: u16, position: u64, command: &[u8]) -> Outcome {
            let author = ReplicaId(author);
            self.state.apply(&OrderedCommand {
                cluster: &[0; 32],
                position,
                author,
                voters: &self.voters,
                command,
            })
        }
    }

    #[test]
    fn values_are_set_by_version_and_removed() {
        let mut one = Cluster::of(1);
        assert_eq!(one.apply(0, 5, &put("a/b", b"1", 0)), Outcome::Done(5));
        assert_eq!(one.apply(0, 6, &put("a/b", b"1", 0)), Outcome::Changed(5));
        assert_eq!(one.apply(0, 7, &put("a/b", b"1", 5)), Outcome::Done(7));
        assert_eq!(one.apply(0, 8, &put("a/b", b"1", u64::MAX)), Outcome::Done(8));
        assert_eq!(one.apply(0, 9, &command(&ReplicatedCommand::Delete(b"a/b"))), Outcome::Done(9));
        assert!(matches!(one.apply(0, 9, b"\xff"), Outcome::Rejected(_)));
    }

    #[test]
    fn members_get_the_lowest_free_number_and_keep_it_with_new_keys() {
        let mut one = Cluster::of(1);
        let [first, second, third] = [1, 2, 3].map(|_| Identity::generate().unwrap());
        let epoch_config =
            EpochConfig::new(0, ProtocolKind::Pbft, one.state.members.values().cloned().collect(), None);
        assert_eq!(one.state.next_epoch_config(&epoch_config.clone().unwrap()), None);
        assert_eq!(one.apply(0, 1, &admission(&first, "first")), Outcome::Admitted(ReplicaId(1)));
        assert_eq!(one.apply(0, 1, &admission(&second, "second")), Outcome::Admitted(ReplicaId(2)));
        assert!(matches!(one.apply(0, 1, &admission(&third, "second")), Outcome::Rejected(_)));
        assert_eq!(one.apply(0, 1, &admission(&first, "first")), Outcome::Admitted(ReplicaId(1)));
        assert_eq!(one.apply(0, 3, &command(&ReplicatedCommand::Remove(1))), Outcome::Done(3));
        assert_eq!(one.apply(0, 4, &admission(&third, "third")), Outcome::Admitted(ReplicaId(1)));
        let epoch_config = one.state.next_epoch_config(&epoch_config.unwrap()).unwrap();
        assert_eq!((epoch_config.epoch, epoch_config.committee.len()), (1, 3));
    }

    #[test]
    fn one_member_of_four_cannot_make_cluster_wide_changes() {
        let raft = ReplicatedProtocol { protocol: ProtocolKind::Raft as u8, positions: 0, seats: 0 };
        for wanted in [
            admission(&Identity::generate().unwrap(), "accomplice"),
            command(&ReplicatedCommand::Remove(1)),
            command(&ReplicatedCommand::Protocol(raft)),
            put("config/enabled", b"false", u64::MAX),
            put(ROLLOUT_PERCENT, b"100", u64::MAX),
        ] {
            let mut four = Cluster::of(4);
            let before = four.state.clone();
            for position in 1..4 {
                let outcome = four.apply(3, position, &wanted);
                assert_eq!(outcome, Outcome::NeedsApproval(Approvals { given: 1, needed: 2 }));
            }
            four.state.proposals = Proposals::default();
            assert_eq!(four.state, before);
            // Two members suffice, because one of them is honest.
            four.apply(3, 5, &wanted);
            let outcome = four.apply(2, 6, &wanted);
            assert!(matches!(outcome, Outcome::Done(6) | Outcome::Admitted(ReplicaId(4))), "{outcome:?}");
        }
        let mut four = Cluster::of(4);
        assert_eq!(four.apply(3, 1, &command(&ReplicatedCommand::Remove(3))), Outcome::Done(1), "it leaves");
    }

    #[test]
    fn named_command_cannot_be_nested_or_cluster_wide() {
        let mut one = Cluster::of(1);
        let named = |inner: &[u8]| {
            command(&ReplicatedCommand::Identified(IdentifiedCommand { name: [1; 16], command: inner }))
        };
        assert_eq!(one.apply(0, 1, &named(&put("a", b"1", 0))), Outcome::Done(1));
        for refused in [named(&put("a", b"2", u64::MAX)), command(&ReplicatedCommand::Remove(0))] {
            assert!(matches!(one.apply(0, 2, &named(&refused)), Outcome::Rejected(_)));
        }
    }

    #[test]
    fn snapshot_round_trips() {
        let mut four = Cluster::of(4);
        four.apply(0, 2, &put("x", &[7; REPLICATED_VALUE_BYTES_MAX], 0));
        let tpbft = ReplicatedProtocol { protocol: ProtocolKind::TPbft as u8, positions: 9, seats: 4 };
        for author in [0, 1] {
            four.apply(author, 3, &command(&ReplicatedCommand::Protocol(tpbft)));
        }
        four.apply(1, 4, &put("config/mode", &[b'x'; REPLICATED_VALUE_BYTES_MAX], u64::MAX));
        let snapshot = four.state.snapshot();
        assert_eq!(four.state.proposals.open().len(), 1);
        assert_eq!(State::from_snapshot(&snapshot), Ok(four.state));
        assert!(State::from_snapshot(&snapshot[..snapshot.len() - 1]).is_err());
    }
}
