//! The environment of a run: its variables, the programs that it measures, and the load.
use std::fs;
use std::path::PathBuf;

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

pub(super) fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().unwrap_or("unknown").to_owned()
}
