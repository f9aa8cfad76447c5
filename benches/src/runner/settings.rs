//! The environment of a run: its variables, the programs that it measures, and the machine.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use dwcp_testkit::Host;

/// A number from the environment.
pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// One version of DWCP's programs.
#[derive(Debug, Clone)]
pub(crate) struct Build {
    pub(crate) programs: PathBuf,
    /// The program for the benchmarks that run a dataplane without control.
    pub(crate) dataplane: PathBuf,
    pub(crate) is_release: bool,
}

impl Build {
    pub(super) fn current() -> Result<Self> {
        let programs = path("DWCP_BENCH_PROGRAMS")?.unwrap_or_else(|| Host::default().programs);
        let dataplane = path("DWCP_BENCH_DATAPLANE")?.unwrap_or_else(|| programs.join("dwcp-dataplane"));
        Ok(Self { programs, dataplane, is_release: false })
    }

    pub(super) fn release() -> Result<Option<Self>> {
        let Some(programs) = path("DWCP_BENCH_REFERENCE")? else { return Ok(None) };
        Ok(Some(Self { dataplane: programs.join("dwcp-dataplane"), programs, is_release: true }))
    }

    pub(crate) fn host(&self) -> Host {
        Host { programs: self.programs.clone(), ..Host::default() }
    }
}

/// The result is absolute, because nodes and the far end of `dwcp sync` start in other directories.
fn path(name: &str) -> Result<Option<PathBuf>> {
    Ok(std::env::var_os(name).filter(|value| !value.is_empty()).map(std::path::absolute).transpose()?)
}

/// States the commit, the machine, the release and the variables of this run.
pub(super) fn origin() -> String {
    let mut git = Command::new("git");
    git.args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty", "--exclude=*"]);
    let commit = first_line(&mut git);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model =
        cpus.lines().find_map(|line| line.strip_prefix("model name\t: ")).unwrap_or(std::env::consts::ARCH);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut text =
        format!("Measured at commit {commit} on {cores} cores of {model} with Linux {}", kernel.trim());
    for (name, value) in
        std::env::vars().filter(|(name, value)| name.starts_with("DWCP_BENCH_") && !value.is_empty())
    {
        // A path means nothing on another machine, so programs are identified by their version.
        let shown = if name == "DWCP_BENCH_REFERENCE" || name == "DWCP_BENCH_PROGRAMS" {
            first_line(Command::new(Path::new(&value).join("dwcp")).arg("--version"))
        } else if value.contains('/') {
            "…".to_owned()
        } else {
            value
        };
        text += &format!(",\n`{name}={shown}`");
    }
    text + "."
}

fn first_line(command: &mut Command) -> String {
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().next().unwrap_or("unknown").to_owned()
}

pub(super) fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().unwrap_or("unknown").to_owned()
}
