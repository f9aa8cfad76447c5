//! Runs iperf3 from the first end of an emulated link to the second, and counts at the receiver.
use std::process::Stdio;
use std::thread;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Need;
use dwcp_testkit::bench::serve;
use dwcp_wan::Emulator;
use serde_json::Value;

use super::link::{self, Counted, SECOND};
use super::measure::run_command;
use crate::runner::{require, tool};

/// The connections that iperf3 opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Iperf3 {
    /// Eight BBR streams. Both ends are tuned for large buffers, and stay so.
    Tuned,
    /// One MPTCP connection with BBR, with the same tuning. It needs `mptcpize`.
    Multipath,
    /// One CUBIC stream between untuned ends.
    Cubic,
}

impl Iperf3 {
    /// Returns the bytes that the server received in its first `seconds`, and that time. The server's clock starts
    /// after the connections are open.
    pub(crate) fn run(self, wan: &Emulator, seconds: u64) -> Result<(u64, f64)> {
        if self != Self::Cubic {
            link::allow_large_buffers(wan)?;
        }
        let intervals = match self {
            Self::Tuned => intervals(wan, "iperf3", "-C bbr -P 8", seconds)?,
            Self::Multipath => intervals(wan, "mptcpize run iperf3", "-C bbr -P 1", seconds)?,
            Self::Cubic => intervals(wan, "iperf3", "-C cubic -P 1", seconds)?,
        };
        let sums = intervals.result.iter().take(seconds as usize).map(|interval| &interval["sum"]);
        let bytes = sums.clone().filter_map(|sum| sum["bytes"].as_u64()).sum();
        ensure!(bytes > 0, "iperf3 delivered nothing");
        Ok((bytes, sums.filter_map(|sum| sum["end"].as_f64()).fold(0.0, f64::max)))
    }
}

/// Runs `command_line` at both ends, and returns the intervals of the server's report.
pub(crate) fn intervals(
    wan: &Emulator,
    command_line: &'static str,
    client_options: &str,
    seconds: u64,
) -> Result<Counted<Vec<Value>>> {
    require(Need::Program("iperf3"))?;
    let words: Vec<&str> = command_line.split(' ').collect();
    let mut server = tool(words[0])?;
    server.args(&words[1..]).args(["-s", "-1", "-J"]).stdout(Stdio::piped());
    let mut server = wan.second().run(|| serve(&mut server, PORT))?;
    let output = server.stdout.take().context("piped")?;
    let reading = thread::spawn(move || std::io::read_to_string(output));
    let mut client = tool(words[0])?;
    client.args(&words[1..]).args(client_options.split(' ')).args(["-c", SECOND, "-t", &seconds.to_string()]);
    let counted = link::count(wan, || wan.first().run(|| run_command(&mut client)))?;
    let report: Value = serde_json::from_str(&reading.join().ok().context("iperf3's report")??)?;
    Ok(counted.with(report["intervals"].as_array().context("iperf3's intervals")?.clone()))
}

const PORT: u16 = 5_201;
