//! The `rivals` rows: a first copy in memory, beside the command that an expert would type instead. That is `cp -a` on
//! one host, and a pipe of tar, zstd and ssh between two. `DWCP_BENCH_TREE` names the source tree, by default
//! `/usr/include`.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::SECOND;
use dwcp_benches::measure::median;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::{reference_program, setting};

use super::{Bench, LOCAL, MIB, Route, Tool};

pub(super) fn run(is_selected: impl Fn(&str) -> bool) -> Result<()> {
    for (name, route, data) in ROWS.into_iter().filter(|(name, ..)| is_selected(&format!("rivals {name}"))) {
        if route.link.is_some() && Command::new("zstd").arg("--version").output().is_err() {
            println!("bench sync: skipped: zstd is not installed");
            continue;
        }
        let scratch = Scratch::new()?;
        let Some(bench) = Bench::new(&scratch, route)? else { continue };
        println!("rivals, {name}, {}: {}", route.name, measure(&bench, &data.create(&scratch)?)?);
        bench.close()?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Data {
    LargeFile,
    Tree,
}

impl Data {
    fn create(self, scratch: &Scratch) -> Result<PathBuf> {
        let directory = scratch.fresh("from")?;
        match self {
            Self::LargeFile => drop(scratch.file("from/file", setting("DWCP_BENCH_MIB", 1024) * MIB)?),
            Self::Tree => {
                let tree = std::env::var_os("DWCP_BENCH_TREE").unwrap_or_else(|| "/usr/include".into());
                ensure!(
                    cp(Path::new(&tree), &directory).status()?.success(),
                    "cannot copy {}",
                    tree.display()
                );
            }
        }
        Ok(directory)
    }
}

fn measure(bench: &Bench<'_>, source: &Path) -> Result<String> {
    let mut tools = vec![Tool::Dwcp];
    tools.extend(reference_program("dwcp").map(|_| Tool::Reference));
    let mut rival_times = Vec::new();
    let mut times = vec![Vec::new(); tools.len()];
    // This copy makes a virtual machine's host provide the memory for the new files.
    time_copy(bench, None, source)?;
    for _ in 0..setting("DWCP_BENCH_ROUNDS", 9) {
        for (tool, times) in tools.iter().zip(&mut times) {
            times.push(time_copy(bench, Some(*tool), source)?);
        }
        rival_times.push(time_copy(bench, None, source)?);
    }
    let describe = |(name, times): (&str, &Vec<f64>)| {
        let speeds = times.iter().zip(&rival_times).map(|(ours, theirs)| theirs / ours).collect();
        format!("{name} {:.3} s, speed {:.2}", median(times.clone()), median(speeds))
    };
    let described: Vec<_> = ["DWCP", "reference"].into_iter().zip(&times).map(describe).collect();
    Ok(format!("rival {:.3} s; {}", median(rival_times), described.join("; ")))
}

/// Copies the source with a tool, or else with the rival. Checks the copy, and returns the time in seconds.
fn time_copy(bench: &Bench<'_>, tool: Option<Tool>, source: &Path) -> Result<f64> {
    let destination = bench.scratch.fresh("to")?;
    let mut command = tool
        .map_or_else(|| rival(bench, source, &destination), |tool| bench.command(tool, source, &destination));
    let started = Instant::now();
    bench.run_command(&mut command)?;
    let seconds = started.elapsed().as_secs_f64();
    let mut diff = Command::new("diff");
    diff.args(["-rq", "--no-dereference"]).arg(source).arg(&destination);
    ensure!(diff.status()?.success(), "the copy of {command:?} differs");
    Ok(seconds)
}

fn rival(bench: &Bench<'_>, source: &Path, destination: &Path) -> Command {
    let Some((server, _)) = &bench.remote else { return cp(source, destination) };
    let mut command = Command::new("sh");
    command.args(["-c", r#"tar -c . | zstd -T0 | ssh "$@""#, "sh"]).current_dir(source);
    command.args(server.client_options()).arg(format!("root@{SECOND}"));
    command.arg(format!("zstd -d | tar -x -C {}", destination.display()));
    command
}

fn cp(source: &Path, destination: &Path) -> Command {
    let mut command = Command::new("cp");
    command.arg("-a").arg(source.join(".")).arg(destination);
    command
}

const OFFICE: Route =
    Route { name: "100 Mbit/s 30 ms", link: Some("rate=100mbit,delay=15ms"), is_filtered: false };
const ROWS: [(&str, &Route, Data); 3] =
    [("cp-file", &LOCAL, Data::LargeFile), ("cp-tree", &LOCAL, Data::Tree), ("tar", &OFFICE, Data::Tree)];
