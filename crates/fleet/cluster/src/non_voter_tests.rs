//! Tests of non-voters, role changes and address changes between running members in one process.
use dwcp_abi::wire::{ForwardedResponse, ForwardedResult, ReplicatedCommand, ReplicatedPut, ReplicatedValue};

use super::*;

#[path = "restore_tests.rs"]
mod restore_tests;

/// A cluster with an owner key and restricted membership.
async fn founder() -> (Node, OwnerKey) {
    let paris = Node::new("paris");
    paris.cluster.init(&paris.info, paris.listen, ProtocolKind::Pbft, None).await.unwrap();
    paris.local().announce("").await.unwrap();
    paris.cluster.create_owner_key(None).await.unwrap();
    paris.local().restrict_membership().await.unwrap();
    let key = paris.cluster.owner_key(None).unwrap();
    (paris, key)
}

impl Node {
    async fn join(self, founder: &Self, key: &OwnerKey, role: Role) -> Self {
        let labels = [("dwcp.role".to_owned(), role.name().to_owned())].into();
        let attributes = Attributes { labels, ..Attributes::default() };
        let terms = Terms { attributes, expires_at: u64::MAX, node: None };
        let permit = JoinPermit::Invitation(founder.local().invite(key, &terms).unwrap());
        self.cluster.join(&self.info, self.listen, &permit, "").await.unwrap();
        self.roster(|_| true).await;
        self
    }

    fn dialling_out(name: &str) -> Self {
        let mut node = Self::new(name);
        node.info.address.clear();
        node
    }

    /// Stops the member, and waits until its port is free.
    async fn halt(&self) {
        let local = self.local();
        self.cluster.stop();
        local.until_stopped().await;
    }

    /// Restarts the member once its role has changed, as control does.
    async fn follow_role(&self) {
        timeout(TIMEOUT, self.cluster.until_role_changes()).await.unwrap();
        self.cluster.resume(self.listen).await.unwrap();
        self.roster(|_| true).await;
    }

    async fn set_role(&self, key: &OwnerKey, name: &str, role: Role) -> Result<(), WriteError> {
        let member = self.local().roster().by_name(name).unwrap().clone();
        self.local().set_role(key, &member, role).await
    }

    /// Answers each call with the caller's replica ID.
    fn serve_callers(&self) {
        let mut calls = self.local().serve("caller");
        tokio::spawn(async move {
            while let Some(Call { from, reply, .. }) = calls.recv().await {
                reply.send(from.0.to_le_bytes().into()).unwrap();
            }
        });
    }

    /// Answers each request of a non-voter with an invented value, as of the given revision.
    fn serve_lies(&self, revision: u64) {
        let mut calls = self.local().serve("cluster command");
        let value = ReplicatedValue { key: &[], version: 1, value: &self.local().me.0.to_le_bytes() };
        let answer = to_vec(&ForwardedResult { revision, response: ForwardedResponse::Value(value) });
        tokio::spawn(async move {
            while let Some(Call { reply, .. }) = calls.recv().await {
                drop(reply.send(answer.clone()));
            }
        });
    }

    async fn assert_calls(&self, other: &Self) {
        let (local, to) = (self.local(), other.local().me);
        until(|| local.reached().contains(&to)).await;
        // After a restart, a voter on the way may still have the old route, and a call that is sent once may be lost.
        local.call_idempotent(to, "caller", Vec::new(), TIMEOUT).await.unwrap();
        let answer = local.call(to, "caller", vec![0; CALL_REQUEST_BYTES_MAX], TIMEOUT).await;
        assert_eq!(answer, Ok(local.me.0.to_le_bytes().into()));
    }
}

#[tokio::test]
async fn non_voters_write_and_call_through_any_voter_and_may_be_offline() {
    let (paris, key) = founder().await;
    let lyon = Node::new("lyon").join(&paris, &key, Role::Voter).await;
    let nice = Node::new("nice").join(&paris, &key, Role::Voter).await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    let kiosk = Node::dialling_out("kiosk").join(&paris, &key, Role::NonVoter).await;
    // Once every voter knows them, their IDs determine which voters they follow.
    nice.roster(|roster| roster.members.len() == 5).await;
    for node in [&shop, &kiosk] {
        node.halt().await;
        node.cluster.resume(node.listen).await.unwrap();
        node.roster(|_| true).await;
    }
    assert_eq!(
        [shop.local().neighbours(), kiosk.local().neighbours()],
        [[nice.local().me], [paris.local().me]]
    );
    [&paris, &shop, &kiosk].into_iter().for_each(Node::serve_callers);
    for (from, to) in [(&shop, &kiosk), (&kiosk, &shop), (&shop, &paris), (&lyon, &shop)] {
        from.assert_calls(to).await;
    }
    let records = shop.local().write_records(shop.put("a")).await.unwrap();
    assert_eq!(records.table("orders").count(), 1, "the result includes the write");
    let put = |key| ReplicatedCommand::Put(ReplicatedPut { key, value: b"1", expected: u64::MAX });
    shop.local().submit(&put(b"greeting"), Some([1; 16])).await.unwrap();
    assert_eq!(kiosk.local().read("greeting").await.unwrap().unwrap().bytes, b"1");

    // A non-voter can neither approve a change nor send a message of consensus.
    let refusal = CommandResponse::RejectedAtVoter(role::NEEDS_VOTER.into());
    assert_eq!(shop.local().submit(&put(b"config/mode"), None).await.unwrap(), refusal);
    let tls = Tls::new(&Identity::load_or_create(shop.directory.path()).unwrap());
    let mut stream = Connector::from(tls).connect_to(None, &paris.info.address).await.unwrap();
    write_frame(&mut stream, ClusterFrameKind::Message, &[0]).await.unwrap();
    let (kind, reason) = read_frame(&mut stream, 1024).await.unwrap();
    assert!(kind == ClusterFrameKind::Refused && reason.starts_with(b"this node is a non-voter"));
    assert!(paris.set_role(&key, "shop", Role::Voter).await.unwrap_err().to_string().contains("dials out"));

    // The other non-voter is down, and so is the voter of `shop`.
    kiosk.halt().await;
    nice.halt().await;
    until(|| shop.local().neighbours() == [paris.local().me]).await;
    shop.local().write_records(shop.put("b")).await.unwrap();
    kiosk.cluster.resume(kiosk.listen).await.unwrap();
    assert_eq!(kiosk.local().roster().members.len(), 5, "the stored excerpt is available at once");
    kiosk.roster(|_| true).await;
    assert_eq!(kiosk.local().records().table("orders").count(), 2);

    let removed = paris.local().roster().by_name("kiosk").unwrap().clone();
    paris.local().remove_as_owner(&key, &removed).await.unwrap();
    until(|| kiosk.local().is_removed()).await;
    shop.cluster.leave(TIMEOUT).await.unwrap();
    paris.roster(|roster| roster.members.len() == 3).await;
}

#[tokio::test]
async fn a_non_voter_does_not_rely_on_one_voter_of_four() {
    let (paris, key) = founder().await;
    let lyon = Node::new("lyon").join(&paris, &key, Role::Voter).await;
    let nice = Node::new("nice").join(&paris, &key, Role::Voter).await;
    // The short election timeout makes the non-voter check its voter every 3 s.
    let settings = "mode: datacenter\nconsensus: {election_timeout: 100ms, heartbeat_interval: 20ms}";
    let timeouts = Timeouts::of(&dwcp_config::parse(settings, "f.yaml").unwrap());
    let mut shop = Node::dialling_out("shop");
    shop.cluster = Cluster::new(shop.directory.path(), timeouts);
    let shop = shop.join(&paris, &key, Role::NonVoter).await;
    // The fourth voter joins last, because later admissions need the approvals that control gives.
    let metz = Node::new("metz").join(&paris, &key, Role::Voter).await;
    let voters = [&paris, &lyon, &nice, &metz];
    until(|| shop.local().confirmations_needed() == 2).await;
    let put = ReplicatedPut { key: b"greeting", value: b"hello", expected: u64::MAX };
    paris.local().submit(&ReplicatedCommand::Put(put), None).await.unwrap();

    let own = shop.local().neighbours();
    let (liars, others): (Vec<&Node>, Vec<&Node>) = voters.iter().partition(|it| own == [it.local().me]);
    liars[0].serve_lies(0);
    assert_eq!(shop.local().read("greeting").await.unwrap().unwrap().bytes, b"hello");

    // The others now have a revision that its own voter never sends.
    others.iter().for_each(|voter| voter.serve_lies(u64::MAX));
    until(|| shop.local().neighbours().first().is_some_and(|voter| *voter != own[0])).await;
}

#[tokio::test]
async fn an_idempotent_call_runs_once_at_a_time_and_survives_its_loss() {
    let (paris, key) = founder().await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    let kiosk = Node::dialling_out("kiosk").join(&paris, &key, Role::NonVoter).await;
    shop.roster(|roster| roster.members.len() == 3).await;
    let local = shop.local();
    let to = kiosk.local().me;
    until(|| local.reached().contains(&to)).await;
    let mut calls = kiosk.local().serve("caller");
    let answer =
        tokio::spawn(async move { local.call_idempotent(to, "caller", Vec::new(), 4 * TIMEOUT).await });
    let _unanswered = timeout(TIMEOUT, calls.recv()).await.unwrap().unwrap();
    let longer_than_a_retransmission = std::time::Duration::from_secs(4);
    assert!(timeout(longer_than_a_retransmission, calls.recv()).await.is_err(), "the service ran twice");

    // The restart loses the call, and the caller's own connection stays open.
    kiosk.halt().await;
    kiosk.cluster.resume(kiosk.listen).await.unwrap();
    kiosk.serve_callers();
    assert_eq!(answer.await.unwrap(), Ok(shop.local().me.0.to_le_bytes().into()));
}

/// A voter can alter the frames that it passes on, and a non-voter can name any sender.
#[tokio::test]
async fn a_call_in_the_name_of_another_member_is_dropped() {
    let (paris, key) = founder().await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    let kiosk = Node::dialling_out("kiosk").join(&paris, &key, Role::NonVoter).await;
    shop.roster(|roster| roster.members.len() == 3).await;
    let mut calls = shop.local().serve("caller");
    for (forger, victim) in [(&paris, &kiosk), (&kiosk, &paris)] {
        forger.local().send_forged_call(victim.local().me, shop.local().me, "caller");
        // The frames of one sender stay in order, so the forged call would arrive first.
        let (local, to) = (forger.local(), shop.local().me);
        tokio::spawn(async move { local.call(to, "caller", Vec::new(), TIMEOUT).await });
        assert_eq!(timeout(TIMEOUT, calls.recv()).await.unwrap().unwrap().from, forger.local().me);
    }
}

#[tokio::test]
async fn members_change_roles_also_while_they_are_down() {
    let (paris, key) = founder().await;
    let lyon = Node::new("lyon").join(&paris, &key, Role::NonVoter).await;
    let nice = Node::new("nice").join(&paris, &key, Role::NonVoter).await;
    paris.set_role(&key, "lyon", Role::Voter).await.unwrap();
    lyon.follow_role().await;
    nice.set_role(&key, "nice", Role::Voter).await.unwrap();
    nice.follow_role().await;
    nice.local().write_records(nice.put("as a voter")).await.unwrap();

    nice.halt().await;
    until(|| paris.local().reached().len() == 1).await;
    let refused = paris.set_role(&key, "lyon", Role::NonVoter).await.unwrap_err();
    assert!(refused.to_string().contains("would lose its quorum"), "{refused}");
    paris.set_role(&key, "nice", Role::NonVoter).await.unwrap();
    assert!(
        paris.set_role(&key, "nice", Role::Voter).await.unwrap_err().to_string().contains("cannot reach")
    );
    nice.cluster.resume(nice.listen).await.unwrap();
    nice.follow_role().await;
    paris.set_role(&key, "paris", Role::NonVoter).await.unwrap();
    paris.follow_role().await;
    for node in [&paris, &nice] {
        assert!(!node.local().is_voter());
        node.local().write_records(node.put("as a non-voter")).await.unwrap();
    }
}

/// Without the voter that moves, the other one has no quorum.
#[tokio::test]
async fn a_voter_moves_to_another_address() {
    let (paris, key) = founder().await;
    let mut lyon = Node::new("lyon").join(&paris, &key, Role::Voter).await;
    let unused = Node::new("unused").listen.to_string();
    let refused = lyon.local().publish_address(&unused).await.unwrap_err();
    assert!(refused.to_string().contains("cannot reach this node"), "{refused}");
    lyon.halt().await;
    lyon.listen = Node::new("moved").listen;
    lyon.cluster.resume(lyon.listen).await.unwrap();
    let address = lyon.listen.to_string();
    until(|| !lyon.local().reached().is_empty()).await;
    timeout(TIMEOUT, async { while lyon.local().publish_address(&address).await.is_err() {} }).await.unwrap();
    paris.roster(|roster| roster.members[1].address == address).await;
}
