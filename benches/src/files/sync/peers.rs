//! The `peers` rows: one large file with DWCP, rsync, rclone and qcp, which all log in through the same sshd. Each row
//! has the time, and the CPU time that a GiB costs at each end, including ssh. The times are also drawn as a chart.
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::chart::{self, Panel};
use dwcp_benches::emulated_link::SECOND;
use dwcp_benches::measure::{children, median};
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::setting;
use dwcp_benches::ssh_server::SshServer;

use crate::{Bench, LAN, MIB, Tool, WAN, Work, flush, large_mib};

pub(crate) fn run(scratch: &Scratch) -> Result<()> {
    let source = Work::LargeFile.create(scratch)?;
    println!("| Route | Tool | Time | Sender, CPU s per GiB | Receiver, CPU s per GiB |");
    println!("|---|---|---|---|---|");
    let mut panels = Vec::new();
    for (route, tuning) in [(&LAN, ["125M", "1"]), (&WAN, ["62M", "80"])] {
        let Some(bench) = Bench::new(scratch, route)? else { continue };
        let mut rounds = TOOLS.map(|_| Vec::new());
        for _ in 0..setting("DWCP_BENCH_ROUNDS", 3) {
            for (tool, copies) in TOOLS.into_iter().zip(&mut rounds) {
                copies.extend(copy(&bench, tool, tuning, &source)?);
            }
        }
        let mut bars = Vec::new();
        for (tool, copies) in TOOLS.into_iter().zip(rounds) {
            if copies.is_empty() {
                println!("bench sync: skipped: {tool} is not installed");
                continue;
            }
            let median_of = |figure: fn(&CopyCost) -> f64| median(copies.iter().map(figure).collect());
            let seconds = median_of(|cost| cost.seconds);
            let sender = median_of(|cost| cost.sender_cpu_s_per_gib);
            let receiver = median_of(|cost| cost.receiver_cpu_s_per_gib);
            println!("| {} | {tool} | {seconds:.2} s | {sender:.1} | {receiver:.1} |", route.name);
            bars.push((tool.to_owned(), seconds));
        }
        let is_valid = bench.close()?;
        if is_valid && bars.len() == TOOLS.len() {
            panels.push(Panel { title: format!("{} RTT", route.name), bars });
        }
    }
    // A partial or void run must not replace the manual's chart.
    if panels.len() < 2 {
        return Ok(());
    }
    let title = format!("Time to copy {} MiB, including the ssh login (lower is better)", large_mib());
    chart::publish("peers.svg", &chart::bars(&title, "s", &panels)?)
}

struct CopyCost {
    seconds: f64,
    sender_cpu_s_per_gib: f64,
    receiver_cpu_s_per_gib: f64,
}

/// Copies the source with one tool and checks the copy. Returns `None` if the tool is not installed.
fn copy(bench: &Bench<'_>, tool: &str, tuning: [&str; 2], source: &Path) -> Result<Option<CopyCost>> {
    let (server, emulator) = bench.remote.as_ref().context("these routes are remote")?;
    let destination = bench.scratch.fresh("to")?;
    let command = match tool {
        "DWCP" => Some(bench.command(Tool::Dwcp, source, &destination)),
        "rsync" => Some(bench.command(Tool::Rsync, source, &destination)),
        "rclone" => rclone(server, source, &destination),
        _ => qcp(server, tuning, source, &destination),
    };
    let Some(mut command) = command else { return Ok(None) };
    flush(&destination)?;
    let far_before = server.sessions_cpu()?;
    let cost = children(large_mib() * MIB, || {
        let output = emulator.first().run(|| command.stdin(Stdio::null()).output())?;
        ensure!(output.status.success(), "{command:?}: {output:?}");
        Ok(())
    })?;
    let far = server.sessions_cpu()? - far_before;
    same(&source.join("file"), &destination.join("file"))?;
    let gib = large_mib() as f64 / 1024.0;
    Ok(Some(CopyCost {
        seconds: cost.wall_s,
        sender_cpu_s_per_gib: cost.cpu_s / gib,
        receiver_cpu_s_per_gib: far.as_secs_f64() / gib,
    }))
}

/// rclone's SFTP backend with its defaults.
fn rclone(server: &SshServer, source: &Path, destination: &Path) -> Option<Command> {
    let mut command = Command::new(find("rclone")?);
    command.args(["copy", "--config", "/dev/null", "--sftp-user", "root"]);
    command.arg(format!("--sftp-host={SECOND}")).arg(format!("--sftp-port={}", SshServer::PORT));
    command.arg("--sftp-key-file").arg(server.key());
    command.arg(source).arg(format!(":sftp:{}", destination.display()));
    Some(command)
}

/// qcp does not measure the link, so it is told the rate in bytes per second and the RTT in milliseconds.
fn qcp(server: &SshServer, [rate, rtt]: [&str; 2], source: &Path, destination: &Path) -> Option<Command> {
    let program = find("qcp")?;
    let mut command = Command::new(&program);
    command.args(["--quiet", "--rx", rate, "--tx", rate, "--rtt", rtt, "--remote-qcp-binary"]).arg(&program);
    command.args(server.client_options().iter().flat_map(|option| ["-S", option]));
    command.arg(source.join("file")).arg(format!("root@{SECOND}:{}/", destination.display()));
    Some(command)
}

fn find(program: &str) -> Option<std::path::PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|file| file.is_file())
}

const TOOLS: [&str; 4] = ["DWCP", "rsync", "rclone", "qcp"];
