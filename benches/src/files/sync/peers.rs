//! The `peers` rows: one large file with DWCP, rsync, syq, rclone and qcp, which all log in through the same sshd. Each
//! row has the time, and the CPU time that a GiB costs at each end, including ssh. The times are also drawn as a chart.
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::payload::same;
use dwcp_testkit::bench::{Scratch, SshServer};

use super::route::{Bench, LAN, WAN, full_path};
use super::{Work, large_mib};
use crate::harness::link::SECOND;
use crate::harness::measure::children_cpu;
use crate::runner::chart::{self, Panel};
use crate::runner::{Runner, Scenario, Skipped, tool};

pub(super) fn run(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let source = &Work::LargeFile.create(scratch)?;
    let to = &scratch.path().join("to");
    let mut panels = Vec::new();
    for (route, tuning) in [(&LAN, ["125M", "1"]), (&WAN, ["62M", "80"])] {
        let bench = Bench::new(scratch, route)?;
        let server = &bench.remote.as_ref().context("these routes are remote")?.server;
        let copy = |mut command: Command| {
            scratch.fresh("to")?;
            let far_before = server.sessions_cpu()?;
            let near_before = children_cpu()?;
            let per_gib = |cpu: Duration| cpu.as_secs_f64() * 1024.0 / large_mib() as f64;
            let stats = bench
                .time_with_flush(&mut command, to)?
                .and("sender, CPU s per GiB", per_gib(children_cpu()? - near_before))
                .and("receiver, CPU s per GiB", per_gib(server.sessions_cpu()? - far_before));
            same(&source.join("file"), &to.join("file")).map(|()| stats)
        };
        let scenario = Scenario::new(route.name)
            .dwcp("DWCP", |build| copy(bench.command(Some(build), source, to)?))
            .rival("rsync", || copy(bench.command(None, source, to)?))
            .rival("syq", || copy(bench.syq(scratch, source, to)?))
            .rival("rclone", || copy(rclone(server, source, to)?))
            .rival("qcp", || copy(qcp(server, tuning, source, to)?));
        let outcome = runner.run(scenario.rounds(3));
        // A tool that is not installed gets no bar.
        let names = ["DWCP", "rsync", "syq", "rclone", "qcp"].into_iter();
        let measured = names.filter(|name| !outcome.value(name, "s").is_nan());
        let bars: Option<Vec<_>> =
            measured.map(|name| Some((name.to_owned(), outcome.valid(name, "s")?))).collect();
        let bars = bars.filter(|bars| bars.len() > 1);
        panels.extend(bars.map(|bars| Panel { title: format!("{} RTT", route.name), bars }));
    }
    // Otherwise the page would get a new table beside an old chart.
    ensure!(
        panels.len() == 2,
        Skipped("the chart needs two tools on each link, and no void time".to_owned())
    );
    let title = format!("Time to copy {} MiB, including the ssh login (lower is better)", large_mib());
    runner.chart("peers.svg", chart::bars(&title, "s", &panels)?);
    Ok(())
}

/// rclone's SFTP backend with its defaults.
fn rclone(server: &SshServer, source: &Path, destination: &Path) -> Result<Command> {
    let mut command = tool("rclone")?;
    command.args(["copy", "--config", "/dev/null", "--sftp-user", "root"]);
    command.arg(format!("--sftp-host={SECOND}")).arg(format!("--sftp-port={}", SshServer::PORT));
    command.arg("--sftp-key-file").arg(server.key());
    command.arg(source).arg(format!(":sftp:{}", destination.display()));
    Ok(command)
}

/// qcp does not measure the link, so it is told the rate in bytes per second and the RTT in milliseconds.
fn qcp(server: &SshServer, [rate, rtt]: [&str; 2], source: &Path, destination: &Path) -> Result<Command> {
    let mut command = tool("qcp")?;
    let program = full_path("qcp")?;
    command.args(["--quiet", "--rx", rate, "--tx", rate, "--rtt", rtt, "--remote-qcp-binary"]).arg(&program);
    command.args(server.client_options().iter().flat_map(|option| ["-S", option]));
    command.arg(source.join("file")).arg(format!("root@{SECOND}:{}/", destination.display()));
    Ok(command)
}
