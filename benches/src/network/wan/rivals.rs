//! The reference tools, run at the ends of a link. `None` means that a tool is not installed.
use std::fmt;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::emulated_link::{
    Congestion, EmulatedLink, FIRST, SECOND, await_listener, rsync_daemon, start,
};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::{Scratch, same};
use dwcp_testkit::Process;
use dwcp_wan::Namespace;
use serde_json::Value;

use crate::row::Outcome;
use crate::samples::{self, Sample};
use crate::ssh;

/// A program that copies files.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Copier {
    /// rsync to its daemon.
    Rsync,
    /// The same with `-z`.
    RsyncCompressing,
    /// rclone over HTTP with 16 streams.
    Rclone,
    /// aria2 over HTTP with 16 connections.
    Aria2,
    /// scp to a dedicated sshd.
    Scp,
}

impl Copier {
    pub(crate) const ALL: [Self; 4] = [Self::Rsync, Self::Rclone, Self::Aria2, Self::Scp];

    /// Copies a file or tree of `bytes` completely. Only rsync and scp support trees.
    pub(crate) fn copy(
        self,
        wan: &EmulatedLink,
        scratch: &Scratch,
        source: &Path,
        bytes: u64,
    ) -> Result<Option<Outcome>> {
        match self {
            Self::Rsync => rsync(wan, scratch, source, bytes, &[]),
            Self::RsyncCompressing => rsync(wan, scratch, source, bytes, &["-z"]),
            Self::Rclone => rclone(wan, scratch, source, bytes),
            Self::Aria2 => aria2(wan, scratch, source, bytes),
            Self::Scp => ssh::scp(wan, scratch, source, bytes),
        }
    }
}

impl fmt::Display for Copier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Rsync => "rsync",
            Self::RsyncCompressing => "rsync -z",
            Self::Rclone => "rclone",
            Self::Aria2 => "aria2",
            Self::Scp => "scp",
        })
    }
}

const PORT: u16 = 5_201;

/// Runs iperf3 with `streams` for `seconds`, counting at the receiver.
pub(crate) fn iperf3(
    wan: &EmulatedLink,
    seconds: u64,
    streams: u16,
    congestion: Congestion,
) -> Result<Option<Outcome>> {
    if !installed("iperf3") {
        return Ok(None);
    }
    let mut server = Command::new("iperf3");
    server.args(["-s", "-1", "-J", "-i", "0.5"]).stdout(Stdio::piped());
    let mut server = start(wan.second(), &mut server)?;
    let mut output = server.stdout.take().context("piped")?;
    let reading = std::thread::spawn(move || std::io::read_to_string(&mut output));
    await_listener(wan.second(), PORT)?;
    let ((), counted) = wan.count(|| {
        let mut client = Command::new("iperf3");
        client.args(["-c", SECOND, "-C", congestion.name(), "-J", "-P", &streams.to_string()]);
        client.args(["-t", &seconds.to_string()]).stdout(Stdio::null());
        let status = start(wan.first(), &mut client)?.wait()?;
        ensure!(status.success(), "iperf3: {status}");
        Ok(())
    })?;
    server.wait()?;
    let text = reading.join().ok().context("iperf3's report")??;
    let report: Value = serde_json::from_str(&text)?;
    let intervals = report["intervals"].as_array().context("iperf3's intervals")?;
    Ok(Some(samples::outcome(&samples_of(intervals, seconds), counted)))
}

/// Converts iperf3's half-second intervals to samples. The partial interval after the client ends is dropped.
fn samples_of(intervals: &[Value], seconds: u64) -> Vec<Sample> {
    let mut samples = vec![(0, 0.0)];
    let mut arrived = 0;
    samples.extend(intervals.iter().map_while(|interval| {
        let sum = &interval["sum"];
        if sum["start"].as_f64()? > seconds as f64 - 0.25 {
            return None;
        }
        arrived += sum["bytes"].as_u64()?;
        Some((arrived, sum["end"].as_f64()?))
    }));
    samples
}

/// Sends a large file to the rsync daemon for `seconds`.
pub(crate) fn rsync_for(
    wan: &EmulatedLink,
    scratch: &Scratch,
    source: &Path,
    seconds: u64,
) -> Result<Option<Outcome>> {
    if !installed("rsync") {
        return Ok(None);
    }
    let (_daemon, to) = rsync_daemon(wan, scratch, PORT)?;
    let arriving = to.join(source.file_name().context("a file")?);
    let size = || fs::metadata(&arriving).map_or(0, |metadata| metadata.len());
    let (samples, counted) = wan.count(|| {
        let begun = Instant::now();
        let _client = start(wan.first(), rsync_client(source).stderr(Stdio::null()))?;
        let mut samples = vec![(0, 0.0)];
        while begun.elapsed() < Duration::from_secs(seconds) {
            sleep(POLL_INTERVAL);
            samples.push((size(), begun.elapsed().as_secs_f64()));
        }
        Ok(samples)
    })?;
    Ok(Some(samples::outcome(&samples, counted)))
}

fn rsync(
    wan: &EmulatedLink,
    scratch: &Scratch,
    source: &Path,
    bytes: u64,
    more: &[&str],
) -> Result<Option<Outcome>> {
    if !installed("rsync") {
        return Ok(None);
    }
    let (_daemon, to) = rsync_daemon(wan, scratch, PORT)?;
    transfer(wan, wan.first(), rsync_client(source).args(more), source, bytes, &to).map(Some)
}

fn rsync_client(source: &Path) -> Command {
    let mut client = Command::new("rsync");
    client.args(["-a", "-W", "--inplace"]).arg(source).arg(format!("rsync://{SECOND}:{PORT}/data/"));
    client
}

fn rclone(wan: &EmulatedLink, scratch: &Scratch, source: &Path, bytes: u64) -> Result<Option<Outcome>> {
    let Some(_server) = http_server(wan, source)? else { return Ok(None) };
    let (to, name) = (scratch.fresh("to")?, file_name(source)?);
    let mut client = Command::new("rclone");
    client.args(["copyto", "--config=/dev/null", "--multi-thread-streams=16"]);
    client.args(["--multi-thread-cutoff=1M", &format!("--http-url=http://{FIRST}:{PORT}")]);
    client.arg(format!(":http:{name}")).arg(to.join(&name));
    transfer(wan, wan.second(), &mut client, source, bytes, &to).map(Some)
}

fn aria2(wan: &EmulatedLink, scratch: &Scratch, source: &Path, bytes: u64) -> Result<Option<Outcome>> {
    if !installed("aria2c") {
        return Ok(None);
    }
    let Some(_server) = http_server(wan, source)? else { return Ok(None) };
    let (to, name) = (scratch.fresh("to")?, file_name(source)?);
    let mut client = Command::new("aria2c");
    client.args(["-q", "-x16", "-s16", "-k1M", "--file-allocation=none", "-d"]).arg(&to);
    client.arg(format!("http://{FIRST}:{PORT}/{name}"));
    transfer(wan, wan.second(), &mut client, source, bytes, &to).map(Some)
}

/// rclone's HTTP server, which supports range requests.
fn http_server(wan: &EmulatedLink, source: &Path) -> Result<Option<Process>> {
    if !installed("rclone") {
        return Ok(None);
    }
    let mut server = Command::new("rclone");
    server.args(["serve", "http", "--config=/dev/null", "-q", "--addr", &format!("{FIRST}:{PORT}")]);
    server.arg(source.parent().context("a file in a directory")?).stderr(Stdio::null());
    let server = start(wan.first(), &mut server)?;
    await_listener(wan.first(), PORT)?;
    Ok(Some(server))
}

fn file_name(path: &Path) -> Result<String> {
    Ok(path.file_name().context("a file")?.to_string_lossy().into_owned())
}

/// Runs a client at one end and verifies the received file. A client that times out is killed, and the bytes that
/// crossed the link until then are counted.
pub(crate) fn transfer(
    wan: &EmulatedLink,
    end: &Namespace,
    client: &mut Command,
    source: &Path,
    bytes: u64,
    to: &Path,
) -> Result<Outcome> {
    let ((is_done, taken), counted) = wan.count(|| {
        let begun = Instant::now();
        let is_done = finishes(end, client)?;
        Ok((is_done, begun.elapsed().as_secs_f64()))
    })?;
    if is_done && source.is_file() {
        same(source, &to.join(file_name(source)?))?;
    }
    let arrived = if is_done { bytes } else { counted.all.delivered_bytes };
    Ok(Outcome { all: (arrived, taken), settled: None, ramp_up_s: None, counted })
}

/// Runs a program to completion. Returns false on timeout.
fn finishes(end: &Namespace, command: &mut Command) -> Result<bool> {
    let mut running = start(end, command.stdout(Stdio::null()))?;
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if let Some(status) = running.try_wait()? {
            ensure!(status.success(), "{command:?}: {status}");
            return Ok(true);
        }
        sleep(Duration::from_millis(2));
    }
    Ok(false)
}

/// Cubic on a lossy link may take hours.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the received file's size is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iperf3_samples_end_with_the_client() {
        let sum =
            |start: f64, end: f64| serde_json::json!({ "sum": { "start": start, "end": end, "bytes": 7 } });
        let intervals = [sum(0.0, 0.5001), sum(0.5001, 0.9998), sum(0.9998, 1.13)];
        assert_eq!(samples_of(&intervals, 1), [(0, 0.0), (7, 0.5001), (14, 0.9998)]);
    }
}
