//! Two nodes with two emulated links between them. The links are slow, so that a busy machine still fills them.
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU8;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dwcp_testkit::data::{random_bytes, write_file};
use dwcp_testkit::{Host, Node, Running, Setup, TIMEOUT};
use dwcp_wan::{BlackHole, Emulator, LinkSpec, unavailable};
use serde_json::{Value, json};
use tempfile::TempDir;

const FIRST: &str = "10.78.0.2:9000";
const SECOND: &str = "10.78.1.2:9000";
const FILE_BYTES: u64 = 16 << 20;

struct Sites {
    near: Node,
    far: Node,
    links: [Emulator; 2],
    directory: TempDir,
    next_seed: AtomicU64,
}

impl Sites {
    /// Starts two nodes that do not know each other. Returns `None` if the test must be skipped.
    fn start() -> Option<Self> {
        Self::start_on(&LinkSpec::both_ways("rate=20mbit,delay=10ms").unwrap())
    }

    fn start_on(first_link: &LinkSpec) -> Option<Self> {
        if let Some(reason) = unavailable() {
            println!("skipped: {reason}");
            return None;
        }
        let first = Emulator::start(first_link).unwrap();
        let second_link = LinkSpec::both_ways("rate=20mbit,delay=25ms").unwrap();
        let second = first.add_link(NonZeroU8::MIN, &second_link).unwrap();
        let directory = TempDir::new().unwrap();
        let [near, far] = [("near", first.first()), ("far", first.second())].map(|(name, namespace)| {
            let setup = Setup::for_test(name, directory.path()).on(Host::default().in_network(namespace));
            Node::start_with(
                setup.listening_at("0.0.0.0:9000").with(&json!({"consensus": {"listen": "0.0.0.0:6000"}})),
            )
        });
        Some(Self { near, far, links: [first, second], directory, next_seed: AtomicU64::new(1) })
    }

    /// Starts two peers. Only `near` dials, and it knows both addresses of `far`.
    fn peers(uplinks: &Value) -> Option<Self> {
        Self::start().inspect(|sites| sites.introduce(uplinks))
    }

    fn introduce(&self, uplinks: &Value) {
        self.far.set_peer(&self.near, "");
        self.near.configure(&json!({"transport": {"uplinks": uplinks}}));
        self.set_addresses(&[SECOND]);
    }

    fn set_addresses(&self, further: &[&str]) {
        let identity = self.far.fingerprint();
        let peer = json!({"name": "far", "address": FIRST, "addresses": further, "identity": identity});
        self.near.configure(&json!({"peers": [peer]}));
    }

    /// Starts to send a new file.
    fn send(&self) -> Running {
        let source = self.directory.path().join("file");
        // A delta against equal content would leave the links idle.
        let seed = self.next_seed.fetch_add(1, Ordering::Relaxed);
        write_file(&source, FILE_BYTES, seed).unwrap();
        self.near.spawn(&["send", "--json", source.to_str().unwrap(), "far:incoming/"])
    }

    /// The transfer must succeed in its first attempt.
    fn finish(&self, command: Running) {
        let output = command.wait().output();
        let transfer = self.near.transfer().unwrap();
        assert_eq!((&transfer["state"], &transfer["attempt"]), (&json!("done"), &json!(1)), "{output}");
        let content = |directory: &std::path::Path| fs::read(directory.join("file")).unwrap();
        assert!(content(self.directory.path()) == content(&self.far.incoming()), "the copy differs");
    }

    /// The bytes that a link has delivered in both directions.
    fn carried(&self, link: usize) -> u64 {
        let counters = self.links[link].snapshot();
        counters.there.delivered_bytes + counters.back.delivered_bytes
    }

    fn wait_until_carried(&self, link: usize, bytes: u64) {
        self.near.until("the link carries data", || self.carried(link) > bytes);
    }

    /// Waits until the path to `remote` has one of the values in a field.
    fn wait_for_path(&self, remote: &str, field: &str, values: &[&str]) {
        self.near.until(&format!("the {field} of the path to {remote} is in {values:?}"), || {
            let paths = self.near.get("/api/v1/dwcp/peers").unwrap()["peers"][0]["paths"].clone();
            let matches =
                |path: &Value| path["remote"] == remote && values.iter().any(|value| path[field] == *value);
            paths
                .as_array()
                .is_some_and(|paths| paths.iter().any(matches))
                .then_some(())
                .ok_or(paths.to_string())
        });
    }
}

fn second_uplink(mut settings: Value) -> Value {
    settings["name"] = json!("lte");
    settings["interface"] = json!("wan1");
    json!([{"name": "fibre", "interface": "wan0"}, settings])
}

#[test]
fn a_send_and_a_fetch_use_both_links() {
    let Some(sites) = Sites::peers(&json!([])) else { return };
    sites.finish(sites.send());
    let back = sites.directory.path().join("back");
    sites.near.ok(&["fetch", "far:incoming/file", back.to_str().unwrap()]);
    for link in sites.links.iter().map(Emulator::snapshot) {
        let bytes = [link.there.delivered_bytes, link.back.delivered_bytes];
        assert!(bytes.iter().all(|bytes| *bytes > FILE_BYTES / 8), "{bytes:?}");
    }
}

#[test]
fn a_standby_link_carries_data_only_while_the_other_is_cut() {
    let Some(sites) = Sites::peers(&second_uplink(json!({"standby": true}))) else { return };
    let command = sites.send();
    sites.wait_until_carried(0, FILE_BYTES / 2);
    assert!(sites.carried(1) < 2_000, "{}", sites.carried(1));
    let peers = sites.near.get("/api/v1/dwcp/peers").unwrap();
    assert_eq!(peers["peers"][0]["paths"].as_array().unwrap().len(), 2, "each link has one far end: {peers}");
    sites.links[0].set_black_hole(BlackHole::All);
    sites.wait_for_path(FIRST, "state", &["down"]);
    sites.finish(command);

    sites.links[0].set_black_hole(BlackHole::Off);
    let before = sites.carried(0);
    let command = sites.send();
    sites.wait_for_path(SECOND, "state", &["standby"]);
    sites.finish(command);
    assert!(sites.carried(0) > before + FILE_BYTES / 8);
}

#[test]
fn a_standby_link_stays_idle_while_another_program_fills_the_modem_of_the_main_one() {
    // The buffer holds 1.6 s of the upload.
    let there = "rate=1mbit,delay=10ms,buffer=200kib".parse().unwrap();
    let dsl = LinkSpec { there, ..LinkSpec::both_ways("rate=8mbit,delay=10ms,buffer=200kib").unwrap() };
    let Some(sites) = Sites::start_on(&dsl) else { return };
    sites.introduce(&second_uplink(json!({"standby": true})));
    let listener = sites.links[0].second().run(|| TcpListener::bind("10.78.0.2:7002")).unwrap();
    let connect = || sites.links[0].first().run(|| TcpStream::connect("10.78.0.2:7002")).unwrap();
    let mut upload = connect();
    // Reno fills the buffer, and every kernel has it.
    dwcp_sys::socket::set_congestion_control(&upload, "reno").unwrap();
    let (mut download, _) = listener.accept().unwrap();
    let closer = upload.try_clone().unwrap();
    std::thread::spawn(move || io::copy(&mut io::repeat(0), &mut upload));
    std::thread::spawn(move || io::copy(&mut download, &mut io::sink()));
    sites.near.until("the buffer is full", || {
        let started = Instant::now();
        connect();
        started.elapsed() > Duration::from_secs(1)
    });

    let content = &random_bytes(1 << 20, 2)[..];
    fs::write(sites.far.incoming().join("file"), content).unwrap();
    let copy = sites.directory.path().join("copy");
    sites.near.ok(&["fetch", "far:incoming/file", copy.to_str().unwrap()]);
    closer.shutdown(std::net::Shutdown::Both).unwrap();
    assert!(fs::read(copy).unwrap() == content, "the copy differs");
    assert!(sites.carried(1) < 2_000, "{}", sites.carried(1));
}

#[test]
fn an_uplink_keeps_to_its_limit() {
    let Some(sites) = Sites::peers(&second_uplink(json!({"bandwidth_limit": "2Mbps"}))) else { return };
    let started = Instant::now();
    sites.finish(sites.send());
    // The allowance is for headers, handshakes and the first window of each lane.
    let allowed = (started.elapsed().as_secs() + 1) * 275_000 + (1 << 20);
    assert!((200_000..allowed).contains(&sites.carried(1)), "{} of {allowed}", sites.carried(1));
}

#[test]
fn an_uplink_keeps_to_a_new_limit_while_it_receives() {
    let Some(sites) = Sites::peers(&second_uplink(json!({}))) else { return };
    sites.finish(sites.send());
    // The lanes of the first transfer are still open.
    let uplinks = second_uplink(json!({"bandwidth_limit": "2Mbps"}));
    sites.near.configure(&json!({"transport": {"uplinks": uplinks}}));
    let (started, before) = (std::time::Instant::now(), sites.carried(1));
    let back = sites.directory.path().join("back");
    sites.near.ok(&["fetch", "far:incoming/file", back.to_str().unwrap()]);
    let allowed = (started.elapsed().as_secs() + 1) * 275_000 + (1 << 20);
    let carried = sites.carried(1) - before;
    assert!((200_000..allowed).contains(&carried), "{carried} of {allowed}");
}

#[test]
fn the_cluster_reaches_a_voter_at_its_further_address() {
    let Some(sites) = Sites::start() else { return };
    sites.near.configure(&json!({"fleet": {"data_addresses": ["10.78.1.1:9000"]}}));
    sites.near.ok("cluster init --address 10.78.0.1:6000");
    let token = sites.near.ok("cluster token --non-voter");
    sites.far.ok(&format!("cluster join --token {} --address 10.78.0.2:6000", token.trim()));
    let [source, destination] =
        [&sites.near, &sites.far].map(|node| node.export("data", "--access read-write --members all"));
    sites.far.until("gossip has brought the second address", || {
        sites.far.get("/api/v1/dwcp/peers")?["peers"][0]["paths"].get(1).cloned()
    });
    sites.links[0].set_black_hole(BlackHole::All);
    fs::write(source.join("file"), "new").unwrap();
    sites.near.ok("copy near:data/file far:data/");
    assert_eq!(fs::read(destination.join("file")).unwrap(), b"new");
}

#[test]
fn a_transfer_outlasts_an_interface_that_goes_down() {
    let Some(sites) = Sites::peers(&second_uplink(json!({}))) else { return };
    let command = sites.send();
    sites.wait_until_carried(1, FILE_BYTES / 8);
    sites.links[1].first().ip("link set wan1 down").unwrap();
    sites.wait_for_path(SECOND, "fault", &["no_uplink"]);
    sites.finish(command);
}

#[test]
fn a_path_that_passes_only_small_packets_is_named() {
    let Some(sites) = Sites::peers(&json!([])) else { return };
    sites.links[1].set_black_hole(BlackHole::LargerThan(1_300));
    let command = sites.send();
    sites.wait_for_path(SECOND, "fault", &["small_packets"]);
    sites.finish(command);
}

#[test]
fn an_address_of_another_node_is_named() {
    let Some(sites) = Sites::peers(&json!([])) else { return };
    let host = Host::default().in_network(sites.links[0].second());
    let setup = Setup::for_test("other", sites.directory.path()).on(host).listening_at("10.78.1.2:9001");
    let other = Node::start_with(setup);
    sites.set_addresses(&[other.listen(), SECOND]);
    sites.finish(sites.send());
    sites.wait_for_path(other.listen(), "fault", &["wrong_node"]);
    for command in ["path far", "doctor"] {
        let output = sites.near.run(command).output();
        assert!(
            output.lines().any(|line| line.contains(other.listen()) && line.contains("is not the peer")),
            "{output}"
        );
    }
}

#[test]
fn paths_are_listed_directly_after_a_start() {
    let Some(sites) = Sites::peers(&json!([])) else { return };
    for command in ["path far", "doctor"] {
        sites.near.restart();
        let output = sites.near.run(command).output();
        let is_listed = |address| {
            output.lines().any(|line| {
                line.contains(address)
                    && ["idle", "active", "connecting"].iter().any(|state| line.contains(state))
            })
        };
        assert!(is_listed(FIRST) && is_listed(SECOND), "{output}");
    }
}

#[test]
fn a_tunnelled_connection_moves_to_the_other_link() {
    let Some(sites) = Sites::peers(&second_uplink(json!({"standby": true}))) else { return };
    let listener = sites.links[0].second().run(|| TcpListener::bind("127.0.0.1:7001")).unwrap();
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        drop(io::copy(&mut &stream, &mut &stream));
    });
    sites.far.configure(&json!({"tunnels": {"allow": ["near:127.0.0.1:7001"]}}));
    sites.near.ok("tunnel add 127.0.0.1:7000 far:127.0.0.1:7001");
    let connect = || sites.links[0].first().run(|| TcpStream::connect("127.0.0.1:7000")).ok();
    let mut stream = sites.near.until("the tunnel listens", connect);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut echo = |message: &[u8; 5]| {
        let mut reply = [0; 5];
        stream.write_all(message).unwrap();
        stream.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, message);
    };
    echo(b"first");
    sites.links[0].set_black_hole(BlackHole::All);
    echo(b"again");
}

#[test]
fn an_order_uses_both_links_and_outlasts_one() {
    let Some(sites) = Sites::start() else { return };
    sites.near.configure(&json!({"fleet": {"data_addresses": ["10.78.1.1:9000"]}}));
    sites.far.configure(&json!({"fleet": {"data_addresses": [SECOND]}}));
    sites.near.ok("cluster init --address 10.78.0.1:6000");
    let token = sites.near.ok("cluster token");
    sites.far.ok(&format!("cluster join --token {} --address 10.78.0.2:6000", token.trim()));
    let [source, destination] =
        [&sites.near, &sites.far].map(|node| node.export("data", "--access read-write --members all"));
    // The receiver of an order dials.
    sites.far.until("gossip has brought the second address", || {
        sites.far.get("/api/v1/dwcp/peers")?["peers"][0]["paths"].get(1).cloned()
    });
    let content = random_bytes(FILE_BYTES as usize, 3);
    fs::write(source.join("file"), &content).unwrap();
    let command = sites.near.spawn("copy near:data/file far:data/");
    sites.wait_until_carried(0, FILE_BYTES / 8);
    sites.wait_until_carried(1, FILE_BYTES / 8);
    sites.links[1].set_black_hole(BlackHole::All);
    let output = command.wait().output();
    assert!(fs::read(destination.join("file")).is_ok_and(|copy| copy == content), "{output}");
}
