//! The `peers` rows: one large file with DWCP, rsync, rclone and qcp, which all log in through the same sshd. Each row
//! has the time, and the CPU time that a GiB costs at each end, including ssh.
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::emulated_link::SECOND;
use dwcp_benches::measure::children;
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::ssh_server::SshServer;

use crate::{Bench, LAN, MIB, Route, Tool, WAN, Work, flush, large_mib};

pub(crate) fn run(scratch: &Scratch) -> Result<()> {
    let source = Work::LargeFile.create(scratch)?;
    let bytes = large_mib() * MIB;
    let per_gib = |seconds: f64| seconds * (1024 * MIB) as f64 / bytes as f64;
    println!("| Route | Tool | Time | Sender, CPU s per GiB | Receiver, CPU s per GiB |");
    println!("|---|---|---|---|---|");
    for (route, tuning) in [(&LAN, ["125M", "1"]), (&WAN, ["62M", "80"])] {
        let Some(bench) = Bench::new(scratch, route)? else { continue };
        let (server, emulator) = bench.remote.as_ref().context("these routes are remote")?;
        for name in ["dwcp", "rsync", "rclone", "qcp"] {
            let destination = scratch.fresh("to")?;
            let command = match name {
                "dwcp" => Some(bench.command(Tool::Dwcp, &source, &destination)?),
                "rsync" => Some(bench.command(Tool::Rsync, &source, &destination)?),
                "rclone" => rclone(server, &source, &destination),
                _ => qcp(server, tuning, &source, &destination),
            };
            let Some(mut command) = command else {
                println!("bench sync: skipped: {name} is not installed");
                continue;
            };
            flush(&destination)?;
            let far_before = server.sessions_cpu()?;
            let cost = children(bytes, || {
                let output = emulator.first().run(|| command.stdin(Stdio::null()).output())?;
                ensure!(output.status.success(), "{command:?}: {output:?}");
                Ok(())
            })?;
            let far = server.sessions_cpu()? - far_before;
            same(&source.join("file"), &destination.join("file"))?;
            print_row(route, name, cost.wall_s, [cost.cpu_s, far.as_secs_f64()].map(per_gib));
        }
        bench.close()?;
    }
    Ok(())
}

fn print_row(route: &Route, tool: &str, seconds: f64, [sender, receiver]: [f64; 2]) {
    println!("| {} | {tool} | {seconds:.2} s | {sender:.1} | {receiver:.1} |", route.name);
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
