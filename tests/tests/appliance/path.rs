//! Checks that `dwcp path` names the bottleneck, over emulated links that have one bottleneck each. The links are
//! so slow that a busy machine does not become the bottleneck instead.
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use dwcp_wan::{Emulator, LinkSpec, unavailable};
use serde_json::Value;
use tempfile::TempDir;

use crate::node::Node;

/// How long to wait for a diagnosis. No case needs this long.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The interval is long because polling takes CPU time from the transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct Case {
    link: &'static str,
    /// Additional configuration of the sender.
    sender: &'static str,
    /// The limits that `dwcp path` may report.
    limits: &'static [&'static str],
}

#[test]
fn a_link_rate_limit_is_reported() {
    assert_limit_reported(&Case { link: "rate=10mbit,delay=10ms", sender: "", limits: &["queue", "room"] });
}

#[test]
fn packet_loss_is_reported_if_it_limits_the_lanes() {
    assert_limit_reported(&Case {
        link: "rate=100mbit,delay=50ms,loss=5%",
        sender: "transport: {congestion_algorithm: cubic}\n",
        limits: &["losses"],
    });
}

#[test]
fn a_configured_rate_limit_is_reported() {
    assert_limit_reported(&Case {
        link: "rate=40mbit,delay=10ms",
        sender: "transport: {pacing_rate: 8Mbps}\n",
        limits: &["configured"],
    });
}

/// The idle time after a transfer, and the wait for its last confirmation, must not replace the diagnosis.
#[test]
fn a_full_link_is_still_reported_after_the_transfer() {
    let Some(Sites { sender, source, .. }) = &Sites::start("rate=10mbit,delay=20ms", "", 6 << 20) else {
        return;
    };
    assert!(sender.spawn(&["send", source, "far:incoming/"]).wait().unwrap().success(), "{}", sender.log());
    for _ in 0..10 {
        std::thread::park_timeout(POLL_INTERVAL);
        let path = path_of(sender);
        assert!(path["limit"] == "queue" || path["limit"] == "room", "{path}");
    }
}

/// Two nodes at the ends of a link, and a file to send.
struct Sites {
    sender: Node,
    _receiver: Node,
    _emulator: Emulator,
    source: String,
    _directory: TempDir,
}

impl Sites {
    /// `settings` is additional configuration of the sender. Returns `None` if the test must be skipped.
    fn start(link: &str, settings: &str, source_bytes: u64) -> Option<Self> {
        if let Some(reason) = unavailable() {
            println!("skipped: {reason}");
            return None;
        }
        let emulator = Emulator::start(&LinkSpec::both_ways(link).unwrap()).unwrap();
        let directory = TempDir::new().unwrap();
        let start = |name, end: usize, address: IpAddr| {
            let (home, listen) = (directory.path().join(name), format!("{address}:9000"));
            let namespace = if end == 0 { emulator.first() } else { emulator.second() };
            namespace.run(|| Ok::<_, io::Error>(Node::start(name, &home, &listen))).unwrap()
        };
        let [near, far] = Emulator::ADDRESSES;
        let (sender, receiver) = (start("near", 0, near), start("far", 1, far));
        sender.add_peer_with(&receiver, &format!("{far}:9000"), settings);
        receiver.add_peer(&sender, "");
        let source = directory.path().join("source").to_str().unwrap().to_owned();
        // Random, so that it cannot be compressed.
        let mut random = io::Read::take(File::open("/dev/urandom").unwrap(), source_bytes);
        io::copy(&mut random, &mut File::create(&source).unwrap()).unwrap();
        Some(Self { sender, _receiver: receiver, _emulator: emulator, source, _directory: directory })
    }
}

fn path_of(sender: &Node) -> Value {
    let peers: Value = serde_json::from_str(&sender.get("/api/v1/dwcp/peers").unwrap()).unwrap();
    peers["peers"][0]["path"].clone()
}

fn assert_limit_reported(case: &Case) {
    let Some(Sites { sender, source, .. }) = &Sites::start(case.link, case.sender, 64 << 20) else {
        return;
    };
    let mut command = sender.spawn(&["send", source, "far:incoming/"]);
    let (begun, mut seen) = (Instant::now(), Vec::new());
    let path = loop {
        std::thread::park_timeout(POLL_INTERVAL);
        let path = path_of(sender);
        if case.limits.iter().any(|&limit| path["limit"] == limit) {
            break path;
        }
        seen.push(path["limit"].to_string());
        assert!(begun.elapsed() < TIMEOUT, "{}: {path}, before {seen:?}\n{}", case.link, sender.log());
    };
    assert!(["bbr", "cubic"].iter().any(|&name| path["congestion"] == name), "{path}");
    let mut report = sender.spawn(&["path", "far"]);
    assert!(report.wait().unwrap().success(), "{}", sender.log());
    assert!(sender.log().contains("control   "), "{}", sender.log());
    command.kill().unwrap();
    command.wait().unwrap();
}
