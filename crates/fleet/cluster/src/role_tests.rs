//! Tests of roles at the border of the state machine, and a simulation of the excerpts of a large cluster.
use dwcp_abi::wire::{ClusterFollow, ClusterFrameKind, ExcerptChange, ExcerptKey, RoleChange};
use dwcp_consensus::{Anchor, Digest};

use super::*;
use crate::excerpt::Scope;
use crate::excerpt::publication::{Publication, Publications};
use crate::excerpt::receiver::{ExcerptError, Receiver};
use crate::excerpt::request::Request;
use crate::excerpt::subscriber::{Changes, Subscriber, Update};

#[path = "partial_tests.rs"]
mod partial_tests;

type Frames = Vec<(ClusterFrameKind, Vec<u8>)>;

impl Log {
    /// Admits a node with the approvals of the first voters, and starts the next epoch if there is one.
    fn admit(&mut self, role: Option<&str>) -> Outcome {
        let node = Node::new(&format!("node-{}", self.nodes.len()), "");
        let labels = role.map(|role| ("dwcp.role".to_owned(), role.to_owned())).into_iter().collect();
        let terms = Terms { attributes: Attributes { labels, ..Attributes::default() }, ..Terms::default() };
        let terms = Terms { expires_at: self.nodes.len() as u64, ..terms };
        let command = node.enrollment(Some(&self.invitation(&terms)), |_| {});
        self.nodes.push(node);
        let mut outcomes = (0..).map(|author| self.apply(author, &command));
        let outcome = outcomes.find(|outcome| !matches!(outcome, Outcome::NeedsApproval(_))).unwrap();
        self.voters = Voters::of(&self.anchor(0).epoch_config).unwrap();
        outcome
    }

    fn set_role(&mut self, by: By, member: usize, role: Role) -> Outcome {
        let change =
            RoleChange { fingerprint: self.nodes[member].fingerprint(), is_voter: role == Role::Voter };
        self.act(by, &ClusterAction::SetRole(change))
    }

    fn anchor(&self, epoch: u64) -> Anchor {
        let voters = role::voters(&self.state.members).cloned().collect();
        let epoch_config = EpochConfig::new(epoch, self.state.protocol, voters, None).unwrap();
        Anchor { epoch_config, position: 0, origin: Digest::default() }
    }

    /// The publications of the first of `signers`, after it has received the signatures of the others.
    fn publish(&self, publications: &mut Publications, epoch: u64, signers: &[usize]) {
        let publication =
            || Publication::new(&self.state, &self.roster(), &self.anchor(epoch), &AUDIENCE, None).unwrap();
        publications.add(publication(), &CLUSTER, &self.nodes[signers[0]].key());
        for key in signers[1..].iter().map(|signer| self.nodes[*signer].key()) {
            for attestation in Publications::default().add(publication(), &CLUSTER, &key) {
                assert!(publications.handle_attestation(&CLUSTER, key.public(), attestation));
            }
        }
    }
}

/// All members form one group, and their ends and trees are personal.
const AUDIENCE: Audience = Audience {
    readers: by_key,
    is_personal: |table, record| {
        table == "parts" && !record.key.ends_with(".terms") || record.key.starts_with("trees/")
    },
    interests: |_, _| Interests { groups: ["all".into()].into(), ..Interests::default() },
};

/// An order whose key names a member concerns that member, and those in its value.
fn by_key(records: &Records) -> PrivateRecords {
    let readers = |record: &Record| {
        let names =
            [record.key.as_str()].into_iter().chain(str::from_utf8(&record.value).unwrap().split(' '));
        Readers { author: record.owner, names: names.map(str::to_owned).collect() }
    };
    records
        .with_prefix("orders", "node-")
        .map(|record| (("orders", record.serial), readers(record)))
        .collect()
}

/// A non-voter and a voter's knowledge of it.
struct Follower {
    receiver: Receiver,
    subscriber: Subscriber,
    request: Request,
}

impl Follower {
    fn new(node: &Node, anchor: Anchor, publications: &Publications) -> Self {
        let mut receiver = Receiver::new(CLUSTER, node.fingerprint(), anchor);
        let request = receiver.begin(None);
        let subscriber =
            Subscriber::new(node.fingerprint(), &ClusterFollow::decode(&request).unwrap(), publications);
        Self { receiver, subscriber, request: Request::default() }
    }

    fn poll(&mut self, publications: &Publications) -> Option<Update> {
        self.subscriber.poll_update(publications, self.request, Changes::All)
    }

    fn frames(&mut self, publications: &Publications) -> Frames {
        self.poll(publications).unwrap().frames().collect()
    }

    fn receive(&mut self, frames: &Frames) -> Result<State, ExcerptError> {
        let ((_, proof), changes) = frames.split_last().unwrap();
        changes.iter().try_for_each(|(_, body)| self.receiver.handle_changes(body))?;
        self.receiver.handle_proof(proof)
    }
}

fn keys(state: &State, table: &str) -> Vec<String> {
    state.fleet.as_ref().unwrap().store.records().table(table).map(|record| record.key.clone()).collect()
}

#[test]
fn the_first_three_members_vote_unless_the_invitation_sets_the_role() {
    let mut log = Log::restricted(1, ProtocolKind::Pbft);
    let roles = [Some("non-voter"), None, None, None, Some("voter")];
    assert_eq!(
        roles.map(|role| log.admit(role)),
        [128, 1, 2, 129, 3].map(|id| Outcome::Admitted(ReplicaId(id)))
    );
    assert_rejected(log.admit(Some("observer")), "must be `voter` or `non-voter`");
    assert!(log.state.fleet.as_ref().unwrap().profiles.values().all(|it| it.attributes.labels.is_empty()));
    let epoch_config = log.anchor(0).epoch_config;
    assert_eq!(epoch_config.members.len(), 4);
    log.admit(None);
    assert_eq!(log.state.next_epoch_config(&epoch_config), None, "a non-voter needs no new epoch");
    assert_eq!(State::from_snapshot(&log.state.snapshot()).as_ref(), Ok(&log.state));
}

#[test]
fn only_the_owner_key_changes_roles_and_one_voter_remains() {
    let mut log = Log::restricted(2, ProtocolKind::Pbft);
    assert_rejected(log.set_role(By::Member(0), 1, Role::NonVoter), "needs the owner key");
    assert_eq!(log.set_role(By::OwnerKey, 1, Role::NonVoter), DONE);
    assert_rejected(log.set_role(By::Member(1), 1, Role::Voter), "needs the owner key");
    assert_rejected(log.act(By::Member(1), &ClusterAction::SetOwnerKey([9; 32])), "is a non-voter");
    assert_rejected(log.set_role(By::OwnerKey, 0, Role::NonVoter), "needs a voter");
    assert_rejected(
        log.act(By::Member(0), &ClusterAction::Remove(log.nodes[0].fingerprint())),
        "needs a voter",
    );
    assert_rejected(log.act(By::Member(0), &ClusterAction::SetAddress(b"")), "cannot vote");
    assert_eq!(log.act(By::Member(1), &ClusterAction::SetAddress(b"")), DONE);
    assert_rejected(log.set_role(By::OwnerKey, 1, Role::Voter), "cannot vote");
    assert_eq!(log.act(By::Member(1), &ClusterAction::SetAddress(b"new:6000")), DONE);
    assert_eq!(log.set_role(By::OwnerKey, 1, Role::Voter), DONE);
    assert_eq!(log.roster().by_replica(ReplicaId(1)).unwrap().address, "new:6000");
}

/// Version 0.2.0 rejects the new actions, and gives every new member a vote.
#[test]
fn roles_and_addresses_stay_until_the_membership_is_restricted() {
    let mut log = Log::owned(3, ProtocolKind::Pbft);
    let members = log.state.members.clone();
    assert_rejected(log.set_role(By::OwnerKey, 1, Role::NonVoter), "restricted membership");
    assert_rejected(log.act(By::Member(1), &ClusterAction::SetAddress(b"new:6000")), "restricted membership");
    assert_eq!(log.state.members, members);
    assert_eq!(log.admit(Some("non-voter")), Outcome::Admitted(ReplicaId(3)));
    assert_eq!(log.state.revision(), 0);
}

#[test]
fn one_voter_of_four_cannot_forge_shorten_or_roll_back_an_excerpt() {
    let mut log = Log::restricted(4, ProtocolKind::Pbft);
    log.admit(None);
    let (mut honest, anchor) = (Publications::default(), log.anchor(0));
    let follower =
        |log: &Log, publications: &Publications| Follower::new(&log.nodes[4], anchor.clone(), publications);
    log.publish(&mut honest, 0, &[0, 1]);
    let old = follower(&log, &honest).frames(&honest);
    assert_eq!(log.write(By::Member(0), &put(log.id("orders", 0, "node-4"), b"1")), DONE);
    log.publish(&mut honest, 0, &[0, 1]);
    let new = follower(&log, &honest).frames(&honest);

    let mut shortened = new.clone();
    let omitted = ExcerptKey { section: 3, key: b"orders/\0\0\0\0\0\0\0\x01" };
    shortened.insert(new.len() - 1, (ClusterFrameKind::Excerpt, to_vec(&ExcerptChange::Delete(omitted))));
    assert_eq!(follower(&log, &honest).receive(&shortened), Err(ExcerptError::NotAgreed));
    let mut current = follower(&log, &honest);
    assert_eq!(keys(&current.receive(&new).unwrap(), "orders"), ["node-4"]);
    assert_eq!(current.receive(&old), Err(ExcerptError::Outdated));

    // The voter makes itself the only one, and signs that state together with the non-voter.
    (1..4).for_each(|member| assert_eq!(log.set_role(By::OwnerKey, member, Role::NonVoter), DONE));
    let mut forged = Publications::default();
    log.publish(&mut forged, 1, &[0, 4]);
    assert!(follower(&log, &forged).poll(&forged).is_none());
    let keys = [log.nodes[0].key().public(), log.nodes[4].key().public()].concat();
    let request = ClusterFollow { keys: &keys, ..ClusterFollow::decode(&[0; 21]).unwrap() };
    let request = ClusterFollow { needed: 2, ..request };
    current.subscriber = Subscriber::new(log.nodes[4].fingerprint(), &request, &forged);
    let frames = current.frames(&forged);
    assert_eq!(current.receive(&frames), Err(ExcerptError::NotAgreed));
}

/// `DWCP_SIMULATED_MEMBERS` sets the size of the cluster.
#[test]
fn each_non_voter_of_a_large_cluster_gets_only_what_concerns_it() {
    let count = std::env::var("DWCP_SIMULATED_MEMBERS").map_or(40, |text| text.parse().unwrap());
    let mut log = Log::restricted(4, ProtocolKind::Pbft);
    (4..count).for_each(|_| assert!(matches!(log.admit(None), Outcome::Admitted(_))));
    let (mut before, mut after) = (Publications::default(), Publications::default());
    let anchor = log.anchor(0);
    log.publish(&mut before, 0, &[0, 1]);
    // While the non-voters are offline, records are written and half of the voters change.
    for member in (4..count).step_by(2) {
        assert_eq!(
            log.write(By::Member(0), &put(log.id("orders", 0, &format!("node-{member}")), &[0; 500])),
            DONE
        );
    }
    assert_eq!(log.write(By::Member(0), &put(log.id("pools", 0, "shared"), b"1")), DONE);
    for (member, role) in [(4, Role::Voter), (5, Role::Voter), (0, Role::NonVoter), (1, Role::NonVoter)] {
        assert_eq!(log.set_role(By::OwnerKey, member, role), DONE);
    }
    log.publish(&mut after, 4, &[4, 2, 3]);

    let bytes = |frames: &Frames| frames.iter().map(|(_, body)| body.len()).sum::<usize>();
    let (mut first_bytes, mut update_bytes) = (0, 0);
    for member in 6..count {
        let mut follower = Follower::new(&log.nodes[member], anchor.clone(), &before);
        let first = follower.frames(&before);
        follower.receive(&first).unwrap();
        assert!(follower.poll(&before).is_none(), "an idle cluster sends no excerpts");
        let update = follower.frames(&after);
        let state = follower.receive(&update).unwrap();
        assert_eq!(state.members, log.state.members);
        assert_eq!(keys(&state, "pools"), ["shared"]);
        assert_eq!(
            keys(&state, "orders"),
            Vec::from_iter((member % 2 == 0).then(|| format!("node-{member}")))
        );
        first_bytes = first_bytes.max(bytes(&first));
        update_bytes = update_bytes.max(bytes(&update));
    }
    println!("{count} members: the first excerpt has {first_bytes} bytes, and the update {update_bytes}");
    assert!(update_bytes < 4096, "{update_bytes}");
}
