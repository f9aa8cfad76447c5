//! Tests of restricted membership and of unconfirmed regions at the border of the state machine.
use dwcp_abi::wire::FleetSnapshotRecord;

use super::*;

const RESTRICT: ClusterAction<'static> = ClusterAction::RestrictMembership(0);

impl Log {
    pub(super) fn restricted(count: u16, protocol: ProtocolKind) -> Self {
        let mut log = Self::owned(count, protocol);
        (0..count).for_each(|member| log.announce_restriction(member, member.into()));
        assert_eq!(log.act(By::Member(0), &RESTRICT), DONE);
        log
    }

    fn announce_restriction(&mut self, member: u16, signer: usize) {
        let key = restriction::announcement_key(ReplicaId(member));
        let value = restriction::sign_announcement(&self.nodes[signer].key());
        let put = ReplicatedPut { key: key.as_bytes(), value: &value, expected: u64::MAX };
        assert_eq!(self.apply(0, &to_vec(&ReplicatedCommand::Put(put))), DONE);
    }

    /// The join request of a member that has lost its records, and now states this name and region.
    fn rejoin(&mut self, member: usize, name: &str, region: &str) -> Vec<u8> {
        let node = &mut self.nodes[member];
        let info = NodeInfo { name: name.into(), address: "127.0.0.1:1".into(), region: region.into() };
        let about = info.encoded(node.identity.fingerprint()).unwrap();
        node.candidate = Candidate::new(&node.identity, about).unwrap();
        node.enrollment(None, |_| {})
    }

    fn relabel(&mut self, fingerprint: [u8; 32], attributes: &Attributes) {
        let outcome = attributes.with_wire(|attributes| {
            self.act(By::OwnerKey, &ClusterAction::SetAttributes(AttributeChange { fingerprint, attributes }))
        });
        assert_eq!(outcome, DONE);
    }
}

#[test]
fn not_even_all_members_together_admit_remove_or_rename_without_the_owner_key() {
    for (count, protocol) in [
        (2, ProtocolKind::Pbft),
        (3, ProtocolKind::Bullshark),
        (4, ProtocolKind::Pbft),
        (5, ProtocolKind::Raft),
    ] {
        let mut log = Log::restricted(count, protocol);
        log.state = State::from_snapshot(&log.state.snapshot()).unwrap();
        let victim = log.nodes[0].fingerprint();
        assert_rejected(log.act(By::Member(1), &ClusterAction::Remove(victim)), "owner key");
        let before = log.state.clone();
        for (command, reason) in [
            (Node::new("accomplice", "").enrollment(None, |_| {}), "only with its owner key"),
            // With the victim as its author, this is the leave that a Raft leader could forge.
            (to_vec(&ReplicatedCommand::Remove(0)), "needs the owner key"),
            (log.rejoin(1, "former", ""), "another name"),
        ] {
            (0..count).for_each(|author| assert_rejected(log.apply(author, &command), reason));
        }
        assert_eq!(log.state, before);
        assert_eq!(log.act(By::Member(0), &ClusterAction::Remove(victim)), DONE, "a member may leave");
        assert_eq!(log.roster().members.len(), usize::from(count) - 1);
    }
}

/// Version 0.2.0 rejects the action after it has consumed the sequence number, and keeps its own rules.
#[test]
fn the_state_is_that_of_the_previous_version_until_every_member_has_announced() {
    let mut log = Log::owned(3, ProtocolKind::Pbft);
    log.announce_restriction(0, 0);
    log.announce_restriction(1, 1);
    log.announce_restriction(2, 0);
    assert!(!log.roster().is_ready_to_restrict(), "a member cannot announce for another");
    let mut expected = log.state.clone();
    let command = log.sign(By::Member(0), &RESTRICT, |_| {});
    assert_rejected(log.apply(0, &command), "upgrade");
    let Ok(ReplicatedCommand::Signed(signed)) = ReplicatedCommand::decode(&command) else { panic!() };
    expected.fleet.as_mut().unwrap().authenticate(&signed, &CLUSTER, &expected.members).unwrap();
    assert_eq!(log.state, expected);

    let leave = ClusterAction::Remove(log.nodes[2].fingerprint());
    assert_rejected(log.act(By::Member(2), &leave), "needs the owner key");
    let uninvited = Node::new("new", "").enrollment(None, |_| {});
    for command in [&uninvited, &to_vec(&ReplicatedCommand::Remove(1))] {
        let command = ReplicatedCommand::decode(command).unwrap();
        assert!(crate::submission::check(&command, &log.roster(), ReplicaId(0)).is_err());
    }
    assert_eq!(log.apply(2, &uninvited), Outcome::Admitted(ReplicaId(3)));
    let snapshot = log.state.snapshot();
    let mut reader = Reader::new(&snapshot);
    while reader.remaining() > 0 {
        assert!(!matches!(
            SnapshotRecord::read(&mut reader).unwrap(),
            SnapshotRecord::Fleet(FleetSnapshotRecord::Restricted(_) | FleetSnapshotRecord::JoinTime(_))
        ));
    }

    // A removed member executes commands until the next epoch begins.
    for replica in [3, 2] {
        assert_eq!(log.apply(0, &to_vec(&ReplicatedCommand::Remove(replica))), DONE);
    }
    assert_rejected(log.act(By::Member(0), &RESTRICT), "membership is changing");
}

#[test]
fn an_earlier_join_request_cannot_be_replayed() {
    let mut log = Log::restricted(2, ProtocolKind::Pbft);
    let earlier = log.rejoin(1, "node-1", "");
    // A request states its time in whole seconds.
    let second = join::unix_s();
    while join::unix_s() == second {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let later = log.rejoin(1, "node-1", "");
    assert_eq!(
        [log.apply(0, &earlier), log.apply(0, &later)],
        [const { Outcome::Admitted(ReplicaId(1)) }; 2]
    );
    let restored = State::from_snapshot(&log.state.snapshot()).unwrap();
    assert_eq!(std::mem::replace(&mut log.state, restored), log.state);
    assert_rejected(log.apply(0, &earlier), "older");
}

#[test]
fn a_member_chooses_neither_the_region_nor_the_site_that_selectors_match() {
    let mut log = Log::restricted(2, ProtocolKind::Pbft);
    let fingerprint = log.nodes[1].fingerprint();
    let member = |log: &Log| log.roster().members.remove(1);
    let regions = |log: &Log| format!("{}/{}", member(log).region, member(log).shown_region());
    let rejoin = |log: &mut Log, region| {
        let request = log.rejoin(1, "node-1", region);
        assert_eq!(log.apply(0, &request), Outcome::Admitted(ReplicaId(1)));
    };
    assert_eq!(regions(&log), "/eu");
    log.relabel(fingerprint, &Attributes { site: "rack".into(), ..member(&log).attributes() });
    assert_eq!(regions(&log), "/eu", "another change does not confirm it");
    rejoin(&mut log, "asia");
    assert_eq!(regions(&log), "/asia");
    rejoin(&mut log, "us");
    assert_eq!(regions(&log), "/us");
    log.relabel(fingerprint, &member(&log).attributes_with_region("us".into()));
    log.relabel(fingerprint, &member(&log).attributes());
    assert!(regions(&log) == "us/us" && member(&log).labels.is_empty());
    for stated in ["eu", "us"] {
        rejoin(&mut log, stated);
        assert_eq!(regions(&log), "us/us");
    }

    let invitation = log.invitation(&Terms::default());
    assert_rejected(log.apply(0, &Node::new("rack", "").enrollment(Some(&invitation), |_| {})), "a site has");
}

#[test]
fn an_invitation_without_attributes_keeps_those_of_a_member_once_the_membership_is_restricted() {
    let labels = [("tier".into(), "edge".into())].into();
    let own = Attributes { site: "rack".into(), region: "asia".into(), labels };
    let lab = Attributes { site: "lab".into(), ..Attributes::default() };
    for (mut log, invited, expected) in [
        (Log::restricted(2, ProtocolKind::Pbft), Attributes::default(), ("rack", "asia", 1)),
        (Log::restricted(2, ProtocolKind::Pbft), lab, ("lab", "", 0)),
        // Version 0.2.0 replaces them.
        (Log::owned(2, ProtocolKind::Pbft), Attributes::default(), ("node-1", "", 0)),
    ] {
        log.relabel(log.nodes[1].fingerprint(), &own);
        log.rejoin(1, "node-1", "us");
        let invitation = log.invitation(&Terms { attributes: invited, ..Terms::default() });
        let request = log.nodes[1].enrollment(Some(&invitation), |_| {});
        assert_eq!(log.apply(0, &request), Outcome::Admitted(ReplicaId(1)));
        let member = log.roster().members.remove(1);
        assert_eq!((&*member.site, &*member.region, member.labels.len()), expected);
    }
}
