//! Relays on loopback: their rate limit, what they can see, and what happens if they or the direct path fail.
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dwcp_abi::wire::signalling::BIND_MAGIC;
use dwcp_testkit::{FaultProxy, Fleet, Node, address};
use serde_json::json;

use super::data::{assert_same, write_random};

/// The value of a metric without labels.
pub(super) fn metric(member: &Node, name: &str) -> f64 {
    let (_, page) = member.request("GET", "/metrics", None).unwrap();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no metric {name}")).parse().unwrap()
}

pub(super) fn wait_for_route(from: &Node, to: &str) {
    let ping = format!("ping {to} --count 1");
    from.until(&format!("it reaches {to}"), || (from.run(&ping).code == 0).then_some(()));
}

/// What a [`forward`] does to the connections that start with a bind, which are those that a relay joins.
#[derive(Default)]
struct Tampering {
    /// The number of further reads of bulk data in which a bit is flipped, and of which a byte is dropped.
    flips: AtomicUsize,
    drops: AtomicUsize,
    /// Damages everything after the start of each connection, so that handshakes succeed but no piece arrives.
    is_total: AtomicBool,
    seen: Mutex<Vec<u8>>,
}

impl Tampering {
    /// `carried` is the number of bytes in this direction so far, including `bytes`.
    fn apply(&self, bytes: &mut Vec<u8>, carried: usize) {
        if self.is_total.load(SeqCst) && carried > 16_384 {
            bytes.iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
        }
        self.seen.lock().unwrap().extend_from_slice(bytes);
        let take =
            |count: &AtomicUsize| count.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
        let middle = bytes.len() / 2;
        // Only bulk data arrives in such amounts.
        if middle < 8192 {
            return;
        }
        if take(&self.flips) {
            bytes[middle] ^= 1;
        } else if take(&self.drops) {
            bytes.remove(middle);
        }
    }
}

/// Forwards the connections to one address to another.
fn forward(from: &str, to: &str, tampering: &Arc<Tampering>) -> FaultProxy {
    let proxy = FaultProxy::at(from, to);
    let tampering = Arc::clone(tampering);
    proxy.tamper(move |segment| {
        if segment.opening.starts_with(&BIND_MAGIC) {
            tampering.apply(segment.bytes, segment.carried);
        }
    });
    proxy
}

#[test]
fn a_relay_sees_only_ciphertext_keeps_its_rate_and_cannot_damage_data() {
    const TEXT: &[u8] = b"only the two ends may read this line";
    let (listen, published) = (address(), address());
    let tampering = Arc::new(Tampering::default());
    let _proxy = forward(&published, &listen, &tampering);
    let fleet = Fleet::form_with(3, |index| match index {
        0 => json!({"peer": {"listen": listen}, "fleet": {"relay": "1Gbps", "data_address": published}}),
        _ => {
            json!({"fleet": {"dial_out": true}, "security": {"enable_tls": false}, "transport": {"tcp_streams": 2}})
        }
    });
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let source = lyon.export("out", "--members all").join("file");
    let inbox = tokyo.export("in", "--access write --members all");
    wait_for_route(lyon, "tokyo");
    wait_for_route(tokyo, "lyon");
    // Random bytes keep the codecs from hiding the text.
    let write_source = |seed| {
        write_random(&source, 1_500_000, seed);
        let mut content = fs::read(&source).unwrap();
        content[1000..][..TEXT.len()].copy_from_slice(TEXT);
        fs::write(&source, content).unwrap();
    };

    for (seed, command) in [(1, "send out/file tokyo:in/sent"), (2, "copy lyon:out/file tokyo:in/copied")] {
        write_source(seed);
        tampering.flips.store(1, SeqCst);
        tampering.drops.store(1, SeqCst);
        lyon.ok(command);
        assert_same(&source, &inbox.join(command.rsplit_once('/').unwrap().1));
        assert_eq!([&tampering.flips, &tampering.drops].map(|left| left.load(SeqCst)), [0, 0]);
    }
    let log = tokyo.log();
    assert!(log.contains("(through the relay `paris`)"), "{log}");
    let seen = std::mem::take(&mut *tampering.seen.lock().unwrap());
    assert!(seen.len() > 3_000_000 && !seen.windows(TEXT.len()).any(|window| window == TEXT));

    paris.ok("config set fleet.relay=8Mbps");
    write_source(3);
    let started = Instant::now();
    lyon.ok("send out/file tokyo:in/limited");
    assert!(started.elapsed() > Duration::from_millis(1200), "{:?}", started.elapsed());
    assert_same(&source, &inbox.join("limited"));

    paris.ok("config set fleet.relay=0");
    paris.until("it relays nothing", || (metric(paris, "dwcp_relay_connections") == 0.0).then_some(()));
    lyon.until("it names the fix", || {
        let ping = lyon.run("ping tokyo --count 1");
        (ping.stdout + &ping.stderr)
            .contains("the cluster has no relay: run `dwcp config set fleet.relay=")
            .then_some(())
    });
}

#[test]
fn an_order_names_a_relay_that_keeps_altering_data_and_survives_its_restart() {
    let (listen, published) = (address(), address());
    let tampering = Arc::new(Tampering { is_total: true.into(), ..Tampering::default() });
    let _proxy = forward(&published, &listen, &tampering);
    let fleet = Fleet::form_with(3, |index| match index {
        0 => json!({"peer": {"listen": listen}, "fleet": {"relay": "16Mbps", "data_address": published}}),
        _ => json!({"fleet": {"dial_out": true}}),
    });
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let source = lyon.export("out", "--members all").join("file");
    let copy = tokyo.export("in", "--access write --members all").join("file");
    write_random(&source, 3_000_000, 1);
    let id = lyon.ok("copy lyon:out/file tokyo:in/ --detach");
    let order = || lyon.get(&format!("/api/v1/dwcp/orders/{}", id.trim()));
    lyon.until("the order names the relay", || {
        order()?["notice"].as_str()?.contains("through the relay `paris`").then_some(())
    });
    assert!(!copy.exists());

    tampering.is_total.store(false, SeqCst);
    let before = metric(paris, "dwcp_relay_bytes_total");
    paris.until("data flows", || (metric(paris, "dwcp_relay_bytes_total") > before + 1e6).then_some(()));
    paris.restart();
    lyon.ok(&format!("orders follow {}", id.trim()));
    assert_same(&source, &copy);
}

#[test]
fn a_relay_is_used_while_the_direct_path_is_down() {
    let (listen, dead) = (address(), address());
    let fleet = Fleet::form_with(3, |index| match index {
        0 => json!({"fleet": {"relay": "1Gbps"}}),
        1 => json!({}),
        _ => json!({"peer": {"listen": listen}}),
    });
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    // Only lyon uses this address for tokyo.
    let status = tokyo.get("/api/v1/dwcp/status").unwrap();
    lyon.ok(&format!("peers add tokyo {dead} {}", status["fingerprint"].as_str().unwrap()));
    let inbox = tokyo.export("in", "--access write --members all");
    let source = lyon.home.join("file");
    write_random(&source, 1_000_000, 1);
    wait_for_route(lyon, "tokyo");
    lyon.ok("send file tokyo:in/relayed");
    assert_same(&source, &inbox.join("relayed"));
    paris.until("it has counted the bytes", || (metric(paris, "dwcp_relay_bytes_total") > 1e6).then_some(()));
    lyon.until("it counts the peer", || (metric(lyon, "dwcp_relayed_peers") == 1.0).then_some(()));

    let _proxy = FaultProxy::at(&dead, &listen);
    paris.until("the lanes have left it", || (metric(paris, "dwcp_relay_connections") == 0.0).then_some(()));
    assert!(lyon.log().contains("reached without a relay again"));
    lyon.ok("send file tokyo:in/direct");
    assert_same(&source, &inbox.join("direct"));
}
