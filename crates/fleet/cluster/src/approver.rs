//! Decides which proposals of other members this member approves without an operator: those that it can verify itself.
//! Does no I/O.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    MemberInfo, ReplicatedCandidate, ReplicatedCommand, ReplicatedProtocol, SignedInvitation,
};
use dwcp_config::{Config, Mode};
use dwcp_consensus::{EpochConfig, ProtocolKind, ReplicaId};

use crate::join;
use crate::status::MemberStatus;

/// The observations on which approvals are based.
#[derive(Debug)]
pub struct Approver {
    now: Instant,
    /// When each unreachable member was first seen to be unreachable.
    unreachable_since: BTreeMap<ReplicaId, Instant>,
    /// When a protocol change was last approved.
    changed: Option<Instant>,
}

impl Approver {
    /// Creates an approver that has not observed any member yet.
    pub fn new(now: Instant) -> Self {
        Self { now, unreachable_since: BTreeMap::new(), changed: None }
    }

    /// Records which of the other members are connected at `now`.
    pub fn handle_reached(
        &mut self,
        now: Instant,
        view: &MemberStatus,
        me: ReplicaId,
        reached: &[ReplicaId],
    ) {
        self.now = now;
        let members = view
            .epoch_config
            .iter()
            .flat_map(|epoch_config| &epoch_config.members)
            .map(|member| member.replica);
        let before = std::mem::take(&mut self.unreachable_since);
        let unreachable_since = members.filter(|member| *member != me && !reached.contains(member));
        self.unreachable_since =
            unreachable_since.map(|member| (member, before.get(&member).copied().unwrap_or(now))).collect();
    }

    /// Whether this member approves `command` without an operator.
    pub fn approves(
        &mut self,
        command: &ReplicatedCommand<'_>,
        config: &Config,
        view: &MemberStatus,
    ) -> bool {
        // The state machine has verified the invitation, but cannot check its expiry.
        if let ReplicatedCommand::Enroll(enrollment) = command
            && let Ok(invitation) = SignedInvitation::decode(enrollment.credentials.invitation)
        {
            return join::unix_s() <= invitation.terms.expires_at && join::is_fresh(&enrollment.candidate);
        }
        // Datacenter mode assumes crash faults only, as `consensus.adaptive_mode` does.
        if config.mode == Mode::Datacenter {
            return true;
        }
        match command {
            ReplicatedCommand::Admit(candidate) => self.may_admit(candidate, config, view),
            ReplicatedCommand::Enroll(enrollment) => self.may_admit(&enrollment.candidate, config, view),
            ReplicatedCommand::Remove(replica) => {
                let member = ReplicaId(*replica);
                let is_removable = || keeps_fault_tolerance_without(view, member).unwrap_or(false);
                view.suspects.contains(replica)
                    || (self.is_unreachable(member, REMOVABLE_AFTER) && is_removable())
            }
            ReplicatedCommand::Protocol(wanted) => self.may_change_to(*wanted, config),
            ReplicatedCommand::Put(_)
            | ReplicatedCommand::Delete(_)
            | ReplicatedCommand::Noop(_)
            | ReplicatedCommand::Identified(_)
            | ReplicatedCommand::Signed(_) => false,
        }
    }

    fn is_unreachable(&self, member: ReplicaId, duration: Duration) -> bool {
        self.unreachable_since.get(&member).is_some_and(|since| self.now - *since >= duration)
    }

    /// Whether the candidate is a configured peer without `named_only`, or an unreachable member that is rejoining after it lost its
    /// records. The state machine verified the request's signature before it became a proposal.
    fn may_admit(&self, request: &ReplicatedCandidate<'_>, config: &Config, view: &MemberStatus) -> bool {
        let Ok(about) = MemberInfo::decode(request.node.about) else { return false };
        let is_peer =
            config.peers.iter().any(|peer| peer.identity.0 == about.fingerprint && !peer.named_only);
        let mut members = view.epoch_config.iter().flat_map(|epoch_config| &epoch_config.members);
        let member = members.find(|member| {
            MemberInfo::decode(&member.about).is_ok_and(|known| known.fingerprint == about.fingerprint)
        });
        let may_join = member.map_or(is_peer, |member| self.is_unreachable(member.replica, Duration::ZERO));
        may_join && join::is_fresh(request)
    }

    /// Approves only protocols that tolerate Byzantine faults, and limits the rate of changes because each costs an
    /// epoch.
    fn may_change_to(&mut self, wanted: ReplicatedProtocol, config: &Config) -> bool {
        let consensus = &config.consensus;
        let is_tolerant = match ProtocolKind::ALL.into_iter().find(|kind| *kind as u8 == wanted.protocol) {
            Some(ProtocolKind::Pbft | ProtocolKind::Bullshark | ProtocolKind::ProBft) => true,
            Some(ProtocolKind::TPbft) => {
                wanted.seats >= consensus.committee_size
                    && wanted.positions >= u64::from(consensus.epoch_positions)
            }
            Some(ProtocolKind::Raft) | None => false,
        };
        let is_too_soon = self.changed.is_some_and(|changed| self.now - changed < CHANGE_INTERVAL);
        let approves = is_tolerant && !is_too_soon;
        if approves {
            self.changed = Some(self.now);
        }
        approves
    }
}

/// Whether the cluster would tolerate the same number of Byzantine members after removing `gone`. Without this check, a
/// Byzantine member could wait for another member to go down, remove it, and then decide alone.
fn keeps_fault_tolerance_without(view: &MemberStatus, gone: ReplicaId) -> Option<bool> {
    let epoch_config = view.epoch_config.as_ref()?;
    let rest = epoch_config.members.iter().filter(|member| member.replica != gone).cloned().collect();
    let rest = EpochConfig::new(epoch_config.epoch, epoch_config.protocol, rest, epoch_config.rotation)?;
    Some(rest.voters()?.faulty_max() >= epoch_config.voters()?.faulty_max())
}

/// A member may be removed after being unreachable for this long.
const REMOVABLE_AFTER: Duration = Duration::from_secs(300);
/// The minimum interval between automatically approved protocol changes. Each change starts an epoch, and a member that
/// misses 256 epochs must rejoin. The interval keeps a Byzantine member from causing that many overnight.
const CHANGE_INTERVAL: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::{Candidate, NodeInfo, replicated_candidate};
    use dwcp_consensus::{EpochConfig, Member};
    use dwcp_sys::identity::{Fingerprint, Identity};

    fn view(fingerprints: &[Fingerprint]) -> MemberStatus {
        let member = |(number, fingerprint): (usize, &Fingerprint)| {
            let (name, address) = (format!("node-{number}"), "127.0.0.1:1".into());
            let about = NodeInfo { name, address, region: String::new() }.encoded(*fingerprint).unwrap();
            Member { replica: ReplicaId(number as u16), keys: Default::default(), about: about.into() }
        };
        let members = fingerprints.iter().enumerate().map(member).collect();
        MemberStatus {
            epoch_config: EpochConfig::new(0, ProtocolKind::Pbft, members, None),
            ..MemberStatus::default()
        }
    }

    fn protocol(kind: ProtocolKind, positions: u64, seats: u16) -> ReplicatedCommand<'static> {
        ReplicatedCommand::Protocol(ReplicatedProtocol { protocol: kind as u8, positions, seats })
    }

    #[test]
    fn unverifiable_proposals_are_not_approved() {
        let (config, now) = (Config::default(), Instant::now());
        let mut approver = Approver::new(now);
        let view = view(&[0, 1, 2, 3].map(|byte| Fingerprint([byte; 32])));
        let reached = [1, 2, 3].map(ReplicaId);
        approver.handle_reached(now, &view, ReplicaId(0), &reached);
        for command in [
            ReplicatedCommand::Remove(2),
            protocol(ProtocolKind::Raft, 0, 0),
            // In a committee of one, that member would decide alone.
            protocol(ProtocolKind::TPbft, 1000, 1),
            protocol(ProtocolKind::TPbft, 1, 10),
            ReplicatedCommand::Delete(b"config/mode"),
        ] {
            assert!(!approver.approves(&command, &config, &view), "{command:?}");
            let datacenter = Config { mode: Mode::Datacenter, ..Config::default() };
            assert!(approver.approves(&command, &datacenter, &view), "{command:?}");
        }
        assert!(approver.approves(&protocol(ProtocolKind::Bullshark, 0, 0), &config, &view));
        assert!(
            !approver.approves(&protocol(ProtocolKind::Pbft, 0, 0), &config, &view),
            "too soon after the last change"
        );
    }

    #[test]
    fn removal_of_unreachable_or_byzantine_member_is_approved() {
        let (config, now) = (Config::default(), Instant::now());
        let mut approver = Approver::new(now);
        let mut view = view(&[0, 1].map(|byte| Fingerprint([byte; 32])));
        approver.handle_reached(now, &view, ReplicaId(0), &[]);
        assert!(!approver.approves(&ReplicatedCommand::Remove(1), &config, &view), "it may be restarting");
        approver.handle_reached(now + REMOVABLE_AFTER, &view, ReplicaId(0), &[]);
        assert!(approver.approves(&ReplicatedCommand::Remove(1), &config, &view));
        approver.handle_reached(now + REMOVABLE_AFTER, &view, ReplicaId(0), &[ReplicaId(1)]);
        assert!(!approver.approves(&ReplicatedCommand::Remove(1), &config, &view));
        view.suspects.insert(1);
        assert!(approver.approves(&ReplicatedCommand::Remove(1), &config, &view));
    }

    #[test]
    fn removal_must_not_lower_fault_tolerance() {
        let (config, now) = (Config::default(), Instant::now());
        for (members, expected) in [(4, false), (5, true), (7, false)] {
            let mut approver = Approver::new(now);
            let fingerprints: Vec<_> = (0..members).map(|byte| Fingerprint([byte; 32])).collect();
            let view = view(&fingerprints);
            approver.handle_reached(now, &view, ReplicaId(0), &[]);
            approver.handle_reached(now + REMOVABLE_AFTER, &view, ReplicaId(0), &[]);
            assert_eq!(
                approver.approves(&ReplicatedCommand::Remove(1), &config, &view),
                expected,
                "{members}"
            );
        }
    }

    #[test]
    fn peers_are_admitted_and_members_that_lost_their_records() {
        let node = Identity::generate().unwrap();
        let about = NodeInfo { name: "new".into(), address: "127.0.0.1:1".into(), region: String::new() };
        let request = Candidate::new(&node, about.encoded(node.fingerprint()).unwrap()).unwrap();
        let join = request.join([0; 16]);
        let command = ReplicatedCommand::Admit(replicated_candidate(&join, node.certificate_der()));
        let other_members = view(&[Fingerprint([0; 32]), Fingerprint([1; 32])]);
        let (mut config, now) = (Config::default(), Instant::now());
        let mut approver = Approver::new(now);
        assert!(!approver.approves(&command, &config, &other_members));
        let identity = dwcp_config::Identity(node.fingerprint().0);
        config.peers.push(dwcp_config::Peer { identity, named_only: true, ..Default::default() });
        assert!(!approver.approves(&command, &config, &other_members));
        config.peers[0].named_only = false;
        assert!(approver.approves(&command, &config, &other_members));

        let members = view(&[Fingerprint([0; 32]), node.fingerprint()]);
        approver.handle_reached(now, &members, ReplicaId(0), &[ReplicaId(1)]);
        assert!(!approver.approves(&command, &config, &members), "it is still connected with its old keys");
        approver.handle_reached(now, &members, ReplicaId(0), &[]);
        assert!(approver.approves(&command, &Config::default(), &members));
    }
}
