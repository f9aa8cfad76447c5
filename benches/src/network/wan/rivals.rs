//! The rivals at the ends of a link.
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dwcp_testkit::Process;
use dwcp_testkit::bench::payload::same;
use dwcp_testkit::bench::{Scratch, serve};
use dwcp_wan::Emulator;
use serde_json::Value;

use super::samples::Sample;
use crate::harness::iperf3::intervals;
use crate::harness::link::{self, Counted, FIRST, SECOND};
use crate::harness::rivals::{rsync_daemon, ssh_server};
use crate::runner::tool;

/// Copies a file or tree of `bytes` with the named tool, and verifies a file. Only rsync and scp support trees. A client
/// that times out is killed, and the bytes that crossed the link until then are counted.
pub(crate) fn copy(
    copier: &str,
    wan: &Emulator,
    scratch: &Scratch,
    source: &Path,
    bytes: u64,
) -> Result<Counted<Vec<Sample>>> {
    let to = scratch.fresh("to")?;
    let name = source.file_name().context("the source has no name")?.to_string_lossy();
    let url = format!("http://{FIRST}:{PORT}");
    let run = |end, client: &mut Command| link::count(wan, || link::finishes(end, client, TIMEOUT));
    let counted = match copier {
        "rclone" => {
            let _server = http_server(wan, source)?;
            let mut client = tool("rclone")?;
            client.args([
                "copyto",
                "--config=/dev/null",
                "--multi-thread-streams=16",
                "--multi-thread-cutoff=1M",
            ]);
            run(
                wan.second(),
                client.args(["--http-url", &url, &format!(":http:{name}")]).arg(to.join(&*name)),
            )?
        }
        "aria2" => {
            let mut client = tool("aria2c")?;
            let _server = http_server(wan, source)?;
            client.args(["-q", "-x16", "-s16", "-k1M", "--file-allocation=none", "-d"]).arg(&to);
            run(wan.second(), client.arg(format!("{url}/{name}")))?
        }
        "scp" => {
            let server = ssh_server(wan.second(), scratch)?;
            let destination = format!("root@{SECOND}:{}/", to.display());
            run(
                wan.first(),
                tool("scp")?.arg("-r").args(server.client_options()).arg(source).arg(destination),
            )?
        }
        rsync => {
            let daemon = rsync_daemon(wan.second(), scratch)?;
            run(
                wan.first(),
                daemon.client(source, "").args(["-W", "--inplace"]).args(rsync.split(' ').skip(1)),
            )?
        }
    };
    let is_done = counted.result;
    if is_done && source.is_file() {
        same(source, &to.join(&*name))?;
    }
    let total = (if is_done { bytes } else { counted.there.delivered_bytes }, counted.seconds);
    Ok(counted.with(vec![total]))
}

/// rclone's HTTP server, which supports range requests.
fn http_server(wan: &Emulator, source: &Path) -> Result<Process> {
    let mut server = tool("rclone")?;
    server.args(["serve", "http", "--config=/dev/null", "-q", "--addr", &format!("{FIRST}:{PORT}")]);
    server.arg(source.parent().context("a file in a directory")?).stderr(Stdio::null());
    wan.first().run(|| serve(&mut server, PORT))
}

const PORT: u16 = 5_201;

/// Runs iperf3 with `streams` for `seconds`, counting at the receiver.
pub(crate) fn iperf3(
    wan: &Emulator,
    seconds: u64,
    streams: u16,
    congestion: &str,
) -> Result<Counted<Vec<Sample>>> {
    let counted = intervals(wan, "iperf3 -i 0.5", &format!("-C {congestion} -P {streams}"), seconds)?;
    let samples = samples_of(&counted.result, seconds);
    Ok(counted.with(samples))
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
    wan: &Emulator,
    scratch: &Scratch,
    source: &Path,
    seconds: u64,
) -> Result<Counted<Vec<Sample>>> {
    let daemon = rsync_daemon(wan.second(), scratch)?;
    let mut client = daemon.client(source, "");
    client.args(["-W", "--inplace"]).stderr(Stdio::null());
    let arriving = daemon.directory.join(source.file_name().context("a file")?);
    let size = || fs::metadata(&arriving).map_or(0, |metadata| metadata.len());
    link::count(wan, || {
        let begun = Instant::now();
        let _client = wan.first().run(|| Process::spawn(&mut client))?;
        let mut samples = vec![(0, 0.0)];
        while begun.elapsed() < Duration::from_secs(seconds) {
            sleep(POLL_INTERVAL);
            samples.push((size(), begun.elapsed().as_secs_f64()));
        }
        Ok(samples)
    })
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
