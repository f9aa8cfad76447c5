//! Arguments of `schedules` and `snapshots`.
use std::ffi::OsString;

use clap::{Arg, ArgAction, Args, Subcommand, ValueHint};
use dwcp_abi::options::{CHECK, SYNC};
use dwcp_rsync::RsyncOptions;

/// Arguments of `schedules`.
#[derive(Debug, Args)]
pub(crate) struct Schedules {
    /// With the list: exit with 6 if a schedule is overdue or has failed
    #[arg(long)]
    pub(crate) check: bool,
    #[command(subcommand)]
    pub(crate) command: Option<SchedulesCommand>,
}

/// Subcommands of `schedules`.
#[derive(Debug, Subcommand)]
pub(crate) enum SchedulesCommand {
    /// List the schedules with their last and next runs, and those of peers that send here (the default)
    List {
        /// Exit with 6 if a schedule is overdue or has failed
        #[arg(long)]
        check: bool,
    },
    /// Add a schedule, or replace the one of this name
    ///
    /// It also takes the options of `dwcp sync`, and has -rlpt by default. One end is a configured peer.
    Add(Box<NewSchedule>),
    /// Show a schedule with its last runs
    Show {
        /// Name of the schedule
        name: String,
    },
    /// Run a schedule now, and wait for its result
    Run {
        /// Name of the schedule
        name: String,
        /// Show what the transfer would send and which snapshots it would remove; run no command and change nothing
        #[arg(short = 'n', long)]
        dry_run: bool,
        /// Exit once the run has started
        #[arg(long, conflicts_with = "dry_run")]
        detach: bool,
    },
    /// Show the snapshots of a schedule, and the rules that keep each
    Snapshots {
        /// Name of the schedule
        name: String,
    },
    /// Fetch files from the snapshots of a schedule
    ///
    /// On a machine that lacks the schedule, use `dwcp snapshots restore`.
    Restore {
        /// Name of the schedule
        name: String,
        #[command(flatten)]
        restore: Box<SnapshotRestore>,
    },
    /// Start no further runs; the schedule still becomes overdue
    Pause {
        /// Name of the schedule
        name: String,
    },
    /// End a pause; if runs were missed, one starts now
    Resume {
        /// Name of the schedule
        name: String,
    },
    /// Remove a schedule and cancel its run; its snapshots stay
    Remove {
        /// Name of the schedule, or PEER:NAME to stop expecting a peer's schedule
        name: String,
    },
}

/// Arguments of `schedules add`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, mut_args = hide_options_of_sync)]
pub(crate) struct NewSchedule {
    /// Name of the schedule
    pub(crate) name: String,
    /// The sources, then the destination, as for `dwcp sync`
    #[arg(value_name = "SRC|DEST", required = true, value_hint = ValueHint::AnyPath)]
    pub(crate) places: Vec<String>,
    /// Run at this time, such as 02:00 or mon-fri@18:30; repeatable
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Vec<String>,
    /// Run at this interval, such as 15m
    #[arg(long, value_name = "DURATION", conflicts_with = "at")]
    pub(crate) every: Option<String>,
    /// The time zone, such as Europe/Berlin [default: $TZ, else the node's]
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,
    /// The deadline of each run, such as 06:00 or 4h. After it, the run is overdue [default: overdue after 6h]
    #[arg(long, value_name = "TIME")]
    pub(crate) by: Option<String>,
    /// Run this command line first, without a shell. If it fails, nothing is sent
    #[arg(long, value_name = "COMMAND")]
    pub(crate) before: Option<String>,
    /// Run this command line at the end of each run, also after a failure
    #[arg(long, value_name = "COMMAND")]
    pub(crate) after: Option<String>,
    /// Run this command line, and send its output as one more file. If it fails, nothing is sent
    #[arg(long, value_name = "COMMAND", requires = "output")]
    pub(crate) command: Option<String>,
    /// The name of that file at the destination
    #[arg(long, value_name = "NAME", requires = "command")]
    pub(crate) output: Option<String>,
    /// Kill each of these commands after this time [default: 6h]
    #[arg(long, value_name = "DURATION")]
    pub(crate) command_timeout: Option<String>,
    /// If the schedule is new, has changed or lacks a successful last run, also run it now, and wait for the result
    #[arg(long)]
    pub(crate) now: bool,
    /// Bandwidth limit, as for `dwcp sync`
    #[arg(long, value_name = "RATE")]
    pub(crate) bwlimit: Option<String>,
    /// Priority relative to the node's other transfers: high, normal or low [default: normal]
    #[arg(long, value_name = "PRIORITY")]
    pub(crate) priority: Option<String>,
    /// Number of lanes, 1 to 1024 [default: as configured]
    #[arg(long, value_name = "N")]
    pub(crate) streams: Option<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<SYNC>,
}

/// `dwcp sync --help` explains them, and here they would bury the options of a schedule.
fn hide_options_of_sync(argument: Arg) -> Arg {
    if argument.get_id() == "retain" {
        argument.help_heading(None::<&str>)
    } else if argument.get_help_heading().is_some_and(|heading| heading.starts_with("Options of rsync")) {
        argument.hide(true)
    } else {
        argument
    }
}

/// Subcommands of `snapshots`.
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshots {
    /// List the snapshots in a directory, and the rules that keep each
    List {
        /// The destination that had --retain: PEER:EXPORT/DIR, [USER@]HOST:DIR or a local directory
        #[arg(value_name = "[HOST:]DIR", value_hint = ValueHint::DirPath)]
        place: OsString,
        #[command(flatten)]
        rsync: Box<RsyncOptions<CHECK>>,
    },
    /// Fetch files or a whole tree from a snapshot
    ///
    /// It needs nothing but read access to the snapshots, and by default overwrites nothing.
    Restore {
        /// The destination that had --retain: PEER:EXPORT/DIR, [USER@]HOST:DIR or a local directory
        #[arg(value_name = "[HOST:]DIR", value_hint = ValueHint::DirPath)]
        place: OsString,
        #[command(flatten)]
        restore: Box<SnapshotRestore>,
    },
}

/// What to restore, and where to.
#[derive(Debug, Args)]
pub(crate) struct SnapshotRestore {
    /// Files or directories in the snapshot; each arrives under its last name [default: the whole snapshot]
    #[arg(value_name = "PATH")]
    pub(crate) paths: Vec<OsString>,
    /// The directory that gets them; it is created if it is missing
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) into: OsString,
    /// The name of a snapshot, or a time such as 2027-01-03, 'yesterday 18:00' or 3d, which selects the newest complete
    /// snapshot up to then [default: the newest complete one]
    #[arg(long, value_name = "TIME")]
    pub(crate) from: Option<String>,
    /// Replace the files that exist and differ. Nothing is deleted
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Keep the files that exist, and add the others
    #[arg(long, conflicts_with = "overwrite")]
    pub(crate) ignore_existing: bool,
    /// List what would be restored, but change nothing
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Bandwidth limit, as for `dwcp sync`
    #[arg(long, value_name = "RATE")]
    pub(crate) bwlimit: Option<String>,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<CHECK>,
}
