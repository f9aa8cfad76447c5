//! Tests of an outdated voter and its restore, between running members in one process.
use super::*;

impl Node {
    async fn start(&self) {
        self.cluster.resume(self.listen).await.unwrap();
    }

    async fn restore(&self, from: Option<&str>) -> Result<Restored, String> {
        let options = RestoreOptions { owner_key: None, wait: Duration::from_secs(4), from };
        self.cluster.restore(self.listen, &options).await.map_err(|error| error.to_string())
    }

    async fn write(&self, key: &str) {
        self.roster(|_| true).await;
        self.local().write_records(self.put(key)).await.unwrap();
    }

    fn keys(&self) -> Vec<String> {
        self.local().records().table("orders").map(|record| record.key.clone()).collect()
    }

    async fn set(&self, key: &str, value: &str) {
        self.roster(|_| true).await;
        let put = ReplicatedPut { key: key.as_bytes(), value: value.as_bytes(), expected: u64::MAX };
        self.local().submit(&ReplicatedCommand::Put(put), None).await.unwrap();
    }

    async fn get(&self, key: &str) -> Option<String> {
        self.roster(|_| true).await;
        self.local().read(key).await.unwrap().map(|value| String::from_utf8(value.bytes).unwrap())
    }

    /// Waits until this custodian has stored a supplement of `voter` that satisfies `wanted`.
    async fn await_supplement(&self, voter: &Self, wanted: impl Fn(&state_machine::State) -> bool) {
        let (_, identity) = store::Store::open(&voter.cluster.file()).unwrap().unwrap();
        let store = store::Store::open_existing(&self.cluster.file()).unwrap();
        until(|| {
            let mut entries = excerpt::Excerpt::default();
            let stamp =
                store.read_entries(store::EntryTable::Supplement, |it| _ = entries.apply(it)).unwrap();
            let supplement = excerpt::supplement::Supplement::new(entries, &stamp).unwrap();
            wanted(&supplement.open(&escrow::ReplicaKeys::of(&identity)).unwrap())
        })
        .await;
    }

    fn finding_ids(&self) -> Vec<&'static str> {
        self.local().findings().iter().map(|finding| finding.id).collect()
    }
}

#[tokio::test]
async fn an_outdated_voter_is_detected_after_its_version_has_overtaken_the_lost_one() {
    let (paris, key) = founder().await;
    paris.halt().await;
    let snapshot = std::fs::read(paris.cluster.file()).unwrap();
    paris.start().await;
    paris.roster(|_| true).await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    shop.write("lost").await;
    // The answer arrives after the excerpt has been stored.
    shop.local().synchronize().await.unwrap();
    shop.halt().await;
    paris.halt().await;
    std::fs::write(paris.cluster.file(), snapshot).unwrap();
    paris.start().await;
    paris.roster(|_| true).await;
    let kiosk = Node::dialling_out("kiosk").join(&paris, &key, Role::NonVoter).await;
    for key in ["a", "b", "c"] {
        kiosk.write(key).await;
    }

    shop.start().await;
    until(|| shop.finding_ids() == ["outdated"]).await;
    assert!(!shop.local().is_removed());
    let refusal = paris.restore(None).await.unwrap_err();
    assert!(refusal.contains("--from shop or --from paris"), "{refusal}");
    assert_eq!(paris.finding_ids(), ["outdated"], "the mark survives a restart");
    assert_eq!(paris.restore(Some("shop")).await.unwrap().answered, ["shop"]);
    shop.write("next").await;
    assert_eq!(paris.keys(), ["lost", "next"]);

    // A new voter can fetch the restored state.
    let lyon = Node::new("lyon").join(&paris, &key, Role::Voter).await;
    assert_eq!(lyon.keys(), ["lost", "next"]);
    assert!(paris.restore(None).await.unwrap_err().contains("another member votes"));
}

#[tokio::test]
async fn values_survive_the_return_to_a_snapshot_and_the_loss_of_the_voter() {
    let (paris, key) = founder().await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    paris.write("order").await;
    paris.set("price", "1").await;
    paris.set("removed", "x").await;
    paris.halt().await;
    let snapshot = std::fs::read(paris.cluster.file()).unwrap();
    paris.start().await;
    paris.set("price", "2").await;
    paris.local().submit(&ReplicatedCommand::Delete(b"removed"), None).await.unwrap();
    let has_only = |state: &state_machine::State, price: &[u8]| {
        state.values.len() == 1 && state.values.get("price").is_some_and(|it| it.bytes == price)
    };
    shop.await_supplement(&paris, |state| has_only(state, b"2")).await;
    paris.halt().await;
    std::fs::write(paris.cluster.file(), snapshot).unwrap();
    paris.start().await;
    until(|| paris.finding_ids() == ["outdated"]).await;
    paris.restore(None).await.unwrap();
    assert_eq!([paris.get("price").await, paris.get("removed").await], [Some("2".into()), None]);

    paris.set("price", "3").await;
    shop.await_supplement(&paris, |state| has_only(state, b"3")).await;
    shop.halt().await;
    paris.halt().await;
    paris.cluster.forget().await.unwrap();
    shop.start().await;
    paris.restore(None).await.unwrap();
    assert_eq!(paris.get("price").await.as_deref(), Some("3"));
    assert!(paris.finding_ids().is_empty());
}

#[tokio::test]
async fn a_member_that_returns_with_newer_records_is_reported() {
    let (paris, key) = founder().await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    let kiosk = Node::dialling_out("kiosk").join(&paris, &key, Role::NonVoter).await;
    kiosk.local().synchronize().await.unwrap();
    kiosk.halt().await;
    let removed = paris.local().roster().by_name("kiosk").unwrap().clone();
    paris.local().remove_as_owner(&key, &removed).await.unwrap();
    shop.roster(|roster| roster.members.len() == 2).await;
    shop.local().synchronize().await.unwrap();
    shop.halt().await;
    paris.halt().await;
    paris.cluster.forget().await.unwrap();

    kiosk.start().await;
    let other_key = "x".repeat(32);
    let options = RestoreOptions { owner_key: Some(&other_key), wait: Duration::from_secs(4), from: None };
    let refusal = paris.cluster.restore(paris.listen, &options).await.unwrap_err().to_string();
    assert!(refusal.contains("the cluster's owner key is") && !paris.cluster.has_records(), "{refusal}");
    assert_eq!(paris.restore(None).await.unwrap().absent, ["shop"]);
    shop.start().await;
    shop.roster(|_| true).await;
    assert_eq!(paris.finding_ids(), ["incomplete_restore"]);
}

#[tokio::test]
async fn a_claim_without_a_valid_signature_only_warns() {
    let (paris, key) = founder().await;
    let shop = Node::dialling_out("shop").join(&paris, &key, Role::NonVoter).await;
    let version = dwcp_abi::wire::ExcerptVersion { epoch: 9, revision: 9 };
    let signatures = [&paris.local().roster().members[0].signing_key[..], &[7; 64]].concat();
    let proof = to_vec(&dwcp_abi::wire::ExcerptProof { version, path: &[], signatures: &signatures });
    let receipt =
        excerpt::receipt::Receipt::decode(&[&[0; 128 + escrow::SEALED_BYTES][..], &proof].concat()).unwrap();
    let request = to_vec(&dwcp_abi::wire::ClusterFollow { version, has_excerpt: true, needed: 1, keys: &[] });
    let tls = Tls::new(&Identity::load_or_create(shop.directory.path()).unwrap());
    let mut stream = Connector::from(tls).connect_to(None, &paris.info.address).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(
        &mut stream,
        &follow::opening(&request, Some(&receipt), &Default::default()),
    )
    .await
    .unwrap();
    assert_eq!(read_frame(&mut stream, 1024).await.unwrap().0, ClusterFrameKind::Presence);
    assert_eq!(paris.finding_ids(), ["possibly_outdated"]);
    paris.write("accepted").await;
}

#[tokio::test]
async fn a_large_cluster_is_restored_from_the_custodians_that_were_last_connected() {
    let (paris, key) = founder().await;
    let mut shops = Vec::new();
    for number in 0..17 {
        shops.push(Node::dialling_out(&format!("shop-{number}")).join(&paris, &key, Role::NonVoter).await);
    }
    shops.sort_by_key(|shop| shop.local().fingerprint());
    shops[0].halt().await;
    paris.write("kept").await;
    paris.set("price", "1").await;
    let (custodians, others) = shops[1..].split_at(3);
    custodians[1].await_supplement(&paris, |state| state.values.len() == 1).await;
    until(|| others.iter().all(|shop| shop.local().roster().is_partial)).await;
    until(|| custodians.iter().all(|shop| !shop.local().roster().is_partial && shop.keys() == ["kept"]))
        .await;
    paris.halt().await;
    paris.cluster.forget().await.unwrap();
    for custodian in custodians {
        custodian.halt().await;
    }
    let refusal = paris.restore(None).await.unwrap_err();
    assert!(refusal.contains("no member with a full copy"), "{refusal}");

    custodians[1].start().await;
    assert_eq!(paris.restore(None).await.unwrap().absent.len(), 3);
    others[9].write("next").await;
    assert_eq!(paris.keys(), ["kept", "next"]);
    assert_eq!(paris.get("price").await.as_deref(), Some("1"));
    assert_eq!(paris.local().roster().members.len(), 18);
    assert!(paris.finding_ids().is_empty());

    // The called member does not know the caller.
    let _guard = others[9].local().request_full_excerpt();
    others[9].roster(|roster| !roster.is_partial).await;
    others[10].serve_callers();
    others[9].assert_calls(&others[10]).await;
}
