//! Tests that a dropped connection still delivers its queued messages.
use dwcp_abi::wire::ClusterFrameKind;
use dwcp_consensus::{EpochConfig, Member, ProtocolKind, ReplicaId};
use dwcp_sys::identity::Identity;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::connections::ConnectionPool;
use crate::frame::read_frame;
use crate::join::NodeInfo;
use crate::tls::Tls;

#[tokio::test]
async fn removed_member_still_receives_queued_messages() {
    let (me, other) = (Identity::generate().unwrap(), Identity::generate().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let member = |number: u16, node: &Identity| {
        let about = NodeInfo { name: "node".into(), address: address.clone(), region: String::new() };
        let about = about.encoded(node.fingerprint()).unwrap().into();
        Member { replica: ReplicaId(number), keys: ([number as u8; 32], [0; 32]), about }
    };
    let members = vec![member(0, &me), member(1, &other)];
    let epoch_config = |epoch, members| EpochConfig::new(epoch, ProtocolKind::Pbft, members, None).unwrap();
    let connections = ConnectionPool::new(Tls::new(&me).into(), tokio::runtime::Handle::current());
    connections.set_epoch(ReplicaId(0), &epoch_config(0, members.clone()));
    let (stream, _) = listener.accept().await.unwrap();
    let mut stream = Tls::new(&other).acceptor().unwrap().accept(stream).await.unwrap();
    connections.send(ReplicaId(1), ClusterFrameKind::Message, b"the last vote".to_vec().into());
    connections.set_epoch(ReplicaId(0), &epoch_config(1, members[..1].to_vec()));
    let (_, received) = read_frame(&mut stream, usize::MAX).await.unwrap();
    assert_eq!(received, b"the last vote");
    // A connection that hit the linger timeout would close without a TLS `close_notify`.
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "the connection closes cleanly");
}
