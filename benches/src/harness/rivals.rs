//! The rivals that several benchmarks use. On loopback, each runs entirely within the measurement, including its server,
//! so that the CPU time of both ends is counted.
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::{RsyncDaemon, Scratch, SshServer, serve};
use dwcp_testkit::{Need, free_port};
use dwcp_wan::Namespace;
use serde_json::Value;

use super::link::SECOND;
use super::measure::{Cost, children_cpu, run_command};
use crate::runner::{Stats, require, tool};

/// Sends `bytes` over `streams` loopback connections with CUBIC. The wall time is the one that iperf3 reports.
pub(crate) fn iperf3(streams: u16, bytes: u64) -> Result<Stats> {
    let port = free_port();
    let mut wall_s = 0.0;
    let cost = Cost::of(children_cpu, || {
        let mut server = tool("iperf3")?;
        server.args(["-s", "-1", "-B", "127.0.0.1", "-p", &port.to_string()]).stdout(Stdio::null());
        let mut server = serve(&mut server, port)?;
        let client = tool("iperf3")?
            .args(format!("-c 127.0.0.1 -C cubic -J -p {port} -P {streams} -n {bytes}").split(' '))
            .output()?;
        ensure!(client.status.success() && server.wait()?.success(), "iperf3 failed");
        let report: Value = serde_json::from_slice(&client.stdout)?;
        wall_s = report["end"]["sum_received"]["seconds"].as_f64().context("iperf3's report")?;
        Ok(())
    })?;
    Ok(Cost { wall_s, ..cost }.stats(bytes))
}

/// Copies a file or tree into a directory with `cp -r`.
pub(crate) fn cp(source: &Path, directory: &Path, bytes: u64) -> Result<Stats> {
    let copy = || run_command(Command::new("cp").arg("-r").args([source, directory])).map(drop);
    Ok(Cost::of(children_cpu, copy)?.stats(bytes))
}

/// Copies whole files in place to a dedicated rsync daemon on loopback.
pub(crate) fn rsync(source: &Path, directory: &Path, bytes: u64) -> Result<Stats> {
    require(Need::RsyncDaemon)?;
    let mut wall_s = 0.0;
    let cost = Cost::of(children_cpu, || {
        let daemon = RsyncDaemon::start(directory, "127.0.0.1")?;
        wall_s = run_command(daemon.client(source, "").args(["-W", "--inplace"]))?;
        daemon.stop()
    })?;
    Ok(Cost { wall_s, ..cost }.stats(bytes))
}

/// Starts an rsync daemon with an empty directory at the second end of a link.
pub(crate) fn rsync_daemon(end: &Namespace, scratch: &Scratch) -> Result<RsyncDaemon> {
    require(Need::RsyncDaemon)?;
    end.run(|| RsyncDaemon::start(&scratch.fresh("to")?, SECOND))
}

pub(crate) fn ssh_server(end: &Namespace, scratch: &Scratch) -> Result<SshServer> {
    require(SshServer::NEED)?;
    end.run(|| SshServer::start(&scratch.fresh("ssh")?))
}
