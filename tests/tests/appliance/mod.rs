//! End-to-end tests with two nodes under `dwcp server` and the real command, including `kill -9` of either daemon
//! during a transfer, and applications that use tunnels.
//!
//! The binaries come from the target directory, so run `cargo build` first.
mod access;
mod classes;
mod closing;
mod copies;
mod deadlines;
mod deletion_limit;
mod dual_stack;
mod earlier_runs;
mod everyday;
mod fleet;
mod hooks;
mod incoming;
mod members;
mod multipath;
mod own_files;
mod pair;
mod pairing;
mod path;
mod prediction;
mod programs;
mod proofs;
mod repeated_setup;
mod replaced_peer;
mod restore;
mod resume_maps;
mod retention;
mod routes;
mod safeguards;
mod schedules;
mod selector;
mod signals;
mod slots;
mod ssh;
mod stopping;
mod streams;
mod sync;
mod uplinks;
mod watch;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, Node, Running, Setup, process};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Bytes that the proxy forwards before it blocks: the handshakes, the pack and a good part of the files.
const FORWARDED_BYTES: u64 = 14_000_000;
const FILES: [usize; 4] = [20, 100_000, 30_000_000, 6_000_000];
const TOTAL: u64 = 20 + 100_000 + 30_000_000 + 6_000_000;
/// Bytes that are acknowledged, and therefore written, before any process is killed.
const DONE: u64 = 3_000_000;
/// Allowance for small files, control frames, chunk headers and a few hedged chunks.
const OVERHEAD_BYTES: u64 = 2_000_000;

/// Longest time from the death of a dataplane to the next attempt.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// Two nodes with a `dwcp send` in progress between them.
struct Fixture {
    sender: Node,
    receiver: Node,
    proxy: FaultProxy,
    command: Running,
    // Declared last, so that the nodes end before their files are removed.
    directory: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let source = directory.path().join("source");
        fs::create_dir(&source).unwrap();
        for (index, size) in FILES.into_iter().enumerate() {
            fs::write(source.join(format!("{index}")), random_bytes(size, index as u64)).unwrap();
        }
        let sender = Node::start("west", directory.path());
        let receiver = Node::start("east", directory.path());
        let proxy = FaultProxy::stalling_after(receiver.listen(), FORWARDED_BYTES);
        sender.set_peer(&receiver, &proxy.address);
        receiver.set_peer(&sender, "");
        let command = sender.spawn(&["send", "--json", source.to_str().unwrap(), "east:incoming/"]);
        sender.until("data moves", || {
            let done = sender.transfer()?["counts"]["bytes_done"].as_u64();
            (done > Some(DONE)).then_some(())
        });
        Self { directory, sender, receiver, proxy, command }
    }

    /// Waits until the receiver's disk has more than [`DONE`] bytes that a later attempt can reuse, and returns their
    /// number. The sender's progress is no measure of that: it includes slices of incomplete chunks, and direct writes
    /// whose marks are still pending.
    fn wait_for_resumable_bytes(&self) -> u64 {
        let destination = self.receiver.incoming().join("source");
        let sizes = FILES.map(|size| size as u64);
        self.receiver.until("chunks are marked as written", || {
            Some(resume_maps::resumable_bytes(&destination, &sizes)).filter(|bytes| *bytes > DONE)
        })
    }

    /// Unblocks the proxy, and asserts that the command succeeds and all files arrive.
    fn assert_arrives(self) -> Value {
        self.proxy.open();
        self.assert_done()
    }

    /// Asserts the same without unblocking the proxy.
    fn assert_done(self) -> Value {
        let finished = self.command.wait();
        assert_eq!(finished.code, 0, "{finished:?}: {:?}", self.sender.transfer());
        assert_same(&self.directory.path().join("source"), &self.receiver.incoming().join("source"));
        let transfer = self.sender.transfer().unwrap();
        assert_eq!(transfer["state"], "done");
        transfer
    }
}

/// Asserts that the last attempt reused at least `resumable` bytes, and that those did not travel again.
fn assert_resumed(transfer: &Value, resumable: u64) {
    let [moved, wire, resent, resumed] = ["bytes_moved", "bytes_wire", "bytes_resent", "bytes_resumed"]
        .map(|count| transfer["counts"][count].as_u64().unwrap());
    assert!(resumed >= resumable, "the receiver had {resumable} bytes: {transfer}");
    // The earlier attempts can have moved only what the proxy let pass.
    assert!(moved <= FORWARDED_BYTES + TOTAL - resumed, "{transfer}");
    // Bytes that were resent after a lane failure count in both `wire` and `resent`.
    assert!(wire - resent <= moved + OVERHEAD_BYTES, "{transfer}");
}

/// The inode numbers of a process's established TCP sockets.
fn connections(pid: u32) -> BTreeSet<u64> {
    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap();
    // Fields of proc_pid_net(5): the fourth is the state, 01 when established, the tenth the inode.
    let established = table.lines().skip(1).filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        (fields.nth(3)? == "01").then(|| fields.nth(5)?.parse().ok()).flatten()
    });
    let established: BTreeSet<u64> = established.collect();
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let links = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    let sockets =
        links.filter_map(|link| link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok());
    sockets.filter(|inode| established.contains(inode)).collect()
}

fn assert_same(source: &Path, arrived: &Path) {
    let names = |directory: &Path| -> Vec<PathBuf> {
        let mut names: Vec<PathBuf> =
            fs::read_dir(directory).unwrap().map(|entry| PathBuf::from(entry.unwrap().file_name())).collect();
        names.sort();
        names
    };
    assert_eq!(names(source), names(arrived));
    for name in names(source) {
        assert!(fs::read(source.join(&name)).unwrap() == fs::read(arrived.join(&name)).unwrap(), "{name:?}");
    }
}

/// Both nodes time the chunks of a running transfer, and each chunk's stages add up to its total.
#[test]
fn the_stages_of_live_chunks_add_up_at_both_ends() {
    let fixture = Fixture::new();
    let job = fixture.sender.transfer().unwrap()["id"].to_string();
    for (node, direction, peer, query) in [
        (&fixture.sender, "sent", "east", format!("job={job}&peer=east")),
        (&fixture.receiver, "received", "west", "peer=west".to_owned()),
    ] {
        let part = node.until("chunks are timed", || {
            let report = node.get(&format!("/api/v1/dwcp/debug/latency?{query}"))?;

            (report[direction]["chunks"].as_u64() > Some(0)).then(|| report[direction].clone())
        });
        let ns = |value: &Value| value.as_u64().unwrap();
        let stages = part["stages"].as_array().unwrap();
        assert_eq!(
            stages.iter().map(|stage| ns(&stage["sum_ns"])).sum::<u64>(),
            ns(&part["total"]["sum_ns"])
        );
        for chunk in part["latest"].as_array().unwrap() {
            assert_eq!(chunk["peer"], peer);
            let stages: Vec<u64> = chunk["stages_ns"].as_array().unwrap().iter().map(ns).collect();
            assert_eq!(stages.iter().sum::<u64>(), ns(&chunk["total_ns"]));
            // Hashing and moving 512 KiB take measurable time on any machine.
            assert!(ns(&chunk["bytes"]) > 0 && stages.iter().filter(|ns| **ns > 0).count() >= 4, "{chunk}");
        }
    }
    fixture.assert_arrives();
}

/// Covers both a clean restart, as in an upgrade, and a crash.
#[test]
fn control_restarts_during_a_transfer_and_reports_its_result() {
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        assert_control_restarts_after(signal);
    }
}

fn assert_control_restarts_after(signal: Signal) {
    let fixture = Fixture::new();
    let (control, dataplane) = (fixture.sender.control(), fixture.sender.dataplane());
    let lanes = connections(dataplane);
    assert!(!lanes.is_empty());
    process::signal(control, signal);
    fixture.sender.until("control is back", || {
        let ready = fixture.sender.is_ok("/ready") && fixture.sender.is_ok("/health");
        (ready && fixture.sender.find("dwcp-control").is_some_and(|pid| pid != control)).then_some(())
    });
    assert_eq!(fixture.sender.dataplane(), dataplane, "the dataplane was not restarted");
    // More lanes may have been dialled meanwhile.
    fixture.sender.until("the same lanes", || lanes.is_subset(&connections(dataplane)).then_some(()));
    assert!(fixture.sender.text("/metrics").unwrap().contains("dwcp_"));
    let transfer = fixture.assert_arrives();
    assert_eq!(transfer["attempt"], 1, "nothing was interrupted");
}

#[test]
fn a_killed_sending_dataplane_restarts_and_the_transfer_resumes() {
    let fixture = Fixture::new();
    let resumable = fixture.wait_for_resumable_bytes();
    let (control, dataplane) = (fixture.sender.control(), fixture.sender.dataplane());
    let begin = Instant::now();
    process::kill(dataplane);
    assert!(fixture.sender.is_ok("/live"), "control lives without a dataplane");
    fixture.sender.until("the job is retried", || {
        fixture.sender.transfer().filter(|transfer| transfer["attempt"].as_u64() > Some(1)).map(drop)
    });
    assert!(begin.elapsed() < RECOVERY_MAX, "it took {:?}", begin.elapsed());
    assert_eq!(fixture.sender.control(), control);
    assert_ne!(fixture.sender.dataplane(), dataplane);
    let transfer = fixture.assert_arrives();
    assert_eq!(transfer["error"], Value::Null);
    assert_resumed(&transfer, resumable);
}

/// The process exists but its workers are unresponsive. Control kills it, and the supervisor starts another.
#[test]
fn an_unresponsive_dataplane_is_replaced_and_the_transfer_completes() {
    let fixture = Fixture::new();
    let (control, dataplane) = (fixture.sender.control(), fixture.sender.dataplane());
    process::signal(dataplane, Signal::SIGSTOP);
    fixture.sender.until("there is another one", || {
        fixture.sender.find("dwcp-dataplane").filter(|pid| *pid != dataplane).map(drop)
    });
    assert_eq!(fixture.sender.control(), control);
    assert!(fixture.sender.log().contains("dataplane is unresponsive"));
    let transfer = fixture.assert_arrives();
    assert!(transfer["attempt"].as_u64() > Some(1), "{transfer}");
}

/// During the transfer, the receiver's address changes, and the old address stops responding.
#[test]
fn a_peer_that_moves_in_mid_transfer_is_followed() {
    let fixture = Fixture::new();
    fixture.sender.set_peer(&fixture.receiver, fixture.receiver.listen());
    let transfer = fixture.assert_done();
    assert_eq!(transfer["attempt"], 1, "{transfer}");
}

#[test]
fn connections_queue_while_the_dataplane_restarts() {
    let directory = TempDir::new().unwrap();
    let settings = json!({"recovery": {"backoff": ["1500ms"]}});
    let node = Node::start_with(Setup::for_test("east", directory.path()).with(&settings));
    let mut shown = 0;
    for round in 0..10 {
        let dataplane = node.dataplane();
        process::kill(dataplane);
        node.until("it is dead", || (node.find("dwcp-dataplane") != Some(dataplane)).then_some(()));
        let mut early =
            TcpStream::connect(node.listen()).unwrap_or_else(|error| panic!("round {round}: {error}"));
        if node.find("dwcp-dataplane").is_some() {
            // The new dataplane started before the connection was made, so this round proves nothing.
            continue;
        }
        early.write_all(b"no greeting").unwrap();
        early.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        // The next dataplane accepts the connection and closes it, because the handshake is invalid.
        let ended = early.read_to_end(&mut Vec::new());
        let timed_out = ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        assert!(!timed_out, "round {round}: the connection was not accepted");
        assert!(node.log().contains("inherited from the previous process"));
        shown += 1;
        if shown == 2 {
            return;
        }
    }
    panic!("it never connected before there was a dataplane");
}

#[test]
fn a_missing_rdma_device_is_reported_and_the_node_stays_healthy() {
    let directory = TempDir::new().unwrap();
    let node = Node::start("east", directory.path());
    let keys = ["transport.enable_rdma=true", "transport.rdma_device=no-such-card"];
    node.ok(&["config", "set", keys[0], keys[1]]);
    let response = |path: &str| node.get(path).unwrap();
    let why = node.until("it looked for the device", || {
        let status = response("/api/v1/dwcp/status");
        let features = status["dataplane"]["features"].as_array()?;
        let rdma = features.iter().find(|feature| feature["name"] == "rdma")?;
        (rdma["state"] == "unavailable").then(|| rdma["reason"].clone())
    });
    assert!(why.as_str().is_some_and(|why| !why.is_empty()), "{why}");
    node.until("it is healthy", || {
        let health = node.get("/health")?;
        (health["status"] == "healthy").then_some(())
    });
    let report = response("/api/v1/dwcp/debug/transport?mode=rdma");
    assert_eq!((&report["usable"], &report["why"]), (&false.into(), &why));
    assert_ne!(node.run("debug transport --mode=rdma").code, 0);
}

#[test]
fn a_killed_receiving_dataplane_restarts_and_the_transfer_resumes() {
    let fixture = Fixture::new();
    let resumable = fixture.wait_for_resumable_bytes();
    let dataplane = fixture.receiver.dataplane();
    process::kill(dataplane);
    fixture.receiver.until("the dataplane is back", || {
        (fixture.receiver.is_ok("/ready")
            && fixture.receiver.find("dwcp-dataplane").is_some_and(|pid| pid != dataplane))
        .then_some(())
    });
    let transfer = fixture.assert_arrives();
    assert!(transfer["attempt"].as_u64() > Some(1), "{transfer}");
    assert_resumed(&transfer, resumable);
}

#[test]
fn a_paused_transfer_survives_restarts_of_both_daemons_and_resumes() {
    let fixture = Fixture::new();
    let resumable = fixture.wait_for_resumable_bytes();
    let sender = &fixture.sender;
    let request = |what: &str| sender.ok(&[what, "1"]);
    let is_paused = || sender.transfer().filter(|transfer| transfer["state"] == "paused").map(drop);
    request("pause");
    sender.until("it is paused", is_paused);
    for (name, pid) in [("dwcp-dataplane", sender.dataplane()), ("dwcp-control", sender.control())] {
        process::kill(pid);
        sender.until("the daemon has restarted", || {
            (sender.find(name).is_some_and(|now| now != pid) && sender.is_ok("/ready")).then_some(())
        });
        sender.until("it is still paused", is_paused);
    }
    request("resume");
    let transfer = fixture.assert_arrives();
    assert_eq!(transfer["attempt"], 2, "{transfer}");
    assert_resumed(&transfer, resumable);
}
