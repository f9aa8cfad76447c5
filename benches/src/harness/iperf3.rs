//! Runs iperf3 from the first end of an emulated link to the second, and counts at the receiver.
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dwcp_wan::Emulator;
use serde_json::Value;

use crate::emulated_link::{SECOND, allow_large_buffers, await_listener, start};

/// The connections that iperf3 opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Iperf3 {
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
    ///
    /// # Errors
    /// Fails if iperf3 fails or delivers nothing.
    pub fn run(self, wan: &Emulator, seconds: u64) -> Result<(u64, f64)> {
        if self != Self::Cubic {
            allow_large_buffers(wan)?;
        }
        let mut server = start(wan.second(), self.command().args(["-s", "-1", "-J"]).stdout(Stdio::piped()))?;
        let output = server.stdout.take().context("piped")?;
        await_listener(wan.second(), PORT)?;
        let mut client = self.command();
        client.args(match self {
            Self::Tuned => ["-C", "bbr", "-P", "8"],
            Self::Multipath => ["-C", "bbr", "-P", "1"],
            Self::Cubic => ["-C", "cubic", "-P", "1"],
        });
        client.args(["-c", SECOND, "-t", &seconds.to_string()]).stdout(Stdio::null());
        let mut client = start(wan.first(), &mut client)?;
        let reading = std::thread::spawn(move || std::io::read_to_string(output));
        let status = client.wait()?;
        ensure!(status.success(), "iperf3: {status}");
        let report: Value = serde_json::from_str(&reading.join().ok().context("iperf3's report")??)?;
        let intervals = report["intervals"].as_array().context("iperf3's intervals")?;
        let sums = intervals.iter().take(seconds as usize).map(|interval| &interval["sum"]);
        let bytes = sums.clone().filter_map(|sum| sum["bytes"].as_u64()).sum();
        ensure!(bytes > 0, "iperf3 delivered nothing");
        Ok((bytes, sums.filter_map(|sum| sum["end"].as_f64()).fold(0.0, f64::max)))
    }

    fn command(self) -> Command {
        if self != Self::Multipath {
            return Command::new("iperf3");
        }
        let mut command = Command::new("mptcpize");
        command.args(["run", "iperf3"]);
        command
    }
}

const PORT: u16 = 5_201;
