//! Each test injects a fault, waits for its reports and alerts, repairs it, and waits until they have gone.
use std::fs;
use std::io::Read as _;
use std::net::{TcpListener, TcpStream};

use dwcp_testkit::mount::{EXT4_NEEDS, Mount};
use dwcp_testkit::{Need, Node, TIMEOUT, address, require};
use serde_json::json;

use super::{Monitored, Report, status};
use crate::appliance::fleet::data::write_random;
use crate::appliance::fleet::shops::{self, assert_code, build, release};

#[test]
fn a_full_receiver_blocks_a_transfer_and_an_order() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    let disk = Mount::small(lyon.home.join("disk"));
    lyon.export("disk", "--access write --members paris");
    let source = source(paris, 2_000_000);
    // An order that does not fit is refused, so the disk must fill after the submission.
    let order =
        paris.json("replicate paris:builds/tree --to lyon --into disk/ordered --bwlimit 100KiB/s --detach");
    paris.ok(&format!("orders pause {}", order["id"]));
    fs::write(disk.path.join("filler"), vec![1; 8 << 20]).unwrap_or_default();
    paris.ok(&format!("orders resume {}", order["id"]));
    paris.ok(&format!("send --detach {source} lyon:disk/"));

    Report { node: paris, kind: "transfer", cause: "no_space" }.wait_until_blocked("disk space on lyon");
    Report { node: lyon, kind: "incoming", cause: "no_space" }.wait_until_failed(1, "started by paris");
    for node in [paris, lyon] {
        Report { node, kind: "order", cause: "no_space" }.wait_until_blocked("at lyon");
    }
    assert!(paris.run("doctor").stdout.contains("blocked.transfer.no_space"));
    monitored.wait_for_alerts(&[
        "DWCPWorkBlocked paris transfer no_space",
        "DWCPWorkBlocked paris order no_space",
        "DWCPWorkBlocked lyon order no_space",
        "DWCPWorkFailed lyon incoming no_space",
    ]);

    fs::remove_file(disk.path.join("filler")).unwrap();
    monitored.wait_until_clear();
    wait_until_done(paris);
}

#[test]
fn frozen_storage_is_reported_by_its_node() {
    if !require(EXT4_NEEDS) {
        return;
    }
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    let disk = Mount::ext4(&lyon.home.join("image"), lyon.home.join("disk"));
    lyon.export("disk", "--access write --members paris");
    disk.freeze();
    paris.ok(&format!("send --detach {} lyon:disk/", source(paris, 100_000)));

    Report { node: lyon, kind: "storage", cause: "timeout" }.wait_until_blocked("disk");
    monitored.wait_for_alerts(&["DWCPWorkBlocked lyon storage timeout"]);

    disk.thaw();
    monitored.wait_until_clear();
    wait_until_done(paris);
}

#[test]
fn a_forgotten_drain_blocks_the_peer_until_its_transfer_is_paused() {
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    lyon.ok("shutdown --drain");
    paris.ok(&format!("send --detach {} lyon:data/", source(paris, 1000)));

    Report { node: paris, kind: "transfer", cause: "postponed" }.wait_until_blocked("to lyon");
    monitored.wait_for_alerts(&["DWCPLeftDraining lyon", "DWCPWorkBlocked paris transfer postponed"]);
    paris.ok("transfers pause 1");
    assert!(status(paris)["blocked"].is_null());
    paris.ok("transfers resume 1");

    lyon.ok("undrain");
    monitored.wait_until_clear();
    wait_until_done(paris);
}

#[test]
fn a_failing_hook_counts_once_for_each_order_and_transfer() {
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    let source = source(paris, 1000);
    fs::write(lyon.home.join("fail"), "").unwrap();
    let replicate =
        |into: &str| paris.run(&format!("replicate paris:builds/tree --to lyon --into data/{into}"));
    for into in ["a", "b", "c"] {
        assert_ne!(replicate(into).code, 0);
    }
    paris.ok(&format!("send {source} lyon:data/"));

    Report { node: lyon, kind: "hook", cause: "hook_failed" }.wait_until_failed(1, "the export data");
    let orders = [paris, lyon].map(|node| Report { node, kind: "order", cause: "hook_failed" });
    monitored.wait_for_alerts(&[
        "DWCPWorkFailed paris order hook_failed",
        "DWCPWorkFailed lyon order hook_failed",
        "DWCPWorkFailed lyon hook hook_failed",
    ]);

    fs::remove_file(lyon.home.join("fail")).unwrap();
    assert_code(&replicate("d"), 0);
    assert_eq!(orders.map(|report| report.wait_until_failed(3, "at lyon")), [3, 3]);
    monitored.wait_until_clear();
    paris.restart();
    paris.until("lyon is back", || paris.run("ping lyon --count 1").code == 0);
    assert_code(&replicate("e"), 0);
    assert!(status(paris)["failed"].is_null(), "a restart does not count old failures again");
}

#[test]
fn a_silent_canary_blocks_its_release() {
    let monitored = Monitored::start(2);
    let [paris, lyon, _] = &monitored.fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", "--canaries lyon --steps 1:1h,100 --detach"), 0);
    paris.until("the pause begins", || shops::destination(paris)["candidate"]["pause_ends_at"].is_string());
    assert!(status(paris)["blocked"].is_null());
    lyon.kill();

    Report { node: paris, kind: "release", cause: "unreachable" }
        .wait_until_blocked("v1 at data/live is halted");
    monitored.wait_for_alerts(&["DWCPDown lyon", "DWCPWorkBlocked paris release unreachable"]);

    lyon.restart();
    monitored.wait_until_clear();
}

#[test]
fn a_rejected_release_raises_one_alert() {
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    assert_ne!(release(paris, "bad", "").code, 0);

    for node in [paris, lyon] {
        let report = Report { node, kind: "release", cause: "hook_failed" };
        report.wait_until_blocked("data/live");
        assert_eq!(report.wait_until_failed(1, "at lyon"), 1);
    }
    monitored.wait_for_alerts(&["DWCPReleaseFailed"]);

    assert_code(&release(paris, "v2", ""), 0);
    monitored.wait_until_clear();
}

#[test]
fn a_watch_without_its_source_is_blocked() {
    let monitored = Monitored::start(1);
    let paris = &monitored.fleet[0];
    let source = source(paris, 1000);
    paris.ok(&format!("sync -r --watch --detach {source}/ lyon:data/mirror/"));
    wait_until_done(paris);
    let aside = paris.home.join("aside");
    fs::rename(&source, &aside).unwrap();

    let report = Report { node: paris, kind: "watch", cause: "file_system_changed" };
    report.wait_until_blocked("watch 1");
    paris.restart();
    report.wait_until_blocked("watch 1");
    monitored.wait_for_alerts(&["DWCPWorkBlocked paris watch file_system_changed"]);

    fs::rename(&aside, &source).unwrap();
    monitored.wait_until_clear();
}

#[test]
fn tunnels_report_a_taken_port_and_a_dead_target() {
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    let [entrance, taken, target] = [(); 3].map(|()| address());
    lyon.ok(&format!("config set tunnels.allow=paris:{target}"));
    for listen in [&entrance, &taken] {
        paris.ok(&format!("tunnel add {listen} lyon:{target}"));
    }
    paris.stop().unwrap();
    let other_program = TcpListener::bind(&taken).unwrap();
    paris.restart();
    Report { node: paris, kind: "tunnel", cause: "io" }.wait_until_blocked(&taken);

    for _ in 0..3 {
        let mut client = paris.until("the tunnel listens", || TcpStream::connect(&entrance).ok());
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert!(client.read(&mut [0]).is_err());
    }
    Report { node: paris, kind: "tunnel", cause: "unreachable" }.wait_until_failed(3, &entrance);
    monitored.wait_for_alerts(&["DWCPTunnelDown paris", "DWCPWorkFailed paris tunnel unreachable"]);

    drop(other_program);
    monitored.wait_until_clear();
}

#[test]
fn a_refused_transfer_and_its_waiting_trace_are_counted() {
    let monitored = Monitored::start(1);
    let paris = &monitored.fleet[0];
    let collector = format!("http://{}/v1/traces", address());
    paris.configure(&json!({"monitoring": {"enable_tracing": true, "tracing_sample_rate": 1, "tracing_endpoint": collector}}));
    assert_ne!(paris.run(&format!("send {} lyon:absent/", source(paris, 1000))).code, 0);

    Report { node: paris, kind: "transfer", cause: "no_export" }.wait_until_failed(1, "transfer 1 to lyon");
    Report { node: paris, kind: "traces", cause: "unreachable" }.wait_until_blocked("cannot export");
    paris.configure(&json!({"monitoring": {"enable_tracing": false}}));
    monitored.wait_for_alerts(&["DWCPErrorRatioWarning paris"]);
    monitored.wait_until_clear();
}

#[test]
fn a_dead_peer_blocks_a_transfer_and_makes_an_order_late() {
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    let source = source(paris, 2_000_000);
    paris.configure(&json!({"transport": {"pacing_rate": "400kbps"}}));
    let order =
        paris.json("replicate paris:builds/tree --to lyon --into data/ --by 20s --best-effort --detach");
    lyon.kill();
    paris.ok(&format!("send --detach {source} lyon:data/sent"));

    for kind in ["transfer", "order"] {
        Report { node: paris, kind, cause: "unreachable" }.wait_until_blocked("lyon");
    }
    Report { node: paris, kind: "order", cause: "deadline_missed" }.wait_until_failed(1, "its deadline");
    monitored.wait_for_alerts(&[
        "DWCPDown lyon",
        "DWCPPeerHeldBack paris",
        "DWCPWorkBlocked paris order unreachable",
        "DWCPWorkFailed paris order deadline_missed",
    ]);

    paris.ok(&format!("orders cancel {}", order["id"]));
    paris.configure(&json!({"transport": {"pacing_rate": 0}}));
    lyon.restart();
    monitored.wait_until_clear();
}

/// Writes the tree `builds/tree` of twenty files, and returns its path.
fn source(hub: &Node, bytes: usize) -> String {
    let tree = build(hub, "tree");
    (0..20).for_each(|index| write_random(&tree.join(index.to_string()), bytes / 20, index));
    tree.display().to_string()
}

fn wait_until_done(node: &Node) {
    node.until("the transfer is done", || {
        node.transfer().is_some_and(|transfer| transfer["state"] == "done")
    });
}
