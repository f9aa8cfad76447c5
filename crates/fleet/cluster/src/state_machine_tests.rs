//! Tests of signed actions, owned records and invitations at the border of the state machine.
use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{
    AttributeChange, ClusterAction, Enrollment, LongBytes, ReplicatedCommand, ReplicatedPut,
    SIGNER_OWNER_KEY, SignedAction, SnapshotRecord,
};
use dwcp_consensus::{EpochConfig, Member, ProtocolKind, ReplicaId};
use dwcp_sys::identity::Identity;

use crate::encoding::to_vec;
use crate::fleet_state::UnsignedAction;
use crate::join::{Candidate, replicated_candidate};
use crate::proposals::Voters;
use crate::signature::SecretKey;
use crate::state_machine::{JOIN_AGAIN, OrderedCommand, State};
use crate::*;

#[path = "restriction_tests.rs"]
mod restriction_tests;
#[path = "role_tests.rs"]
mod role_tests;

const CLUSTER: [u8; 32] = [7; 32];
const DONE: Outcome = Outcome::Done(POSITION);
const POSITION: u64 = 9;

/// A node and its join request.
struct Node {
    identity: Identity,
    about: Vec<u8>,
    candidate: Candidate,
}

impl Node {
    fn new(name: &str, region: &str) -> Self {
        let identity = Identity::generate().unwrap();
        let info = NodeInfo { name: name.into(), address: "127.0.0.1:1".into(), region: region.into() };
        let about = info.encoded(identity.fingerprint()).unwrap();
        Self { candidate: Candidate::new(&identity, about.clone()).unwrap(), identity, about }
    }

    fn fingerprint(&self) -> [u8; 32] {
        self.identity.fingerprint().0
    }

    fn key(&self) -> SecretKey {
        SecretKey(self.candidate.keys.signing)
    }

    fn enrollment(
        &self,
        invitation: Option<&Invitation>,
        change: impl FnOnce(&mut Enrollment<'_>),
    ) -> Vec<u8> {
        let candidate = replicated_candidate(&self.candidate.join([0; 16]), self.identity.certificate_der());
        let mut enrollment =
            Enrollment { candidate, credentials: self.candidate.credentials("new:9000", invitation) };
        change(&mut enrollment);
        to_vec(&ReplicatedCommand::Enroll(enrollment))
    }
}

#[derive(Clone, Copy)]
enum By {
    Member(usize),
    OwnerKey,
}

struct Log {
    nodes: Vec<Node>,
    state: State,
    voters: Voters,
    owner: OwnerKey,
    sequence: u64,
}

impl Log {
    /// A cluster in which no member has announced support.
    fn released(count: u16, protocol: ProtocolKind) -> Self {
        let nodes: Vec<Node> = (0..count).map(|number| Node::new(&format!("node-{number}"), "eu")).collect();
        let members = (0..).zip(&nodes).map(|(number, node)| Member {
            replica: ReplicaId(number),
            keys: node.candidate.keys.public,
            about: node.about[..].into(),
        });
        let epoch = EpochConfig::new(0, protocol, members.collect(), None).unwrap();
        let (state, voters) = (State::of_epoch(&epoch), Voters::of(&epoch).unwrap());
        Self { nodes, state, voters, owner: OwnerKey(SecretKey([1; 32])), sequence: 0 }
    }

    /// A cluster that has adopted an owner key.
    fn owned(count: u16, protocol: ProtocolKind) -> Self {
        let mut log = Self::released(count, protocol);
        (0..count).for_each(|member| log.announce(member, member.into()));
        let action = ClusterAction::SetOwnerKey(log.owner.public());
        for member in 0..usize::from(count) {
            log.act(By::Member(member), &action);
        }
        assert_eq!(log.roster().owner_key, Some(log.owner.public()));
        log
    }

    /// Stores an announcement for `member` that has the signature of `signer`.
    fn announce(&mut self, member: u16, signer: usize) {
        let fingerprint = self.nodes[usize::from(member)].fingerprint();
        let value = to_vec(&announcement::sign(&self.nodes[signer].key(), &fingerprint, "host:9000"));
        let key = announcement::key(ReplicaId(member));
        let put = ReplicatedPut { key: key.as_bytes(), value: &value, expected: u64::MAX };
        assert_eq!(self.apply(0, &to_vec(&ReplicatedCommand::Put(put))), DONE);
    }

    fn apply(&mut self, author: u16, command: &[u8]) -> Outcome {
        let (author, voters) = (ReplicaId(author), &self.voters);
        self.state.apply(&OrderedCommand { cluster: &CLUSTER, position: POSITION, author, voters, command })
    }

    fn sign(
        &mut self,
        by: By,
        action: &ClusterAction<'_>,
        change: impl FnOnce(&mut UnsignedAction<'_>),
    ) -> Vec<u8> {
        let (key, signer) = match by {
            By::Member(member) => (self.nodes[member].key(), self.nodes[member].fingerprint()),
            By::OwnerKey => (self.owner.0.clone(), SIGNER_OWNER_KEY),
        };
        self.sequence += 1;
        let action = &to_vec(action);
        let mut unsigned =
            UnsignedAction { cluster: &CLUSTER, signer, admitted_at: 0, sequence: self.sequence, action };
        change(&mut unsigned);
        to_vec(&ReplicatedCommand::Signed(unsigned.sign(&key)))
    }

    fn act(&mut self, by: By, action: &ClusterAction<'_>) -> Outcome {
        let command = self.sign(by, action, |_| {});
        self.apply(0, &command)
    }

    fn signed_write(&mut self, by: By, write: &RecordWrite) -> Vec<u8> {
        self.sign(by, &ClusterAction::WriteRecords(LongBytes(&write.encode().unwrap())), |_| {})
    }

    fn write(&mut self, by: By, write: &RecordWrite) -> Outcome {
        let command = self.signed_write(by, write);
        self.apply(0, &command)
    }

    fn id(&self, table: &'static str, owner: usize, key: &str) -> RecordId {
        RecordId::new(table, self.nodes[owner].fingerprint(), key)
    }

    fn records(&self) -> &Records {
        self.state.fleet.as_ref().unwrap().store.records()
    }

    fn roster(&self) -> Roster {
        Roster::of(&self.state, CLUSTER, true)
    }

    fn invitation(&self, terms: &Terms) -> Invitation {
        invitation(&self.owner, CLUSTER, terms)
    }
}

fn invitation(owner: &OwnerKey, cluster: [u8; 32], terms: &Terms) -> Invitation {
    let contacts = vec![Contact { fingerprint: [3; 32], address: "paris:6000".into() }];
    Invitation::new(owner, cluster, SecretKey(join::secret().unwrap()), terms, contacts)
}

fn put(id: RecordId, value: &[u8]) -> RecordWrite {
    RecordWrite { puts: vec![RecordPut { id, value: value.into() }], ..RecordWrite::default() }
}

fn delete(id: RecordId) -> RecordWrite {
    RecordWrite { deletes: vec![id], ..RecordWrite::default() }
}

#[track_caller]
fn assert_rejected(outcome: Outcome, reason: &str) {
    assert!(matches!(outcome, Outcome::Rejected(why) if why.contains(reason)), "{outcome:?}");
}

/// A log that a member of version 0.1.0 has applied must replay to the same state, and that version ignores these commands.
#[test]
fn new_commands_change_nothing_until_every_member_has_announced() {
    let mut log = Log::released(3, ProtocolKind::Pbft);
    log.announce(0, 0);
    log.announce(1, 1);
    log.announce(2, 0);
    let announced: Vec<bool> = log.roster().members.iter().map(|member| member.supports_fleet).collect();
    assert_eq!(announced, [true, true, false], "a member cannot announce for another");
    assert_eq!(log.roster().members[0].data_address.as_deref(), Some("host:9000"));
    let (before, write) = (log.state.snapshot(), put(log.id("orders", 0, "a"), b"1"));
    assert_rejected(log.write(By::Member(0), &write), "upgrade");
    assert_rejected(log.apply(0, &Node::new("new", "").enrollment(None, |_| {})), "unknown command");
    assert_eq!(log.state.snapshot(), before);
    let mut reader = Reader::new(&before);
    while reader.remaining() > 0 {
        assert!(!matches!(SnapshotRecord::read(&mut reader).unwrap(), SnapshotRecord::Fleet(_)));
    }

    // A removed member executes commands until the next epoch begins.
    let with_member = log.state.clone();
    assert_eq!(log.apply(0, &to_vec(&ReplicatedCommand::Remove(2))), DONE);
    assert_rejected(log.write(By::Member(0), &write), "membership is changing");
    log.state = with_member;

    log.announce(2, 2);
    let forged =
        log.sign(By::Member(0), &ClusterAction::SetOwnerKey([1; 32]), |action| action.cluster = &[8; 32]);
    assert_rejected(log.apply(0, &forged), "signature");
    assert!(!log.roster().is_fleet_enabled, "only an authentic action converts the state");
    assert_eq!(log.write(By::Member(0), &write), DONE);
    assert_eq!(log.state.values.len(), 0, "the announcements are removed");
    assert_eq!(log.roster().members[2].data_address.as_deref(), Some("host:9000"));
    let released = Node::new("released", "");
    let candidate =
        replicated_candidate(&released.candidate.join([0; 16]), released.identity.certificate_der());
    assert_rejected(log.apply(0, &to_vec(&ReplicatedCommand::Admit(candidate))), JOIN_AGAIN);
}

/// Member 0 orders every command here, as a Raft leader could.
#[test]
fn records_cannot_be_forged_or_replayed() {
    let mut log = Log::owned(3, ProtocolKind::Raft);
    let (id, victim) = (log.id("orders", 1, "a"), log.nodes[1].fingerprint());
    let operations = put(id.clone(), b"forged").encode().unwrap();
    let action = ClusterAction::WriteRecords(LongBytes(&operations));
    assert_rejected(log.act(By::Member(0), &action), "only a record's owner");
    assert_rejected(log.act(By::OwnerKey, &action), "cannot create");
    for forged in [
        log.sign(By::Member(0), &action, |action| action.signer = victim),
        log.sign(By::Member(0), &action, |action| action.signer = SIGNER_OWNER_KEY),
        log.sign(By::Member(1), &action, |action| action.cluster = &[8; 32]),
        log.sign(By::Member(1), &action, |action| action.admitted_at = 1),
    ] {
        assert_rejected(log.apply(1, &forged), "signature");
    }
    let mut create = put(id.clone(), b"first");
    create.conditions.push(Condition::Record { id: id.clone(), version: 0 });
    let [applied, conflicting] = [0, 1].map(|_| log.signed_write(By::Member(1), &create));
    assert_eq!([log.apply(0, &applied), log.apply(0, &conflicting)], [DONE, Outcome::Changed(1)]);
    assert_eq!(log.write(By::Member(1), &delete(id)), DONE);
    let Ok(ReplicatedCommand::Signed(signed)) = ReplicatedCommand::decode(&applied) else { panic!() };
    let renumbered = to_vec(&ReplicatedCommand::Signed(SignedAction { sequence: 1000, ..signed }));
    assert_rejected(log.apply(0, &renumbered), "signature");
    log.state = State::from_snapshot(&log.state.snapshot()).unwrap();
    for replayed in [applied, conflicting] {
        assert_rejected(log.apply(0, &replayed), "replay");
    }
    assert_eq!(log.records().table("orders").count(), 0);
}

#[test]
fn writes_are_atomic_and_keep_serials() {
    let mut log = Log::owned(2, ProtocolKind::Pbft);
    let [a, b, other] = [log.id("orders", 0, "7/a"), log.id("orders", 0, "8/b"), log.id("orders", 1, "7/a")];
    let mut both = put(a.clone(), b"1");
    both.puts.extend(put(b.clone(), b"2").puts);
    both.conditions.push(Condition::Table { table: "orders", version: 0 });
    assert_eq!(
        [log.write(By::Member(0), &both), log.write(By::Member(0), &both)],
        [DONE, Outcome::Changed(1)]
    );
    assert_eq!(log.write(By::Member(1), &put(other.clone(), b"3")), DONE);
    let before = log.records().clone();
    for (deleted, reason) in
        [(other, "owner"), (a.clone(), "more than once"), (log.id("other", 0, "a"), "table")]
    {
        let write = RecordWrite { deletes: vec![deleted], ..put(a.clone(), b"4") };
        assert_rejected(log.write(By::Member(0), &write), reason);
    }
    assert_eq!(log.write(By::Member(0), &delete(log.id("orders", 0, "absent"))), DONE);
    assert_eq!(*log.records(), before);

    assert_eq!(log.write(By::OwnerKey, &put(a.clone(), b"5")), DONE);
    assert_eq!(
        [log.write(By::Member(0), &delete(b.clone())), log.write(By::Member(0), &put(b.clone(), b"6"))],
        [DONE; 2]
    );
    let summary = |id: &RecordId| {
        let record = log.records().get(id.table, &id.owner, &id.key).unwrap();
        (record.serial, record.version, record.value[0], record.by_owner_key)
    };
    assert_eq!([summary(&a), summary(&b)], [(1, 3, b'5', true), (4, 5, b'6', false)]);
    assert_eq!(log.records().with_prefix("orders", "7/").count(), 2);
    assert_eq!(before.get("orders", &a.owner, "7/a").unwrap().value[0], b'1', "a reader keeps its state");
}

#[test]
fn full_members_cannot_block_the_others() {
    let mut log = Log::owned(5, ProtocolKind::Pbft);
    let value = vec![b'x'; RECORD_VALUE_BYTES_MAX];
    let oversized = put(log.id("orders", 0, "a"), &[0; RECORD_VALUE_BYTES_MAX + 1]);
    assert_rejected(log.write(By::Member(0), &oversized), "64 KiB");
    for (member, limit) in [(0, "4 MiB"), (1, "4 MiB"), (2, "4 MiB"), (3, "14 MiB")] {
        let mut outcomes = (0..65).map(|key| {
            log.write(By::Member(member), &put(log.id("orders", member, &key.to_string()), &value))
        });
        assert_rejected(outcomes.find(|outcome| *outcome != DONE).unwrap(), &format!("limit of {limit}"));
    }
    assert_eq!(log.write(By::Member(4), &put(log.id("parts", 4, "a"), &value[..60_000])), DONE);
    assert_rejected(log.write(By::Member(4), &put(log.id("parts", 4, "b"), &value[..60_000])), "14 MiB");
    assert_eq!(
        log.write(By::Member(0), &put(log.id("orders", 0, "0"), &value)),
        DONE,
        "it needs no more space"
    );
    assert_eq!(State::from_snapshot(&log.state.snapshot()).as_ref(), Ok(&log.state));
}

#[test]
fn any_member_cleans_up_after_a_former_one_except_for_its_data_sets() {
    let mut log = Log::owned(4, ProtocolKind::Pbft);
    let [part, dataset] = ["parts", "datasets"].map(|table| log.id(table, 3, "a"));
    for id in [&part, &dataset] {
        assert_eq!(log.write(By::Member(3), &put(id.clone(), b"1")), DONE);
    }
    assert_rejected(log.write(By::Member(0), &delete(part.clone())), "owner");
    let removal = ClusterAction::Remove(part.owner);
    assert_rejected(log.act(By::Member(0), &removal), "needs the owner key");
    assert_eq!((log.act(By::OwnerKey, &removal), log.roster().members.len()), (DONE, 3));
    assert_rejected(log.write(By::Member(3), &put(part.clone(), b"2")), "not a member");
    assert_rejected(log.write(By::Member(0), &put(part.clone(), b"2")), "owner");
    assert_rejected(log.write(By::Member(0), &delete(dataset.clone())), "owner");
    assert_eq!(
        [log.write(By::Member(0), &delete(part)), log.write(By::OwnerKey, &delete(dataset))],
        [DONE; 2]
    );
    assert_eq!(TABLES.iter().flat_map(|table| log.records().table(table)).count(), 0);
}

#[test]
fn one_member_can_neither_replace_the_owner_key_nor_relabel_itself() {
    let mut log = Log::released(4, ProtocolKind::Pbft);
    (0..4).for_each(|member| log.announce(member, member.into()));
    let first = ClusterAction::SetOwnerKey([5; 32]);
    let outcomes = [0, 0, 1].map(|member| log.act(By::Member(member), &first));
    let missing = Outcome::NeedsApproval(Approvals { given: 1, needed: 2 });
    assert_eq!(outcomes, [missing.clone(), missing.clone(), DONE]);

    // Raft needs only one approval for other changes.
    let mut log = Log::owned(3, ProtocolKind::Raft);
    let (fingerprint, labels) = (log.nodes[1].fingerprint(), [("tier".into(), "core".into())].into());
    Attributes { labels, ..Attributes::default() }.with_wire(|attributes| {
        let action = ClusterAction::SetAttributes(AttributeChange { fingerprint, attributes });
        assert_rejected(log.act(By::Member(1), &action), "needs the owner key");
        assert_eq!(log.act(By::OwnerKey, &action), DONE);
    });
    assert_eq!(log.roster().members[1].labels["tier"], "core");
    assert_eq!([1, 2].map(|member| log.act(By::Member(member), &first)), [missing, DONE]);
    assert_rejected(log.act(By::OwnerKey, &ClusterAction::Remove(fingerprint)), "signature");
}

#[test]
fn invitation_admits_one_node_with_its_attributes() {
    let mut log = Log::owned(4, ProtocolKind::Pbft);
    let attributes = Attributes {
        site: "lab".into(),
        labels: [("tier".into(), "edge".into())].into(),
        region: String::new(),
    };
    let invitation = log.invitation(&Terms { attributes, expires_at: 5, node: None });
    let (node, second) = (Node::new("lyon", "eu"), Node::new("lima", ""));
    let enrollment = node.enrollment(Some(&invitation), |_| {});
    assert!(
        matches!(log.apply(0, &enrollment), Outcome::NeedsApproval(_)),
        "an honest clock must check the expiry"
    );
    assert_eq!(
        [1, 2].map(|member| log.apply(member, &enrollment)),
        [const { Outcome::Admitted(ReplicaId(4)) }; 2]
    );
    let lyon = log.roster().members.pop().unwrap();
    assert_eq!((&*lyon.site, lyon.shown_region(), &*lyon.labels["tier"]), ("lab", "eu", "edge"));
    assert_eq!(lyon.data_address.as_deref(), Some("new:9000"));

    assert_eq!(log.act(By::OwnerKey, &ClusterAction::Remove(node.fingerprint())), DONE);
    let restored = State::from_snapshot(&log.state.snapshot()).unwrap();
    assert_eq!(std::mem::replace(&mut log.state, restored), log.state);
    for reuse in [enrollment, second.enrollment(Some(&invitation), |_| {})] {
        assert_rejected(log.apply(0, &reuse), "already used");
    }
}

#[test]
fn forged_and_misused_invitations_are_rejected() {
    let mut log = Log::owned(1, ProtocolKind::Pbft);
    let (node, terms) = (Node::new("lyon", "eu"), Terms::default());
    let region = Attributes { region: "us".into(), ..Attributes::default() };
    let mut extended = log.invitation(&terms);
    // The expiry time follows the key.
    extended.signed[32] ^= 1;
    for (invitation, reason) in [
        (invitation(&OwnerKey(SecretKey([2; 32])), CLUSTER, &terms), "not signed"),
        (invitation(&log.owner, [8; 32], &terms), "not signed"),
        (extended, "not signed"),
        (log.invitation(&Terms { node: Some([9; 32]), ..Terms::default() }), "another fingerprint"),
        (log.invitation(&Terms { attributes: region, ..Terms::default() }), "another region"),
    ] {
        assert_rejected(log.apply(0, &node.enrollment(Some(&invitation), |_| {})), reason);
    }
    // A member sees the invitation and the proof of the node whose request it relays, but not the secret.
    let invitation = log.invitation(&terms);
    let proof = node.candidate.credentials("", Some(&invitation)).proof;
    let stolen =
        Node::new("accomplice", "").enrollment(Some(&invitation), |stolen| stolen.credentials.proof = proof);
    assert_rejected(log.apply(0, &stolen), "secret");
    let redirected =
        node.enrollment(Some(&invitation), |changed| changed.credentials.announcement.data_address = b"a:1");
    assert_rejected(log.apply(0, &redirected), "announcement");
    assert_eq!(log.apply(0, &node.enrollment(Some(&invitation), |_| {})), Outcome::Admitted(ReplicaId(1)));
}

#[test]
fn members_approve_invitations_only_until_they_expire() {
    let (log, node) = (Log::owned(1, ProtocolKind::Pbft), Node::new("lyon", ""));
    for mode in [dwcp_config::Mode::Internet, dwcp_config::Mode::Datacenter] {
        let approves = |expires_at| {
            let command =
                node.enrollment(Some(&log.invitation(&Terms { expires_at, ..Terms::default() })), |_| {});
            let (command, config) = (
                ReplicatedCommand::decode(&command).unwrap(),
                dwcp_config::Config { mode, ..Default::default() },
            );
            Approver::new(std::time::Instant::now()).approves(&command, &config, &MemberStatus::default())
        };
        assert!(approves(join::unix_s() + 600) && !approves(join::unix_s() - 1));
    }
}

/// A member can sign arbitrary bytes, so the mutations are applied before the signature.
#[test]
fn mutated_actions_and_tokens_cause_no_panic_and_no_divergence() {
    let mut log = Log::owned(3, ProtocolKind::Pbft);
    let mut stream = blake3::Hasher::new().update(b"seed").finalize_xof();
    let mut mutate = |bytes: &[u8]| {
        let (mut bytes, mut random) = (bytes.to_vec(), [0; 4]);
        stream.fill(&mut random);
        let at = usize::from(u16::from_le_bytes([random[0], random[1]])) % bytes.len();
        bytes[at] ^= random[2] | 1;
        bytes.truncate(if random[3] < 32 { at } else { usize::MAX });
        bytes
    };
    let write =
        RecordWrite { deletes: vec![log.id("parts", 0, "key")], ..put(log.id("orders", 0, "key"), b"value") };
    let attributes =
        Attributes { site: "lab".into(), region: "eu".into(), labels: [("a".into(), "b".into())].into() };
    let (fingerprint, token) = (log.nodes[0].fingerprint(), log.invitation(&Terms::default()));
    let relabel = attributes.with_wire(|attributes| {
        to_vec(&ClusterAction::SetAttributes(AttributeChange { fingerprint, attributes }))
    });
    let mut applied = 0;
    for _ in 0..200 {
        let (operations, relabel) = (mutate(&write.encode().unwrap()), mutate(&relabel));
        applied +=
            usize::from(log.act(By::Member(0), &ClusterAction::WriteRecords(LongBytes(&operations))) == DONE);
        if let Ok(action) = ClusterAction::decode(&relabel) {
            log.act(By::OwnerKey, &action);
        }
        assert_eq!(Invitation::from_bytes(&mutate(&token.to_bytes())), None);
    }
    assert!((1..200).contains(&applied), "{applied}");
    assert_eq!(token.to_string().parse(), Ok(token));
    let snapshot = log.state.snapshot();
    assert_eq!(State::from_snapshot(&snapshot).as_ref(), Ok(&log.state));
    (0..200).for_each(|_| drop(State::from_snapshot(&mutate(&snapshot))));
}

#[test]
fn signatures_are_bound_to_their_domain_and_cluster() {
    let log = Log::owned(1, ProtocolKind::Pbft);
    let (roster, signature) = (log.roster(), log.owner.sign(&CLUSTER, "order", b"bytes"));
    assert!(roster.is_signed_by_owner("order", b"bytes", &signature));
    assert!(!roster.is_signed_by_owner("orderb", b"ytes", &signature));
    assert!(!Roster { cluster: [8; 32], ..roster }.is_signed_by_owner("order", b"bytes", &signature));
    for not_secret in
        ["short", &owner_key_text(&log.owner.public()), "dwcp-owner-secret-00000000000000000000"]
    {
        assert!(not_secret.parse::<OwnerKey>().is_err(), "{not_secret}");
    }
}
