//! Tests of records and calls between running members in one process.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use dwcp_abi::wire::ClusterFrameKind;
use dwcp_consensus::{ProtocolKind, ReplicaId};
use dwcp_sys::identity::Identity;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::encoding::to_vec;
use crate::frame::{read_frame, write_frame};
use crate::tls::Tls;
use crate::*;

#[path = "non_voter_tests.rs"]
mod non_voter_tests;

const TIMEOUT: Duration = Duration::from_secs(120);

struct Node {
    cluster: Cluster,
    listen: SocketAddr,
    info: NodeInfo,
    directory: TempDir,
}

impl Node {
    /// Two bytes of the address come from the process ID, so that concurrent runs do not collide.
    fn new(name: &str) -> Self {
        static LAST: AtomicU8 = AtomicU8::new(1);
        let [high, low] = (std::process::id() as u16).to_be_bytes();
        let listen =
            SocketAddr::from(([127, 1 + high % 250, low, LAST.fetch_add(1, Ordering::Relaxed)], 6001));
        let info = NodeInfo { name: name.into(), address: listen.to_string(), region: String::new() };
        let directory = TempDir::new().unwrap();
        let cluster = Cluster::new(directory.path(), Timeouts::of(&dwcp_config::Config::default()));
        Self { cluster, listen, info, directory }
    }

    fn local(&self) -> Arc<LocalMember> {
        self.cluster.member().unwrap()
    }

    async fn roster(&self, wanted: impl Fn(&Roster) -> bool) {
        let mut roster = self.local().watch_roster();
        timeout(TIMEOUT, roster.wait_for(|roster| roster.is_caught_up && wanted(roster)))
            .await
            .unwrap()
            .unwrap();
    }

    fn put(&self, key: &str) -> RecordWrite {
        let id = RecordId::new("orders", self.local().fingerprint(), key);
        RecordWrite { puts: vec![RecordPut { id, value: b"{}".into() }], ..RecordWrite::default() }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.cluster.stop();
    }
}

/// Forms a cluster of two, in which neither member has announced support.
async fn pair() -> [Node; 2] {
    let [paris, lyon] = ["paris", "lyon"].map(Node::new);
    paris.cluster.init(&paris.info, paris.listen, ProtocolKind::Pbft, None).await.unwrap();
    let token = paris.cluster.issue_token(&paris.local()).unwrap();
    let permit = JoinPermit::Token { peer: paris.info.address.clone(), token };
    lyon.cluster.join(&lyon.info, lyon.listen, &permit, "").await.unwrap();
    for node in [&paris, &lyon] {
        node.roster(|roster| roster.members.len() == 2).await;
    }
    [paris, lyon]
}

#[tokio::test]
async fn records_need_every_member_to_support_them_and_a_quorum() {
    let [paris, lyon] = pair().await;
    paris.local().announce("paris:9000").await.unwrap();
    let refused = paris.local().write_records(paris.put("a")).await;
    assert!(
        matches!(&refused, Err(WriteError::Rejected(why)) if why == announcement::MISSING),
        "{refused:?}"
    );
    assert!(paris.cluster.create_owner_key(None).await.is_err());
    lyon.local().announce("lyon:9000").await.unwrap();
    paris.roster(Roster::has_all_announcements).await;

    let mut writes = JoinSet::new();
    for key in 0..20 {
        let (local, write) = (paris.local(), paris.put(&key.to_string()));
        writes.spawn(async move {
            let records = local.write_records(write).await.unwrap();
            records
                .get("orders", &local.fingerprint(), &key.to_string())
                .expect("the result includes the write")
                .serial
        });
    }
    let mut serials = writes.join_all().await;
    serials.sort_unstable();
    assert_eq!(serials, Vec::from_iter(1..=20));
    lyon.local().announce("elsewhere:9000").await.unwrap();
    paris.roster(|roster| roster.members[1].data_address.as_deref() == Some("elsewhere:9000")).await;

    lyon.cluster.stop();
    until(|| paris.local().reached().is_empty()).await;
    let refused = paris.local().write_records(paris.put("without a quorum")).await;
    assert!(
        matches!(&refused, Err(WriteError::NoQuorum(why)) if why.contains("Unreachable: lyon")),
        "{refused:?}"
    );
    lyon.cluster.resume(lyon.listen).await.unwrap();
    lyon.roster(|_| true).await;
    assert_eq!(lyon.local().records().table("orders").count(), 20, "the refused write is not applied later");
}

#[tokio::test]
async fn calls_are_answered_within_their_limits() {
    let [paris, lyon] = pair().await;
    let (local, to) = (paris.local(), lyon.local().me);
    for node in [&paris, &lyon] {
        let mut calls = node.local().serve("repeat");
        tokio::spawn(async move {
            while let Some(Call { from, request, reply }) = calls.recv().await {
                reply.send([&request, &request, &vec![1; from.0.into()][..]].concat()).unwrap();
            }
        });
    }
    let longest = vec![7; CALL_REQUEST_BYTES_MAX];
    for to in [to, local.me] {
        assert!(
            local.call(to, "repeat", longest.clone(), TIMEOUT).await == Ok(vec![7; CALL_REPLY_BYTES_MAX])
        );
        assert_eq!(local.call(to, "other", Vec::new(), TIMEOUT).await, Err(CallError::NoService));
    }
    assert_eq!(lyon.local().call(local.me, "repeat", vec![5], TIMEOUT).await, Ok(vec![5, 5, 1]));
    assert_eq!(lyon.local().call(local.me, "repeat", longest, TIMEOUT).await, Err(CallError::TooLarge));
    assert_eq!(local.call(ReplicaId(9), "repeat", Vec::new(), TIMEOUT).await, Err(CallError::UnknownMember));

    let (mut calls, mut waiting, mut held) = (lyon.local().serve("slow"), JoinSet::new(), Vec::new());
    for _ in 0..32 {
        let local = paris.local();
        waiting.spawn(async move { local.call(to, "slow", Vec::new(), TIMEOUT).await });
        held.push(calls.recv().await.unwrap());
    }
    assert_eq!(local.call(to, "slow", Vec::new(), TIMEOUT).await, Err(CallError::Busy));
    drop(held);
    assert_eq!(waiting.join_all().await, vec![Err(CallError::Dropped); 32]);
    assert_eq!(local.call(to, "slow", Vec::new(), Duration::from_millis(20)).await, Err(CallError::Timeout));
    calls.recv().await.unwrap().reply.closed().await;
    lyon.cluster.stop();
    assert!(calls.recv().await.is_none());
}

#[tokio::test]
async fn a_node_that_offers_only_another_protocol_is_told_apart_from_a_network_fault() {
    let [paris, lyon] = ["paris", "lyon"].map(Node::new);
    let tls = Tls::new(&Identity::generate().unwrap());
    let mut config = rustls::ServerConfig::clone(tls.acceptor().unwrap().config());
    config.alpn_protocols = vec![b"dwcp-cluster/2".to_vec(), b"dwcp-cluster/1".to_vec()];
    let listener = member::listener::bind(paris.listen).await.unwrap();
    let refusing = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap_err();
    });
    let token = format!("dwcp1-{}", "0".repeat(96)).parse().unwrap();
    let permit = JoinPermit::Token { peer: paris.info.address.clone(), token };
    let error = lyon.cluster.join(&lyon.info, lyon.listen, &permit, "").await.err().unwrap();
    assert!(error.to_string().contains("needs an upgrade"), "{error}");
    refusing.await.unwrap();
}

async fn until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, poll).await.unwrap();
}
