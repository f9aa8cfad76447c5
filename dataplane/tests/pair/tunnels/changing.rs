//! Tunnels and their connections across reloads that change a target, remove a tunnel or forbid a target.
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Scene, echo, exchange, is_refused, serve};
use crate::events::Heard;
use crate::node::{CLEAR, PATIENCE};

impl Scene {
    /// Reapplies both configurations, starting with the node that connects to targets.
    fn tell(&mut self) {
        self.far.know(&[self.near.named("peer", "")]);
        let dial = self.relay.address.clone();
        let named = self.far.named("peer", &dial);
        self.near.know(&[named]);
    }
}

#[test]
fn changing_the_target_keeps_the_listener_and_its_connections() {
    let mut scene = Scene::new(CLEAR, &echo(), true);
    let mut established = scene.connect();
    assert_eq!(ask(&mut established).as_ref(), Some(b"hello"));
    let entrance = scene.entrance.clone();
    let socket = socket_at(&entrance);
    let other = serve(|mut stream| {
        if stream.read_exact(&mut [0; 5]).is_ok() {
            drop(stream.write_all(b"other"));
        }
    });
    let (host, port) = other.rsplit_once(':').unwrap();
    scene.far.allow.push((host.to_owned(), port.parse().unwrap()));
    scene.near.tunnels = vec![(entrance.clone(), other)];
    scene.tell();
    scene.near.until("the other target answers", |_| {
        let mut stream = TcpStream::connect(&entrance).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        ask(&mut stream).as_ref() == Some(b"other")
    });
    assert!(socket.is_some() && socket_at(&entrance) == socket, "it is another socket");
    assert_eq!(ask(&mut established).as_ref(), Some(b"hello"));
}

/// A drain waits for this connection.
#[test]
fn a_connection_outlives_its_tunnel_and_is_still_counted() {
    let mut scene = Scene::new(CLEAR, &echo(), true);
    let mut established = scene.connect();
    assert!(ask(&mut established).is_some());
    scene.near.hear("it is counted", begun(1));
    scene.near.tunnels.clear();
    scene.tell();
    let entrance = scene.entrance.clone();
    scene.near.until("nobody listens", |_| socket_at(&entrance).is_none());
    scene.near.hear("it is still counted", begun(1));
    assert!(ask(&mut established).is_some());
    drop(established);
    scene.near.hear("it is over", begun(0));
}

#[test]
fn connections_end_when_their_target_is_not_allowed_any_more() {
    let mut scene = Scene::new(CLEAR, &echo(), true);
    let mut established = scene.connect();
    assert!(ask(&mut established).is_some());
    // Connections survive a reload that keeps the target, and the reload that starts a drain.
    scene.tell();
    assert!(ask(&mut established).is_some());
    scene.far.allow.clear();
    scene.far.draining = true;
    scene.tell();
    assert!(ask(&mut established).is_some());
    scene.far.draining = false;
    scene.tell();
    assert!(is_refused(established));
}

#[test]
fn bytes_count_as_sent_once_their_target_is_connected() {
    let mut scene = Scene::new(CLEAR, &echo(), true);
    exchange(scene.connect(), 1000, 1);
    scene.near.hear("what was sent", |heard| matches!(heard, Heard::Tunnel { bytes_sent: 1000, .. }));
    scene.far.kill();
    let mut stream = scene.connect();
    stream.write_all(&[1; 10_000]).unwrap();
    scene.far.allow.clear();
    scene.far.restart();
    scene.tell();
    assert!(is_refused(stream));
    let is_refusal = |heard: &Heard| matches!(heard, Heard::Tunnel { text, .. } if !text.is_empty());
    let heard = scene.near.hear("a refusal", is_refusal);
    assert!(matches!(heard, Heard::Tunnel { bytes_sent: 1000, .. }), "{heard:?}");
}

/// Matches the event that reports this many open local client connections.
pub(super) fn begun(count: u32) -> impl Fn(&Heard) -> bool {
    move |heard| matches!(heard, Heard::TunnelPeer { begun_open, .. } if *begun_open == count)
}

/// Sends a word and returns the target's reply, or `None` if the connection fails.
fn ask(stream: &mut TcpStream) -> Option<[u8; 5]> {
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
