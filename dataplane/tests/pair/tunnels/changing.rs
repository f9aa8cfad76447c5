//! Tunnels and their connections across reloads that change a target, remove a tunnel or forbid a target.
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Fixture, echo, exchange, is_refused, serve};
use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, TIMEOUT};

impl Fixture {
    /// Reapplies both configurations, starting with the node that connects to targets.
    fn tell(&mut self) {
        self.far.know(&[self.near.named("peer", "")]);
        let dial = self.proxy.address.clone();
        let named = self.far.named("peer", &dial);
        self.near.know(&[named]);
    }
}

#[test]
fn changing_the_target_keeps_the_listener_and_its_connections() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    let mut established = fixture.connect();
    assert_eq!(request_reply(&mut established).as_ref(), Some(b"hello"));
    let entrance = fixture.entrance.clone();
    let socket = socket_at(&entrance);
    let other = serve(|mut stream| {
        if stream.read_exact(&mut [0; 5]).is_ok() {
            drop(stream.write_all(b"other"));
        }
    });
    let (host, port) = other.rsplit_once(':').unwrap();
    fixture.far.allow.push((host.to_owned(), port.parse().unwrap()));
    fixture.near.tunnels = vec![(entrance.clone(), other)];
    fixture.tell();
    fixture.near.until("the other target answers", |_| {
        let mut stream = TcpStream::connect(&entrance).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        request_reply(&mut stream).as_ref() == Some(b"other")
    });
    assert!(socket.is_some() && socket_at(&entrance) == socket, "it is another socket");
    assert_eq!(request_reply(&mut established).as_ref(), Some(b"hello"));
}

/// A drain waits for this connection.
#[test]
fn a_connection_outlives_its_tunnel_and_is_still_counted() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    let mut established = fixture.connect();
    assert!(request_reply(&mut established).is_some());
    fixture.near.receive("it is counted", begun(1));
    fixture.near.tunnels.clear();
    fixture.tell();
    let entrance = fixture.entrance.clone();
    fixture.near.until("nobody listens", |_| socket_at(&entrance).is_none());
    fixture.near.receive("it is still counted", begun(1));
    assert!(request_reply(&mut established).is_some());
    drop(established);
    fixture.near.receive("it is over", begun(0));
}

#[test]
fn connections_end_when_their_target_is_not_allowed_any_more() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    let mut established = fixture.connect();
    assert!(request_reply(&mut established).is_some());
    // Connections survive a reload that keeps the target, and the reload that starts a drain.
    fixture.tell();
    assert!(request_reply(&mut established).is_some());
    fixture.far.allow.clear();
    fixture.far.draining = true;
    fixture.tell();
    assert!(request_reply(&mut established).is_some());
    fixture.far.draining = false;
    fixture.tell();
    assert!(is_refused(established));
}

#[test]
fn bytes_count_as_sent_once_their_target_is_connected() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    exchange(fixture.connect(), 1000, 1);
    fixture.near.receive("what was sent", |observed| {
        matches!(observed, ObservedEvent::Tunnel { bytes_sent: 1000, .. })
    });
    fixture.far.kill();
    let mut stream = fixture.connect();
    stream.write_all(&[1; 10_000]).unwrap();
    fixture.far.allow.clear();
    fixture.far.restart();
    fixture.tell();
    assert!(is_refused(stream));
    let is_refusal =
        |observed: &ObservedEvent| matches!(observed, ObservedEvent::Tunnel { text, .. } if !text.is_empty());
    let observed = fixture.near.receive("a refusal", is_refusal);
    assert!(matches!(observed, ObservedEvent::Tunnel { bytes_sent: 1000, .. }), "{observed:?}");
}

/// Matches the event that reports this many open local client connections.
pub(super) fn begun(count: u32) -> impl Fn(&ObservedEvent) -> bool {
    move |observed| matches!(observed, ObservedEvent::TunnelPeer { initiated_open, .. } if *initiated_open == count)
}

/// Sends a word and returns the target's reply, or `None` if the connection fails.
fn request_reply(stream: &mut TcpStream) -> Option<[u8; 5]> {
    let mut reply = [0; 5];
    stream.write_all(b"hello").and_then(|()| stream.read_exact(&mut reply)).ok().map(|()| reply)
}

/// The inode of the socket that listens at an address on 127.0.0.1; see proc_net_tcp(5).
fn socket_at(address: &str) -> Option<String> {
    let port: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let listening = format!("0100007F:{port:04X} 00000000:0000 0A ");
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let line = table.lines().find(|line| line.contains(&listening))?;
    line.split_whitespace().nth(9).map(str::to_owned)
}
