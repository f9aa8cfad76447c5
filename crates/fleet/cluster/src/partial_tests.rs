//! Tests of partial excerpts between a voter and its non-voters, without I/O.
use super::*;

#[path = "traffic_tests.rs"]
mod traffic_tests;

/// A cluster whose last non-voter, the *shop*, asks for a partial excerpt.
struct Fleet {
    log: Log,
    publications: Publications,
    shop: usize,
}

impl Fleet {
    fn new(voters: usize, members: usize) -> Self {
        let mut log = Log::restricted(voters as _, ProtocolKind::Pbft);
        (voters..members).for_each(|_| assert!(matches!(log.admit(Some("non-voter")), Outcome::Admitted(_))));
        let mut fleet = Self { log, publications: Publications::default(), shop: members - 1 };
        fleet.publish();
        fleet
    }

    fn publish(&mut self) {
        let signers = Vec::from_iter(0..role::voters(&self.log.state.members).count().min(2));
        self.log.publish(&mut self.publications, 0, &signers);
    }

    fn write(&mut self, member: usize, table: &'static str, key: &str, value: &str) {
        let id = self.log.id(table, member, key);
        let admitted_at = self.log.state.fleet.as_ref().unwrap().profiles[&id.owner].admitted_at;
        let operations = put(id, value.as_bytes()).encode().unwrap();
        let action = ClusterAction::WriteRecords(LongBytes(&operations));
        let command = self.log.sign(By::Member(member), &action, |action| action.admitted_at = admitted_at);
        assert_eq!(self.log.apply(0, &command), DONE);
    }

    fn follower(&self, member: usize) -> Follower {
        let request = Request { scope: Scope::Partial, revision: 0 };
        Follower { request, ..Follower::new(&self.log.nodes[member], self.log.anchor(0), &self.publications) }
    }

    fn update(&self, follower: &mut Follower) -> State {
        let frames = follower.frames(&self.publications);
        follower.receive(&frames).unwrap()
    }

    /// The members in the excerpt that `member` would get now.
    fn known_to(&self, member: usize) -> Vec<usize> {
        let roster = Roster::of(&self.update(&mut self.follower(member)), CLUSTER, true);
        (0..=self.shop)
            .filter(|it| roster.by_fingerprint(&self.log.nodes[*it].fingerprint()).is_some())
            .collect()
    }

    /// A member that the shop does not know.
    fn unknown(&self) -> usize {
        let known = self.known_to(self.shop);
        (0..).find(|member| !known.contains(member)).unwrap()
    }
}

#[test]
fn a_non_voter_gets_its_partners_with_their_records_and_finds_the_same_partners_as_a_voter() {
    let mut fleet = Fleet::new(1, 40);
    (0..40).for_each(|member| fleet.write(member, "parts", "1", "done"));
    fleet.write(0, "rollouts", "release", "v1");
    fleet.publish();
    let full = fleet.log.roster();
    for member in 1..40 {
        let state = fleet.update(&mut fleet.follower(member));
        let roster = Roster::of(&state, CLUSTER, true);
        let name = full.members[member].name.as_str();
        assert!(roster.members.len() <= 8 && roster.members[0].is_voter());
        assert_eq!(roster.partners("all")[name], full.partners("all")[name]);
        assert_eq!(keys(&state, "parts").len(), roster.members.len());
        assert_eq!(keys(&state, "rollouts"), ["release"]);
    }
}

#[test]
fn a_non_voter_gets_an_update_only_if_it_is_concerned_or_asks() {
    let mut fleet = Fleet::new(1, 20);
    let mut shop = fleet.follower(fleet.shop);
    fleet.update(&mut shop);
    fleet.write(fleet.unknown(), "parts", "1", "done");
    fleet.publish();
    assert!(shop.poll(&fleet.publications).is_none());
    shop.request.revision = fleet.log.state.revision();
    assert_eq!(fleet.update(&mut shop).revision(), shop.request.revision);

    fleet.write(fleet.known_to(fleet.shop)[1], "parts", "1", "done");
    fleet.publish();
    assert!(shop.subscriber.poll_update(&fleet.publications, shop.request, Changes::Urgent).is_none());
    for (scope, parts) in [(Scope::Partial, 1), (Scope::Full, 2), (Scope::Partial, 1)] {
        shop.request.scope = scope;
        assert_eq!(keys(&fleet.update(&mut shop), "parts").len(), parts);
        assert!(shop.poll(&fleet.publications).is_none());
    }

    // The voter restarts, and no longer has the version of the shop's excerpt.
    fleet.write(fleet.unknown(), "parts", "2", "done");
    fleet.publications = Publications::default();
    fleet.publish();
    let follow = shop.receiver.begin(Some(Scope::Partial));
    let follow = ClusterFollow::decode(&follow).unwrap();
    assert!(!follow.has_excerpt, "an older voter would send the changes of a full excerpt");
    shop.subscriber =
        Subscriber::new(fleet.log.nodes[fleet.shop].fingerprint(), &follow, &fleet.publications);
    let frames = shop.frames(&fleet.publications);
    assert!(frames[0].1.len() < 100, "{}", frames[0].1.len());
    shop.receive(&frames).unwrap();
}

#[test]
fn contacts_and_the_readers_of_a_record_know_each_other() {
    let mut fleet = Fleet::new(1, 20);
    let shop = fleet.shop;
    for (table, key) in [("rollouts", "contacts"), ("orders", "node-19")] {
        let other = fleet.unknown();
        fleet.write(other, table, key, "node-19");
        fleet.publish();
        assert!(fleet.known_to(shop).contains(&other) && fleet.known_to(other).contains(&shop));
    }
    let relay = fleet.unknown();
    fleet.write(0, "rollouts", "contacts", &format!("node-{relay}"));
    fleet.publish();
    assert!(fleet.known_to(shop).contains(&relay));
    assert_eq!(fleet.known_to(relay).len(), 20);
    fleet.write(shop, "rollouts", "contacts", "not a selector\nall");
    fleet.publish();
    assert_eq!(fleet.known_to(shop).len(), 20);
}

#[test]
fn many_readers_of_a_record_know_only_its_author_and_its_first_reader() {
    let mut fleet = Fleet::new(1, 40);
    let mut expected = [fleet.known_to(fleet.shop), vec![1, 2]].concat();
    expected.sort_unstable();
    expected.dedup();
    let others = Vec::from_iter((3..40).map(|member| format!("node-{member}")));
    fleet.write(1, "orders", "node-2", &others.join(" "));
    fleet.publish();
    assert_eq!(fleet.known_to(fleet.shop), expected);
    assert_eq!(fleet.known_to(2).len(), 40);
}

#[test]
fn one_voter_of_four_cannot_shorten_a_partial_excerpt_or_pass_it_off_as_full() {
    let mut fleet = Fleet::new(4, 24);
    fleet.write(0, "parts", "1", "failed");
    fleet.publish();
    let frames = fleet.follower(fleet.shop).frames(&fleet.publications);
    assert!(fleet.follower(fleet.shop).receive(&frames).unwrap().members.len() < 24);
    let member = fleet.log.nodes[1].fingerprint();
    let record = [&fleet.log.nodes[0].fingerprint()[..], b"parts/\0\0\0\0\0\0\0\x01"].concat();
    for (section, key) in [(1, &member[..]), (1, &record), (0, b"partial")] {
        let mut altered = frames.clone();
        altered[0].1.extend(to_vec(&ExcerptChange::Delete(ExcerptKey { section, key })));
        assert_eq!(fleet.follower(fleet.shop).receive(&altered), Err(ExcerptError::NotAgreed));
    }
}

#[test]
fn excerpts_stay_full_while_a_needed_voter_signs_no_partial_ones() {
    let mut fleet = Fleet::new(4, 24);
    let older = fleet.log.nodes[1].key().public();
    let of_full_root = fleet.publications.attestations_by(&older).pop().unwrap();
    fleet.publications = Publications::default();
    fleet.log.publish(&mut fleet.publications, 0, &[0]);
    assert!(fleet.publications.handle_attestation(&CLUSTER, older, of_full_root));
    assert_eq!(fleet.known_to(fleet.shop).len(), 24);
}
