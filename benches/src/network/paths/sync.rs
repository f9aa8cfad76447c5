//! The rows of `dwcp sync`, which logs in through a real sshd on the first link. The times include the login.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Result, ensure};
use dwcp_testkit::Process;
use dwcp_testkit::bench::SshServer;
use dwcp_testkit::bench::payload::same;

use super::Trial;
use super::failover::{CUT_AFTER_S, longest_pause, wait_until_cut_is_due};
use super::network::Network;
use super::nodes::wait_until_done;
use super::throughput::large_file;
use crate::harness::link::SECOND;
use crate::harness::rivals::ssh_server;
use crate::runner::{Build, Stats, setting, stat};

/// The congestion control of both hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hosts {
    /// BBR is the default.
    Bbr,
    /// CUBIC is the default, so ssh uses it. Lanes may select BBR.
    Cubic,
    /// The kernel refuses BBR.
    OnlyCubic,
}

/// The time for a file of 20 MiB on these hosts.
pub(crate) fn copy(trial: &Trial<'_>, build: &Build, hosts: Hosts) -> Result<Stats> {
    let source = large_file(trial, setting("DWCP_BENCH_MIB", 20) << 20)?;
    let mut run = SyncRun::start(trial, build, hosts, &source)?;
    let seconds = run.finish()?;
    let note = if run.command.messages().contains("BBR") { ", with a note about BBR" } else { "" };
    Ok(stat("s", seconds).note(run.network.summary() + note))
}

/// The pause in seconds after the direct lanes start to lose everything, while ssh still works.
pub(crate) fn cut_direct_lanes(trial: &Trial<'_>, build: &Build) -> Result<Stats> {
    let source = large_file(trial, trial.bytes_in(0, 2 * CUT_AFTER_S))?;
    let mut run = SyncRun::start(trial, build, Hosts::Cubic, &source)?;
    let [link, black_hole] = &run.network.links;
    wait_until_cut_is_due(trial, link, || run.command.is_done())?;
    run.network.drop_direct_lanes()?;
    let pause = longest_pause(trial, link, || run.command.is_done())?;
    ensure!(black_hole.snapshot().there.outage > 0, "the command had no direct lanes");
    let seconds = run.finish()?;
    Ok(stat("pause s", pause.as_secs_f64()).note(format!("{seconds:.2} s, {}", run.network.summary())))
}

/// One run of the command, with its own network and sshd.
struct SyncRun<'a> {
    trial: &'a Trial<'a>,
    command: RunningCommand,
    started: Instant,
    source: &'a Path,
    destination: PathBuf,
    _server: SshServer,
    network: Network,
}

struct RunningCommand {
    process: Process,
    stderr: PathBuf,
}

impl<'a> SyncRun<'a> {
    fn start(trial: &'a Trial<'a>, build: &Build, hosts: Hosts, source: &'a Path) -> Result<Self> {
        let network = Network::start(&trial.links)?;
        network.set_ssh_congestion(if hosts == Hosts::Bbr { "bbr" } else { "cubic" })?;
        if hosts == Hosts::OnlyCubic {
            network.deny_bbr()?;
        }
        let server = ssh_server(network.receiver(), &trial.scratch)?;
        let destination = trial.scratch.fresh("to")?.join("file");
        let stderr = trial.scratch.path().join("stderr");
        let mut command = build.host().command("dwcp");
        command.args(["sync", "-a", "--dwcp-path"]).arg(build.programs.join("dwcp"));
        command.arg("-e").arg(format!("ssh {}", server.client_options().join(" ")));
        command.arg(source).arg(format!("root@{SECOND}:{}", destination.display()));
        command.envs(trial.options.log_level.iter().map(|level| ("DWCP_LOG_LEVEL", level)));
        command.stdin(Stdio::null()).stderr(File::create(&stderr)?);
        let started = Instant::now();
        let command =
            RunningCommand { process: network.sender().run(|| Process::spawn(&mut command))?, stderr };
        Ok(Self { trial, command, started, source, destination, _server: server, network })
    }

    /// Waits for the end of the command and verifies the copy. Returns the command's time in seconds.
    fn finish(&mut self) -> Result<f64> {
        wait_until_done(self.trial, || self.command.is_done())?;
        let seconds = self.started.elapsed().as_secs_f64();
        same(self.source, &self.destination)?;
        Ok(seconds)
    }
}

impl Drop for SyncRun<'_> {
    fn drop(&mut self) {
        if self.trial.options.log_level.is_some() {
            eprint!("{}", self.command.messages());
        }
    }
}

impl RunningCommand {
    fn is_done(&mut self) -> Result<bool> {
        let Some(status) = self.process.try_wait()? else { return Ok(false) };
        ensure!(status.success(), "dwcp sync ended with {status}: {}", self.messages());
        Ok(true)
    }

    fn messages(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap_or_default()
    }
}
