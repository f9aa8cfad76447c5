//! The reference tools. Each runs entirely within a measurement, including its server, so that the CPU time of both
//! ends is counted. `None` means that a tool is not installed.
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::{free_port, try_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getuid};

use crate::measure::{Cost, children};

/// How long a server may take to start or stop.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether a program is in `PATH`.
#[must_use]
pub fn installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Sends `bytes` over `streams` loopback connections with iperf3 and CUBIC. The wall time is the one that iperf3
/// reports.
///
/// # Errors
/// Fails if iperf3 fails.
pub fn iperf3(streams: u16, bytes: u64) -> Result<Option<Cost>> {
    if !installed("iperf3") {
        return Ok(None);
    }
    let port = free_port().to_string();
    let mut wall_s = 0.0;
    let cost = children(bytes, || {
        let mut server = Command::new("iperf3")
            .args(["-s", "-1", "-B", "127.0.0.1", "--forceflush", "-p", &port])
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(server.stdout.take().context("piped")?);
        let mut lines = output.lines();
        while !lines.next().context("iperf3 -s printed nothing")??.contains("listening") {}
        let client = Command::new("iperf3")
            .args(["-c", "127.0.0.1", "-C", "cubic", "-J", "-p", &port])
            .args(["-P", &streams.to_string(), "-n", &bytes.to_string()])
            .output()?;
        // Drain the server's output until it exits.
        lines.for_each(drop);
        ensure!(server.wait()?.success() && client.status.success(), "iperf3 failed");
        let report: serde_json::Value = serde_json::from_slice(&client.stdout)?;
        wall_s = report["end"]["sum_received"]["seconds"].as_f64().context("iperf3's report")?;
        Ok(())
    })?;
    Ok(Some(Cost { wall_s, ..cost }))
}

/// Copies a file or tree into a directory with `cp -r`.
///
/// # Errors
/// Fails if `cp` fails.
pub fn copy(source: &Path, directory: &Path, bytes: u64) -> Result<Option<Cost>> {
    let run = || run(Command::new("cp").arg("-r").arg(source).arg(directory));
    children(bytes, run).map(Some)
}

/// Copies whole files in place to a dedicated rsync daemon on loopback.
///
/// # Errors
/// Fails if rsync fails.
pub fn rsync(source: &Path, directory: &Path, bytes: u64) -> Result<Option<Cost>> {
    if !installed("rsync") {
        return Ok(None);
    }
    let port = free_port();
    let rights = if getuid().is_root() { "uid = 0\ngid = 0\n" } else { "" };
    let configuration = directory.with_extension("rsyncd.conf");
    let text = format!("use chroot = no\n{rights}[data]\npath = {}\nread only = no\n", directory.display());
    fs::write(&configuration, text)?;
    let mut wall_s = 0.0;
    let cost = children(bytes, || {
        let mut daemon = Command::new("rsync")
            .args(["--daemon", "--no-detach", "--address=127.0.0.1"])
            .arg(format!("--port={port}"))
            .arg(format!("--config={}", configuration.display()))
            .spawn()?;
        await_port(port)?;
        let start = Instant::now();
        let sent = run(Command::new("rsync")
            .args(["-a", "-W", "--inplace"])
            .arg(source)
            .arg(format!("rsync://127.0.0.1:{port}/data/")));
        wall_s = start.elapsed().as_secs_f64();
        stop(&mut daemon)?;
        sent
    })?;
    Ok(Some(Cost { wall_s, ..cost }))
}

/// Runs a command to completion.
fn run(command: &mut Command) -> Result<()> {
    let status = command.stdout(Stdio::null()).status()?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}

fn await_port(port: u16) -> Result<()> {
    try_until(&format!("port {port} is open"), || TcpStream::connect(("127.0.0.1", port)).map(drop))
}

/// Stops a daemon after its children have exited, so that their CPU time is counted.
fn stop(daemon: &mut Child) -> Result<()> {
    let pid = daemon.id();
    let deadline = Instant::now() + TIMEOUT;
    let children = format!("/proc/{pid}/task/{pid}/children");
    while fs::read_to_string(&children).is_ok_and(|list| !list.trim().is_empty()) && Instant::now() < deadline
    {
        sleep(Duration::from_millis(5));
    }
    kill(Pid::from_raw(pid as i32), Signal::SIGTERM)?;
    daemon.wait()?;
    Ok(())
}
