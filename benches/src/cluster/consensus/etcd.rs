//! Measures etcd as a reference for DWCP's Raft. Three members run on loopback, with their logs on the same storage as
//! DWCP's replicas. `etcdctl check perf` writes one key per request from many clients. Only the members' CPU time is
//! counted.
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::measure::process_cpu;
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use serde_json::Value;

/// Prints etcd's row, or a notice if it is not installed.
///
/// # Errors
/// Fails if etcd does not start or its output is unexpected.
pub(super) fn measure(scratch: &Scratch) -> Result<()> {
    if !(installed("etcd") && installed("etcdctl")) {
        println!("bench consensus: skipped: etcd is not installed (etcd-server, etcd-client)");
        return Ok(());
    }
    let directory = scratch.fresh("etcd")?;
    let members = (0..MEMBERS).map(|number| Member::start(number, &directory)).collect::<Result<Vec<_>>>()?;
    let cpu = || members.iter().map(|member| process_cpu(member.0.id())).sum::<Result<Duration>>();
    let begun = Instant::now();
    while let Err(error) = revision() {
        ensure!(begun.elapsed() < Duration::from_secs(20), "etcd did not start: {error:#}");
        std::thread::sleep(Duration::from_millis(100));
    }
    let (begun, first, cpu_before) = (Instant::now(), revision()?, cpu()?);
    // The exit status is ignored: the check fails if the cluster is slower than etcd expects.
    control(&["check", "perf", "--load=l"]).output()?;
    let (seconds, writes) = (begun.elapsed().as_secs_f64(), (revision()? - first) as f64);
    let cpu_s = (cpu()? - cpu_before).as_secs_f64();
    ensure!(writes > 0.0, "etcd wrote nothing");
    println!(
        "{MEMBERS:<9} {:<10} {:<4} {:<10} {:>9}  {:<6} {:>9.0}  {:>9.2}  {:>5.2}  (values of 1 kB, one at a time)",
        "etcd",
        "no",
        "fdatasync",
        "",
        "no",
        writes / seconds,
        cpu_s * 1e6 / writes,
        cpu_s / seconds
    );
    Ok(())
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

/// An etcd process, killed on drop.
struct Member(Child);

impl Member {
    fn start(number: usize, directory: &Path) -> Result<Self> {
        let all: Vec<_> = (0..MEMBERS).map(|other| format!("m{other}={}", url(other, PEERS))).collect();
        let mut command = Command::new("etcd");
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
        Ok(Self(command.spawn().context("start etcd")?))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // It may already have exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn url(number: usize, port: u16) -> String {
    format!("http://127.0.79.{}:{port}", 1 + number)
}

const MEMBERS: usize = 3;
const CLIENTS: u16 = 6110;
const PEERS: u16 = 6111;
