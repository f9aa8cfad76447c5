//! Arguments of `releases`, and the options of a release in `copy` and `replicate`.
use std::time::Duration;

use clap::{Args, Subcommand};
use dwcp_api::{ReleaseOptions, ReleaseStep, Timestamp};

use super::orders::Submission;
use crate::units::parse_duration;

/// Arguments of `releases`.
#[derive(Debug, Args)]
pub(crate) struct Releases {
    #[command(subcommand)]
    pub(crate) command: Option<ReleasesCommand>,
    #[command(flatten)]
    pub(crate) list: ReleasesList,
}

/// Which releases to list.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct ReleasesList {
    /// Only this destination, such as data/live, with its earlier releases
    pub(crate) path: Option<String>,
    /// List every site, not only the first 20 that differ
    #[arg(long)]
    pub(crate) all: bool,
    /// Exit with 6 if a site differs
    #[arg(long)]
    pub(crate) check: bool,
}

/// Subcommands of `releases`.
#[derive(Debug, Subcommand)]
pub(crate) enum ReleasesCommand {
    /// Put an earlier release in force, also for the sites that are absent now
    Rollback(RollBack),
    /// Let the sites read all files of their release, and report local edits
    Verify(ReleaseSites),
    /// Verify, and get the release again at the sites that differ
    Repair {
        #[command(flatten)]
        sites: ReleaseSites,
        /// Stop waiting for the sites to load after this time, and exit with 10; they continue
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        max_wait: Option<Duration>,
    },
    /// Run the export's hook again, without moving data
    RerunHook(ReleaseSites),
}

/// Arguments of `releases rollback`.
#[derive(Debug, Args)]
pub(crate) struct RollBack {
    /// The destination, such as data/live
    pub(crate) path: String,
    /// A name, an order's ID, or at least 8 digits of a digest [default: the previous release]
    pub(crate) release: Option<String>,
    /// The selector of the release, if the destination has several
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) submission: Submission,
}

/// The sites that a command asks.
#[derive(Debug, Args)]
pub(crate) struct ReleaseSites {
    /// The destination, such as data/live
    pub(crate) path: String,
    /// Names such as lyon,tokyo, or terms such as region=eu [default: all, or for rerun-hook those whose hook has failed]
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) sites: Option<String>,
}

/// The options of a release in `copy` and `replicate`.
#[derive(Debug, Args)]
pub(crate) struct NewRelease {
    /// With --atomic: the release's name, for listings and rollbacks
    #[arg(long, requires = "atomic")]
    name: Option<String>,
    /// With --atomic: switch in waves, such as 10:5m,50:5m,100. A failed hook halts them
    #[arg(long, value_name = "PERCENT[:WAIT],…", requires = "atomic", value_delimiter = ',', value_parser = parse_step)]
    steps: Vec<ReleaseStep>,
    /// With --atomic: these sites switch first, and the others only if their hooks succeed
    #[arg(long, value_name = "SELECTOR", requires = "atomic")]
    canaries: Option<String>,
    /// With --atomic: load now, but do not switch before this time, which has the form of --by
    #[arg(long, value_name = "WHEN", requires = "atomic", value_parser = crate::deadline::parse)]
    switch_at: Option<Timestamp>,
    /// With --atomic: return to the previous release if a hook fails
    #[arg(long, requires = "atomic")]
    auto_rollback: bool,
    /// With --atomic and `replicate --keep`: the sites undo local edits by themselves
    #[arg(long, requires = "atomic")]
    auto_repair: bool,
}

impl NewRelease {
    pub(crate) fn options(&self) -> ReleaseOptions {
        let mut options = ReleaseOptions::default();
        options.name.clone_from(&self.name);
        options.steps.clone_from(&self.steps);
        options.canaries.clone_from(&self.canaries);
        options.switch_at = self.switch_at.map(|at| at.to_string());
        options.auto_rollback = self.auto_rollback;
        options.auto_repair = self.auto_repair;
        options
    }
}

fn parse_step(text: &str) -> Result<ReleaseStep, &'static str> {
    let (percent, soak) = dwcp_config::parse_step(text)
        .ok_or("write each step as PERCENT or PERCENT:WAIT, such as 10:5m,50:5m,100")?;
    Ok(ReleaseStep { percent, soak_s: soak.unwrap_or_default().as_secs() })
}
