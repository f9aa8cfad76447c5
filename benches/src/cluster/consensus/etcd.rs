//! Measures etcd as a reference for DWCP's Raft. Three members run on loopback, with their logs on the same storage as
//! DWCP's replicas. `etcdctl check perf` writes one key per request from many clients. Only the members' CPU time is
//! counted.
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::{Need, Process, try_until};
use serde_json::Value;

use crate::harness::measure::{Cost, process_cpu};
use crate::runner::{Stats, require, tool};

pub(super) fn measure() -> Result<Stats> {
    require(Need::Program("etcdctl"))?;
    let scratch = Scratch::new()?;
    let members = (0..MEMBERS).map(|number| start(number, scratch.path())).collect::<Result<Vec<_>>>()?;
    let first = try_until("etcd has started", revision)?;
    let cpu = || members.iter().map(|member| process_cpu(member.id())).sum();
    // The exit status is ignored: the check fails if the cluster is slower than etcd expects.
    let cost = Cost::of(cpu, || Ok(control(&["check", "perf", "--load=l"]).output().map(drop)?))?;
    Ok(super::throughput((revision()? - first) as f64, cost)?.note("values of 1 kB, one at a time"))
}

/// The number of writes so far.
fn revision() -> Result<i64> {
    let output = control(&["endpoint", "status", "--write-out=json"]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    let response: Value = serde_json::from_slice(&output.stdout)?;
    response[0]["Status"]["header"]["revision"].as_i64().context("etcd's answer has no revision")
}

fn control(words: &[&str]) -> Command {
    let endpoints: Vec<_> = (0..MEMBERS).map(|number| url(number, CLIENTS)).collect();
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", endpoints.join(","))).args(words);
    command
}

fn start(number: usize, directory: &Path) -> Result<Process> {
    let all: Vec<_> = (0..MEMBERS).map(|other| format!("m{other}={}", url(other, PEERS))).collect();
    let mut command = tool("etcd")?;
    command.arg(format!("--name=m{number}")).arg("--data-dir").arg(directory.join(number.to_string()));
    for (word, port) in [
        ("listen-peer-urls", PEERS),
        ("initial-advertise-peer-urls", PEERS),
        ("listen-client-urls", CLIENTS),
        ("advertise-client-urls", CLIENTS),
    ] {
        command.arg(format!("--{word}={}", url(number, port)));
    }
    command.arg(format!("--initial-cluster={}", all.join(",")));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Process::spawn(&mut command)
}

fn url(number: usize, port: u16) -> String {
    format!("http://127.0.79.{}:{port}", 1 + number)
}

const MEMBERS: usize = 3;
const CLIENTS: u16 = 6110;
const PEERS: u16 = 6111;
