//! A node that its peer cannot dial stays connected, so that the peer can start transfers and tunnels.
use std::fs;
use std::net::TcpStream;
use std::path::Path;

use dwcp_abi::ipc::TunnelState;
use dwcp_abi::shm::WorkerCounter;
use dwcp_testkit::address;
use tempfile::TempDir;

use crate::pair::data::{assert_same, tree};
use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Node, TIMEOUT, pair};
use crate::pair::tunnels::{echo, exchange};

/// A site that cannot be dialled, and the hub that it stays connected to.
struct Fixture {
    directory: TempDir,
    site: Node,
    hub: Node,
}

impl Fixture {
    fn new() -> Self {
        let (directory, mut site, hub) = pair(CLEAR);
        site.stays_connected = true;
        let mut fixture = Self { directory, site, hub };
        fixture.configure_site();
        fixture
    }

    fn configure_site(&mut self) {
        let address = self.hub.address().to_owned();
        self.site.know(&[self.hub.named("peer", &address)]);
    }

    fn configure_hub(&mut self) {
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
    let mut fixture = Fixture::new();
    let (source, into) = (fixture.directory.path().join("source"), fixture.directory.path().join("into"));
    tree(&source, &[100, 3_000_000]);
    fs::create_dir(&into).unwrap();
    fixture.deliver(1, &source);

    fixture.site.kill();
    fixture.hub.refresh_stats();
    let before = fixture.hub.counter(WorkerCounter::LanesOpened);
    fixture.site.restart();
    fixture.configure_site();
    // A job that started before this would be interrupted, and control would retry it.
    fixture.hub.until("the site is back", |hub| hub.counter(WorkerCounter::LanesOpened) > before);
    fixture.deliver(2, &source);

    // This job waits for the site to reconnect.
    fixture.hub.kill_and_restart();
    fixture.configure_hub();
    fixture.deliver(3, &source);
    fixture.hub.fetch(4, &["data/3/source"], &into);
    fixture.hub.end_of(4).assert_done();
    assert_same(&source, &into.join("source"));
}

#[test]
fn site_dials_more_lanes_while_the_hub_sends_to_it() {
    let mut fixture = Fixture::new();
    fixture.hub.until("a lane stands", |hub| hub.counter(WorkerCounter::Lanes) > 0);
    // Slow enough that the job runs until the lanes are established.
    fixture.hub.peer_bytes_per_s = 1_000_000;
    fixture.configure_hub();
    let source = fixture.directory.path().join("source");
    tree(&source, &[30_000_000]);
    fixture.hub.send(1, &[&source], "data/");
    fixture.hub.until("more lanes", |hub| hub.counter(WorkerCounter::Lanes) > 4);
    fixture.hub.peer_bytes_per_s = 0;
    fixture.configure_hub();
    fixture.hub.receive("the end", |observed| {
        let is_complaint = matches!(observed, ObservedEvent::Lane(text) if text.contains("no address"));
        assert!(!is_complaint, "the hub dials a site that is connected");
        matches!(observed, ObservedEvent::Finished(1))
    });
    fixture.hub.end_of(1).assert_done();
}

#[test]
fn a_tunnel_leads_from_the_hub_to_the_site_also_after_the_hub_was_killed() {
    let mut fixture = Fixture::new();
    let (entrance, target) = (address(), echo());
    let (host, port) = target.rsplit_once(':').unwrap();
    fixture.site.allow = vec![(host.to_owned(), port.parse().unwrap())];
    fixture.configure_site();
    fixture.hub.tunnels = vec![(entrance.clone(), target)];
    for round in 0..2 {
        if round > 0 {
            fixture.hub.kill_and_restart();
        }
        fixture.configure_hub();
        let listens = |observed: &ObservedEvent| {
            matches!(observed, ObservedEvent::Tunnel { state: TunnelState::Listening, .. })
        };
        fixture.hub.receive("the listener", listens);
        fixture.hub.receive("a lane for tunnels", |observed| {
            matches!(observed, ObservedEvent::TunnelPeer { lanes: 1.., .. })
        });
        let stream = TcpStream::connect(&entrance).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        exchange(stream, 100_000, round);
    }
}

#[test]
fn tunnel_client_at_the_hub_waits_for_the_site_to_reconnect() {
    let mut fixture = Fixture::new();
    let (entrance, target) = (address(), echo());
    let (host, port) = target.rsplit_once(':').unwrap();
    fixture.site.allow = vec![(host.to_owned(), port.parse().unwrap())];
    fixture.hub.tunnels = vec![(entrance.clone(), target)];
    fixture.configure_hub();
    let listens = |observed: &ObservedEvent| {
        matches!(observed, ObservedEvent::Tunnel { state: TunnelState::Listening, .. })
    };
    fixture.hub.receive("the listener", listens);
    fixture.hub.receive("a lane for tunnels", |observed| {
        matches!(observed, ObservedEvent::TunnelPeer { lanes: 1.., .. })
    });
    fixture.site.kill();
    fixture.hub.receive("no lane for tunnels", |observed| {
        matches!(observed, ObservedEvent::TunnelPeer { lanes: 0, .. })
    });
    let waiting = TcpStream::connect(&entrance).unwrap();
    waiting.set_read_timeout(Some(TIMEOUT)).unwrap();
    fixture.site.restart();
    fixture.configure_site();
    exchange(waiting, 100_000, 1);
}
