//! Which lanes carry the data of a run over ssh.
use std::fs;

use dwcp_testkit::{OutputInTime as _, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::fill;
use super::local::Host;
use super::rig::Rig;
use crate::appliance::assert_same;

#[test]
fn a_transfer_starts_inside_the_remote_shell_and_moves_to_direct_lanes() {
    let host = Host::new();
    fill(&host.path().join("source"), 6_000_000);
    fs::write(host.path().join("shell"), "shift; tee sent | sh -c \"$*\" | tee received\n").unwrap();
    let cases =
        [("source/ 127.0.0.1:copy", "copy", "sent"), ("127.0.0.1:copy/ pulled", "pulled", "received")];
    for (operands, copy, carried) in cases {
        host.must(&format!("DWCP_SYNC_PORTS= dwcp sync -a --bwlimit=3000 {operands}"));
        assert_same(&host.path().join("source"), &host.path().join(copy));
        let carried = fs::read(host.path().join(carried)).unwrap();
        assert!(carried.len() < 4_000_000, "{} bytes stayed inside the shell", carried.len());
    }
    // The port is never reached here, and the run does not wait for that to be known.
    host.must("DWCP_SYNC_PORTS= dwcp sync -a source/a.log unknown.invalid:small 2> notes; test ! -s notes");
}

#[test]
fn a_transfer_returns_to_ssh_if_its_direct_lanes_are_cut() {
    let Some(rig) = Rig::new() else { return };
    fill(&rig.path("local/source"), 6_000_000);
    let command = rig.spawn(&["-a", "--bwlimit=2000", "source/", "far:copy"]);
    super::environment::await_partial_file(&rig.path("home/copy"));
    let lanes =
        || rig.near.run(|| fs::read_to_string("/proc/thread-self/net/tcp")).unwrap().lines().count() - 2;
    until("a direct lane is up", || lanes() > 0);
    // Destroying the sockets saves the wait for their timeout, and the rule prevents new ones.
    rig.near.ip("rule add ipproto tcp dport 1024-65534 unreachable").unwrap();
    let mut destroy = std::process::Command::new("ss");
    destroy.args(["-K", "-t", "dport", "!=", ":22"]);
    rig.near.run(|| destroy.output()).unwrap();
    let output = command.output_in_time();
    assert!(output.status.success(), "{output:?}");
    assert_same(&rig.path("local/source"), &rig.path("home/copy"));
}

#[test]
fn a_long_transfer_inside_ssh_uses_several_connections() {
    if let Some(reason) = dwcp_wan::unavailable() {
        return println!("skipped: {reason}");
    }
    let link = dwcp_wan::LinkSpec::both_ways("rate=40mbit,delay=25ms").unwrap();
    let emulator = dwcp_wan::Emulator::start(&link).unwrap();
    let [near, far] = [emulator.first(), emulator.second()].map(|end| end.try_clone().unwrap());
    let Some(rig) = Rig::between(near, far) else { return };
    rig.far.ip("rule add ipproto tcp sport 1024-65534 blackhole").unwrap();
    fill(&rig.path("local/source"), 100 << 20);
    let destination = format!("{}:copy", dwcp_wan::Emulator::ADDRESSES[1]);
    let command = rig.spawn(&["-a", "source/", &destination]);
    let has_carried_data = |pid: &i32| {
        let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        let written = counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok());
        written > Some(300_000)
    };
    until("three connections carry data", || {
        let clients: Vec<_> =
            rig.processes().into_iter().filter(|(_, line)| line.starts_with("ssh\0")).collect();
        // A login is complete when its far end runs. These are counted later, so the difference is never too high.
        let far_ends = rig
            .processes()
            .iter()
            .filter(|(_, line)| !line.starts_with("ssh\0") && line.ends_with("\0temporary-node\0"))
            .count();
        assert!(clients.len() <= far_ends + 1, "several logins are in progress: {clients:?}");
        clients.iter().filter(|(pid, _)| has_carried_data(pid)).count() >= 3
    });
    kill(Pid::from_raw(command.id().cast_signed()), Signal::SIGTERM).unwrap();
    assert_eq!(command.output_in_time().status.code(), Some(143));
    rig.await_nothing_left();
}
