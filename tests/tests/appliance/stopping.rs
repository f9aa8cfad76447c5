//! A stopping node waits for the work that cannot resume, and for no other work.
use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use dwcp_testkit::data::random_bytes;
use dwcp_testkit::process::{self, Process, Signal};
use dwcp_testkit::{Need, Node, require};
use tempfile::TempDir;

use crate::appliance::hooks::export_with_hook;
use crate::appliance::pair::Pair;

/// More than the pipe and the socket of a stream can buffer.
const STREAM_BYTES: usize = 6 << 20;

#[test]
fn either_end_finishes_a_sent_stream_and_takes_no_new_work() {
    let pair = Pair::start();
    for (node, peer) in [(&pair.a, "b"), (&pair.b, "a")] {
        let send = open_stream(&pair);
        begin_stop(node, "stream");
        let refused = node.run(&format!("send - {peer}:incoming/new"));
        assert!(refused.code == 5 && refused.stderr.contains("draining"), "{refused:?}");
        finish_stream(&pair, send);
        await_exit(node);
        node.restart();
    }
}

#[test]
fn either_end_finishes_a_fetched_stream() {
    let pair = Pair::start();
    let data = random_bytes(STREAM_BYTES, 1);
    fs::write(pair.b.incoming().join("file"), &data).unwrap();
    for node in [&pair.a, &pair.b] {
        let mut fetch =
            Process::spawn(pair.a.dwcp().args(["fetch", "b:incoming/file", "-"]).stdout(Stdio::piped()))
                .unwrap();
        let mut output = fetch.stdout.take().unwrap();
        let mut fetched = vec![0];
        output.read_exact(&mut fetched).unwrap();
        begin_stop(node, "stream");
        output.read_to_end(&mut fetched).unwrap();
        assert!(fetch.exit_status().unwrap().success() && fetched == data);
        await_exit(node);
        node.restart();
    }
}

#[test]
fn a_stream_is_retried_during_the_stop() {
    let pair = Pair::start();
    let send = open_stream(&pair);
    begin_stop(&pair.a, "stream");
    pair.b.restart();
    finish_stream(&pair, send);
    await_exit(&pair.a);
}

#[test]
fn a_second_signal_ends_the_wait() {
    let pair = Pair::start();
    let _send = open_stream(&pair);
    begin_stop(&pair.a, "stream");
    pair.a.stop().unwrap();
    pair.a.restart();
}

/// The dataplane's unit runs this command before it sends SIGTERM.
#[test]
fn the_drain_for_a_restart_of_the_dataplane_ends_with_that_dataplane() {
    let pair = Pair::start();
    let send = open_stream(&pair);
    let prepare = pair.a.spawn(&format!("prepare-stop {}", pair.a.home.join("run").display()));
    pair.a.until("it is not ready", || !pair.a.is_ok("/ready"));
    finish_stream(&pair, send);
    assert_eq!(prepare.wait().code, 0);
    pair.a.signal("dwcp-dataplane", Signal::SIGTERM);
    pair.a.wait_until_ready();
    pair.b.ok("send - a:incoming/later");
}

#[test]
fn a_file_transfer_does_not_delay_the_stop() {
    let pair = Pair::start();
    pair.must("head -c 16M /dev/urandom > file; dwcp send --detach --bwlimit 200kbps file b:incoming/");
    pair.a.until("it runs", || pair.a.transfer().is_some_and(|transfer| transfer["state"] == "running"));
    for node in [&pair.b, &pair.a] {
        node.stop().unwrap();
        assert!(!node.log().contains(WAITS));
    }
}

#[test]
fn running_and_queued_hooks_finish() {
    let pair = Pair::start();
    export_with_hook(&pair.b, "until [ -e go ]; do sleep 0.05; done; echo ran >> runs");
    pair.must("touch one two; dwcp send one b:hooked/; dwcp send two b:hooked/");
    begin_stop(&pair.b, "the hook of transfer");
    let undrain = pair.b.run("undrain");
    assert!(undrain.code != 0 && undrain.stderr.contains("the node is stopping"), "{undrain:?}");
    fs::write(pair.b.home.join("go"), "").unwrap();
    await_exit(&pair.b);
    assert_eq!(fs::read_to_string(pair.b.home.join("runs")).unwrap(), "ran\nran\n");
}

#[test]
fn as_pid_1_the_server_reaps_the_orphans_of_hooks() {
    // A PID namespace needs the same capability as a mount.
    if !require(&[Need::Mounts, Need::Program("unshare")]) {
        return;
    }
    let space = TempDir::new().unwrap();
    let sender = Node::start("a", space.path());
    let node = Node::start("b", space.path());
    sender.set_peer(&node, node.listen());
    node.set_peer(&sender, "");
    export_with_hook(&node, "sleep 600 & sleep 600 &");
    let server = node.server();
    let mut unshare = Command::new("unshare");
    unshare.env_clear().env("PATH", "/usr/bin:/bin").args(["--pid", "--kill-child", "--mount-proc"]);
    node.launch(unshare.arg(server.get_program()).args(server.get_args())).unwrap();
    node.wait_until_ready();
    let init = process::children(node.supervisor())[0];
    let daemons = process::children(init);
    let orphans = || Vec::from_iter(process::children(init).into_iter().filter(|pid| !daemons.contains(pid)));
    sender.ok("send - b:hooked/file");
    node.until("it has adopted the orphans", || orphans().len() == 2);
    for (orphan, signal) in orphans().into_iter().zip(["RTMIN", "KILL"]) {
        assert!(
            Command::new("sh")
                .args(["-c", &format!("kill -s {signal} {orphan}")])
                .status()
                .unwrap()
                .success()
        );
    }
    node.until("it has reaped them", || orphans().is_empty());
}

/// Sends SIGTERM, and waits until the node drains for `work`.
pub(crate) fn begin_stop(node: &Node, work: &str) {
    process::signal(node.supervisor(), Signal::SIGTERM);
    node.until("it logs its wait", || {
        node.log().lines().any(|line| line.contains(WAITS) && line.contains(work))
    });
    node.until("it is not ready", || {
        node.request("GET", "/ready", None).is_some_and(|response| response.0 == 503)
    });
    let status = node.run("status").stdout;
    assert!(status.contains(", drain"), "{status}");
}

pub(crate) fn await_exit(node: &Node) {
    node.until("it has exited", || !process::is_running(node.supervisor()));
}

/// Starts a stream from `a` to `b`, which lasts until its input is closed.
fn open_stream(pair: &Pair) -> Process {
    let mut send =
        Process::spawn(pair.a.dwcp().args(["send", "-", "b:incoming/stream"]).stdin(Stdio::piped())).unwrap();
    send.stdin.as_mut().unwrap().write_all(&random_bytes(STREAM_BYTES, 1)).unwrap();
    pair.a.until("data has arrived", || {
        pair.a.transfer()?["counts"]["bytes_done"].as_u64().filter(|bytes| *bytes > 0)
    });
    send
}

fn finish_stream(pair: &Pair, mut send: Process) {
    send.stdin.take().unwrap().write_all(b"end").unwrap();
    assert!(send.exit_status().unwrap().success());
    let file = pair.b.incoming().join("stream");
    assert!(fs::read(&file).unwrap() == [random_bytes(STREAM_BYTES, 1), b"end".to_vec()].concat());
    fs::remove_file(file).unwrap();
}

const WAITS: &str = "the stop waits for";
