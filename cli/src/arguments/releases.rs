//! Arguments of `releases`, and the options of a release in `copy` and `replicate`.
use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use dwcp_api::{ReleaseOptions, ReleaseStep, Timestamp};

use super::orders::{Delivery, Submission};
use crate::exit::CliError;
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
    /// Exit with 6 if a site differs, a release is halted, one has failed and none is stable, or the next one would be held
    #[arg(long)]
    pub(crate) check: bool,
}

/// Subcommands of `releases`.
#[derive(Debug, Subcommand)]
pub(crate) enum ReleasesCommand {
    /// List the destinations and the sites that differ (the default)
    List(ReleasesList),
    /// Release a directory to a group of sites, including later ones
    Create(Box<CreateRelease>),
    /// Accept the candidate's failures and start its next wave now
    Promote {
        #[command(flatten)]
        target: ReleaseTarget,
        /// Admit all remaining sites at once
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Give the candidate up, and return its sites to the stable release
    Abort {
        #[command(flatten)]
        target: ReleaseTarget,
        #[command(flatten)]
        submission: Submission,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Keep some sites on their present trees, or stop the candidate's waves
    Hold(ReleaseHold),
    /// End a hold
    Unhold(ReleaseHold),
    /// Put an earlier release in force, also for the sites that are absent now
    Rollback(RollBack),
    /// Let the sites read all files of their release, and report local edits
    Verify(ReleaseSites),
    /// Verify, and restore the release at the sites that differ; their edits are saved
    Repair {
        #[command(flatten)]
        sites: ReleaseSites,
        /// Stop waiting for the sites to load after this time, and exit with 10; they continue
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        max_wait: Option<Duration>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Run the export's hook again, without moving data
    RerunHook {
        #[command(flatten)]
        sites: ReleaseSites,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// End the releases and the holds at a destination
    Remove {
        #[command(flatten)]
        destination: ReleaseGroup,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Arguments of `releases create`.
#[derive(Debug, Args)]
pub(crate) struct CreateRelease {
    /// Member and directory with the build, such as paris:builds/v42
    #[arg(value_name = "MEMBER:DIR")]
    pub(crate) source: OsString,
    /// Sites: all, names such as lyon,tokyo, or terms that must all hold such as tier=edge,region=eu
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) to: String,
    /// The directory that the build replaces at each site, such as data/live in the export `data`
    #[arg(long, value_name = "PATH")]
    pub(crate) into: String,
    /// Release each later change of the directory too; run it on the source
    #[arg(long)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) delivery: Delivery,
}

/// One destination and its selector.
#[derive(Debug, Args)]
pub(crate) struct ReleaseGroup {
    /// The destination, such as data/live
    pub(crate) path: String,
    /// The selector of the release, if the destination has several
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) to: Option<String>,
}

/// A destination, and the release that the operator expects there.
#[derive(Debug, Args)]
pub(crate) struct ReleaseTarget {
    #[command(flatten)]
    pub(crate) destination: ReleaseGroup,
    /// Refuse the change unless this is the latest release: a name, an order's ID, or at least 8 digits of a digest
    pub(crate) release: Option<String>,
}

/// Arguments of `releases hold` and `releases unhold`.
#[derive(Debug, Args)]
pub(crate) struct ReleaseHold {
    #[command(flatten)]
    pub(crate) target: ReleaseTarget,
    /// Names such as lyon,tokyo, or terms such as region=eu [default: the candidate's waves instead]
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) sites: Option<String>,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
}

/// Arguments of `releases rollback`.
#[derive(Debug, Args)]
pub(crate) struct RollBack {
    /// The destination, such as data/live
    pub(crate) path: String,
    /// A name, an order's ID, or at least 8 digits of a digest [default: the previous release]
    pub(crate) release: Option<String>,
    /// The selector of the release if the destination has several, or of only some of its sites
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) submission: Submission,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
}

/// The preview of an action, and its confirmation.
#[derive(Debug, Args)]
pub(crate) struct Confirmation {
    /// Change nothing; show which sites would change, and which holds would remain
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Refuse the action unless its effect is still the one for which --dry-run has printed this TOKEN
    #[arg(long, value_name = "TOKEN", conflicts_with = "dry_run")]
    pub(crate) if_effect: Option<String>,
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

/// The heading of the options of a release in the help.
pub(super) const HEADING: &str = "Options of a release";

/// The options of a release. `copy` and `replicate` take them with `--atomic`.
#[derive(Debug, Args)]
pub(crate) struct NewRelease {
    /// The release's name, for listings and rollbacks
    #[arg(long, help_heading = HEADING)]
    name: Option<String>,
    /// Switch in waves, such as 10:5m,50:5m,100. A failed hook halts them
    #[arg(long, value_name = "PERCENT[:WAIT],…", help_heading = HEADING, value_delimiter = ',', value_parser = parse_step)]
    steps: Vec<ReleaseStep>,
    /// These sites switch first, and the others only if their hooks succeed
    #[arg(long, value_name = "SELECTOR", help_heading = HEADING)]
    canaries: Option<String>,
    /// Load now, but do not switch before this time, such as 03:00, 'tomorrow 6am' or 90m
    #[arg(long, value_name = "WHEN", help_heading = HEADING, value_parser = crate::deadline::parse)]
    switch_at: Option<Timestamp>,
    /// Do not switch after this time, such as 05:00, or 2h after --switch-at; a site that misses the window waits for it on a later day
    #[arg(long, value_name = "WHEN", help_heading = HEADING)]
    switch_until: Option<String>,
    /// Halt only if more than this many sites newly fail or fall silent [default: 0]
    #[arg(long, value_name = "N", help_heading = HEADING, value_parser = clap::value_parser!(u16).range(..=100))]
    max_failures: Option<u16>,
    /// A site whose hook fails returns to what worked there, and a release that such sites halt is aborted
    #[arg(long, help_heading = HEADING)]
    auto_rollback: bool,
    /// The sites undo local edits by themselves, and save them beside the release
    #[arg(long, help_heading = HEADING)]
    auto_repair: bool,
}

impl NewRelease {
    pub(crate) fn options(&self) -> Result<ReleaseOptions, CliError> {
        let mut options = ReleaseOptions::default();
        options.name.clone_from(&self.name);
        options.steps.clone_from(&self.steps);
        options.canaries.clone_from(&self.canaries);
        options.switch_at = self.switch_at.map(|at| at.to_string());
        let until =
            self.switch_until.as_deref().map(|text| crate::deadline::parse_after(text, self.switch_at));
        let until = until.transpose().map_err(|error| CliError::usage(format!("--switch-until: {error}")))?;
        options.switch_until = until.map(|at| at.to_string());
        options.max_failures = self.max_failures;
        options.auto_rollback = self.auto_rollback;
        options.auto_repair = self.auto_repair;
        Ok(options)
    }
}

fn parse_step(text: &str) -> Result<ReleaseStep, &'static str> {
    let (percent, soak) = dwcp_config::parse_step(text)
        .ok_or("write each step as PERCENT or PERCENT:WAIT, such as 10:5m,50:5m,100")?;
    Ok(ReleaseStep { percent, soak_s: soak.unwrap_or_default().as_secs() })
}
