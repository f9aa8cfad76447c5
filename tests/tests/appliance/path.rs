//! Checks that `dwcp path` names the bottleneck, over emulated links that have one bottleneck each. The links are
//! so slow that a busy machine does not become the bottleneck instead.
use std::net::IpAddr;
use std::time::Duration;

use dwcp_testkit::data::write_file;
use dwcp_testkit::{Host, Node, Setup, Wait};
use dwcp_wan::{Emulator, LinkSpec, unavailable};
use serde_json::{Value, json};
use tempfile::TempDir;

/// How long to wait for a diagnosis. No case needs this long.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The interval is long because polling takes CPU time from the transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct Case {
    link: &'static str,
    /// Additional configuration of the sender.
    sender: Value,
    /// The limits that `dwcp path` may report.
    limits: &'static [&'static str],
}

#[test]
fn a_link_rate_limit_is_reported() {
    assert_limit_reported(&Case {
        link: "rate=10mbit,delay=10ms",
        sender: json!({}),
        limits: &["queue", "room"],
    });
}

#[test]
fn packet_loss_is_reported_with_its_fix_if_it_limits_the_lanes() {
    let settings = json!({"transport": {"congestion_algorithm": "cubic"}});
    let Some(Sites { sender, source, .. }) =
        &Sites::start("rate=100mbit,delay=50ms,loss=5%", &settings, 64 << 20)
    else {
        return;
    };
    let command = sender.spawn(&["send", source, "far:incoming/"]);
    let wait = Wait::up_to(TIMEOUT).every(POLL_INTERVAL);
    let fix = "modprobe tcp_bbr";
    wait.until("the limit is reported", || path_of(sender)["limit"] == "losses");
    wait.until("`dwcp path` has the fix", || sender.ok("path far").contains(fix));
    wait.until("the command prints the fix", || command.output().contains(fix));
    wait.until("the log has the fix", || sender.log().contains(fix));
    assert_eq!(sender.log().matches(fix).count(), 1);
}

#[test]
fn a_configured_rate_limit_is_reported() {
    assert_limit_reported(&Case {
        link: "rate=40mbit,delay=10ms",
        sender: json!({"transport": {"pacing_rate": "8Mbps"}}),
        limits: &["configured"],
    });
}

/// The idle time after a transfer, and the wait for its last confirmation, must not replace the diagnosis.
#[test]
fn a_full_link_is_still_reported_after_the_transfer() {
    let Some(Sites { sender, source, .. }) = &Sites::start("rate=10mbit,delay=20ms", &json!({}), 6 << 20)
    else {
        return;
    };
    sender.ok(&["send", source, "far:incoming/"]);
    assert!(!sender.log().contains("modprobe"));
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
    fn start(link: &str, settings: &Value, source_bytes: u64) -> Option<Self> {
        if let Some(reason) = unavailable() {
            println!("skipped: {reason}");
            return None;
        }
        let emulator = Emulator::start(&LinkSpec::both_ways(link).unwrap()).unwrap();
        let directory = TempDir::new().unwrap();
        let setup = |name, namespace, address: IpAddr| {
            let host = Host::default().in_network(namespace);
            Setup::for_test(name, directory.path()).on(host).listening_at(&format!("{address}:9000"))
        };
        let [near, far] = Emulator::ADDRESSES;
        let sender = Node::start_with(setup("near", emulator.first(), near).with(settings));
        let receiver = Node::start_with(setup("far", emulator.second(), far));
        sender.set_peer(&receiver, receiver.listen());
        receiver.set_peer(&sender, "");
        let source = directory.path().join("source").to_str().unwrap().to_owned();
        // Random, so that it cannot be compressed.
        write_file(source.as_ref(), source_bytes, 1).unwrap();
        Some(Self { sender, _receiver: receiver, _emulator: emulator, source, _directory: directory })
    }
}

fn path_of(sender: &Node) -> Value {
    let peers = sender.get("/api/v1/dwcp/peers").unwrap();
    peers["peers"][0]["path"].clone()
}

fn assert_limit_reported(case: &Case) {
    let Some(Sites { sender, source, .. }) = &Sites::start(case.link, &case.sender, 64 << 20) else {
        return;
    };
    let _command = sender.spawn(&["send", source, "far:incoming/"]);
    let mut seen = Vec::new();
    let path = Wait::up_to(TIMEOUT).every(POLL_INTERVAL).until("the limit is reported", || {
        let path = path_of(sender);
        if case.limits.iter().any(|&limit| path["limit"] == limit) {
            return Ok(path);
        }
        seen.push(path["limit"].to_string());
        Err(format!("{}: {path}, before {seen:?}", case.link))
    });
    assert!(["bbr", "cubic"].iter().any(|&name| path["congestion"] == name), "{path}");
    let report = sender.ok("path far");
    assert!(report.contains("control   "), "{report}");
}
