//! A node that its peer cannot dial stays connected, so that the peer can start transfers and tunnels.
use std::fs;
use std::net::TcpStream;
use std::path::Path;

use dwcp_abi::ipc::TunnelState;
use dwcp_abi::shm::WorkerCounter;
use tempfile::TempDir;

use crate::data::{assert_same, tree};
use crate::events::Heard;
use crate::node::{CLEAR, Node, PATIENCE, address, pair};
use crate::tunnels::{echo, exchange};

/// A site that cannot be dialled, and the hub that it stays connected to.
struct Scene {
    directory: TempDir,
    site: Node,
    hub: Node,
}

impl Scene {
    fn new() -> Self {
        let (directory, mut site, hub) = pair(CLEAR);
        site.stays_connected = true;
        let mut scene = Self { directory, site, hub };
        scene.tell_site();
        scene
    }

    fn tell_site(&mut self) {
        let address = self.hub.address().to_owned();
        self.site.know(&[self.hub.named("peer", &address)]);
    }

    fn tell_hub(&mut self) {
        self.hub.know(&[self.site.named("peer", "")]);
    }

    fn deliver(&mut self, job: u64, source: &Path) {
        self.hub.send(job, &[source], &format!("data/{job}/"));
        self.hub.end_of(job).assert_done();
        assert_same(source, &self.site.export().join(format!("{job}/source")));
    }
}

#[test]
fn a_hub_begins_transfers_with_a_site_that_it_cannot_dial_whichever_was_killed() {
    let mut scene = Scene::new();
    let (source, into) = (scene.directory.path().join("source"), scene.directory.path().join("into"));
    tree(&source, &[100, 3_000_000]);
    fs::create_dir(&into).unwrap();
    scene.deliver(1, &source);

    scene.site.kill();
    scene.hub.renew_figures();
    let before = scene.hub.counter(WorkerCounter::LanesOpened);
    scene.site.restart();
    scene.tell_site();
    // A job that started before this would be interrupted, and control would retry it.
    scene.hub.until("the site is back", |hub| hub.counter(WorkerCounter::LanesOpened) > before);
    scene.deliver(2, &source);

    // This job waits for the site to reconnect.
    scene.hub.kill_and_restart();
    scene.tell_hub();
    scene.deliver(3, &source);
    scene.hub.fetch(4, &["data/3/source"], &into);
    scene.hub.end_of(4).assert_done();
    assert_same(&source, &into.join("source"));
}

#[test]
fn site_dials_more_lanes_while_the_hub_sends_to_it() {
    let mut scene = Scene::new();
    scene.hub.until("a lane stands", |hub| hub.counter(WorkerCounter::Lanes) > 0);
    // Slow enough that the job runs until the lanes are established.
    scene.hub.peer_bytes_per_s = 1_000_000;
    scene.tell_hub();
    let source = scene.directory.path().join("source");
    tree(&source, &[30_000_000]);
    scene.hub.send(1, &[&source], "data/");
    scene.hub.until("more lanes", |hub| hub.counter(WorkerCounter::Lanes) > 4);
    scene.hub.peer_bytes_per_s = 0;
    scene.tell_hub();
    scene.hub.hear("the end", |heard| {
        let is_complaint = matches!(heard, Heard::Lane(text) if text.contains("no address"));
        assert!(!is_complaint, "the hub dials a site that is connected");
        matches!(heard, Heard::Finished(1))
    });
    scene.hub.end_of(1).assert_done();
}

#[test]
fn a_tunnel_leads_from_the_hub_to_the_site_also_after_the_hub_was_killed() {
    let mut scene = Scene::new();
    let (entrance, target) = (address(), echo());
    let (host, port) = target.rsplit_once(':').unwrap();
    scene.site.allow = vec![(host.to_owned(), port.parse().unwrap())];
    scene.tell_site();
    scene.hub.tunnels = vec![(entrance.clone(), target)];
    for round in 0..2 {
        if round > 0 {
            scene.hub.kill_and_restart();
        }
        scene.tell_hub();
        let listens = |heard: &Heard| matches!(heard, Heard::Tunnel { state: TunnelState::Listening, .. });
        scene.hub.hear("the listener", listens);
        scene.hub.hear("a lane for tunnels", |heard| matches!(heard, Heard::TunnelPeer { lanes: 1.., .. }));
        let stream = TcpStream::connect(&entrance).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        exchange(stream, 100_000, round);
    }
}

#[test]
fn tunnel_client_at_the_hub_waits_for_the_site_to_reconnect() {
    let mut scene = Scene::new();
    let (entrance, target) = (address(), echo());
    let (host, port) = target.rsplit_once(':').unwrap();
    scene.site.allow = vec![(host.to_owned(), port.parse().unwrap())];
    scene.hub.tunnels = vec![(entrance.clone(), target)];
    scene.tell_hub();
    let listens = |heard: &Heard| matches!(heard, Heard::Tunnel { state: TunnelState::Listening, .. });
    scene.hub.hear("the listener", listens);
    scene.hub.hear("a lane for tunnels", |heard| matches!(heard, Heard::TunnelPeer { lanes: 1.., .. }));
    scene.site.kill();
    scene.hub.hear("no lane for tunnels", |heard| matches!(heard, Heard::TunnelPeer { lanes: 0, .. }));
    let waiting = TcpStream::connect(&entrance).unwrap();
    waiting.set_read_timeout(Some(PATIENCE)).unwrap();
    scene.site.restart();
    scene.tell_site();
    exchange(waiting, 100_000, 1);
}
