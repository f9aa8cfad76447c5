//! What a run with temporary nodes needs from its host.
use std::fs;
use std::process::Stdio;

use dwcp_testkit::{Need, require, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::fill;
use super::local::Host;
use super::rig::processes_with;
use crate::appliance::assert_same;

#[test]
fn a_local_copy_needs_no_network_and_little_address_space() {
    let host = Host::new();
    fill(&host.path().join("source"), 3_000_000);
    host.must("ulimit -v 262144; dwcp sync -a source/ small");
    assert_same(&host.path().join("source"), &host.path().join("small"));
    if require(&[Need::NetworkNamespaces]) {
        // The remote shell needs no network here either.
        host.must("unshare -n dwcp sync -a source/ local; unshare -n dwcp sync -a local/ far:copy");
        assert_same(&host.path().join("source"), &host.path().join("copy"));
    }
}

/// A watch keeps the nodes running after the first transfer, so that they can be examined.
#[test]
fn each_end_is_one_process_that_uses_little_memory() {
    let host = Host::new();
    fill(&host.path().join("source"), 1000);
    fs::write(host.path().join("shell"), "shift; exec \"$@\"\n").unwrap();
    let mut command = host.command("exec dwcp sync -a --watch source/ far:copy");
    let mut watch = command.stderr(Stdio::null()).spawn().unwrap();
    until("the first transfer has arrived", || host.path().join("copy/a.log").exists());
    fs::write(host.path().join("source/later"), "").unwrap();
    until("the change has arrived", || host.path().join("copy/later").exists());
    let private_kib = |(pid, _): &(i32, String)| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let lines = status
            .lines()
            .filter_map(|line| line.strip_prefix("RssAnon:").or(line.strip_prefix("RssShmem:")));
        lines.map(|value| value.trim_end_matches("kB").trim().parse::<u64>().unwrap()).sum::<u64>()
    };
    let memory: Vec<u64> = processes_with("HOME", host.path()).iter().map(private_kib).collect();
    kill(Pid::from_raw(watch.id().cast_signed()), Signal::SIGTERM).unwrap();
    watch.wait().unwrap();
    assert!(memory.len() == 2 && memory.iter().sum::<u64>() < 40 << 10, "{memory:?}");
}

#[test]
fn a_local_copy_shares_the_blocks_of_large_files() {
    let host = Host::new();
    if !require(&[Need::Xfs]) {
        return;
    }
    fill(&host.path().join("source"), 8_000_000);
    // The mount and its loop device end with the namespace.
    host.must(
        "truncate -s 300M image; mkfs.xfs -q -m reflink=1 image; mkdir disk
         unshare -m sh -ec 'mount -o loop image disk; cp -a source disk/
             dwcp sync -a --json disk/source/ disk/shared > shared; dwcp sync -aS --json disk/source/ disk/sparse > sparse
             diff -r source disk/shared; diff -r source disk/sparse'",
    );
    let sent = |name: &str| {
        let result: Value = serde_json::from_slice(&fs::read(host.path().join(name)).unwrap()).unwrap();
        result["transfer"]["counts"]["bytes_wire"].as_u64().unwrap()
    };
    assert!(
        sent("shared") < 1_000_000 && sent("sparse") > 8_000_000,
        "{} {}",
        sent("shared"),
        sent("sparse")
    );
}
