//! Arguments of what moves files: `send`, `fetch`, `transfers`.
use std::ffi::OsString;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use dwcp_api::{IncomingId, Priority, STREAM_PATH, TransferId, TransferQuery, TransferState};

use crate::filters::Filters;
use crate::keep::Keep;

/// Arguments of `send`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp send [OPTIONS] <SRC>... <PEER:DEST>
       dwcp send [OPTIONS] - <PEER:DEST> -- <PROGRAM>...")]
pub(crate) struct Send {
    /// SRC: files and directories of this node, or - alone for standard input. PEER:DEST, as the last: peer and path
    /// there, such as berlin:/srv/data or berlin:EXPORT/below
    #[arg(
        required_unless_present = "rest",
        value_name = "SRC|PEER:DEST",
        value_hint = clap::ValueHint::AnyPath
    )]
    places: Vec<OsString>,
    /// With - as the source: a program and its arguments, such as `-- pg_dump shop`, whose standard output is sent.
    /// Where it fails, nothing is stored. A pipe cannot tell that: what came before the failure is stored as if it were
    /// all
    #[arg(last = true, value_name = "PROGRAM", value_hint = clap::ValueHint::CommandWithArguments)]
    rest: Vec<OsString>,
    #[command(flatten)]
    pub(crate) job: Job,
}

impl Send {
    /// The program that is to be sent from, and its arguments.
    pub(crate) fn program(&self) -> &[OsString] {
        match &self.places[..] {
            [source, _] if source == STREAM_PATH => &self.rest,
            _ => &[],
        }
    }

    /// Sources and destination. What follows `--` belongs to them where it is no program: names that look like options.
    pub(crate) fn places(&self) -> Vec<OsString> {
        let rest: &[OsString] = if self.program().is_empty() { &self.rest } else { &[] };
        [&self.places[..], rest].concat()
    }

    /// Whether anything follows `--`.
    pub(crate) fn has_rest(&self) -> bool {
        !self.rest.is_empty()
    }
}

/// Arguments of `fetch`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp fetch [OPTIONS] <PEER:SRC>... <DEST>")]
pub(crate) struct Fetch {
    /// PEER:SRC: peer and path there, such as berlin:/srv/data or berlin:EXPORT/below; all of one peer. DEST, as the
    /// last: directory of this node that receives, or the new name of a single source (end it with / for a directory),
    /// or - for one file to standard output
    #[arg(required = true, value_name = "PEER:SRC|DEST", value_hint = clap::ValueHint::AnyPath)]
    pub(crate) places: Vec<OsString>,
    #[command(flatten)]
    pub(crate) job: Job,
}

/// What `send` and `fetch` have in common.
#[derive(Debug, Args)]
pub(crate) struct Job {
    /// Lanes to use, 1 to 1024 [default: as configured]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) streams: Option<u16>,
    /// Do not send files of equal size and time at the receiver; they get the source's mode
    #[arg(long)]
    pub(crate) skip_unchanged: bool,
    /// Leave files alone whose content is equal at the receiver, whatever their time is. Both ends read all of them
    #[arg(long, short = 'c')]
    pub(crate) checksum: bool,
    /// Delete what the source does not have from the directories that are sent, after everything else has arrived.
    /// Nothing is deleted if anything failed (skipped pipes and sockets do not count), and names that match --exclude
    /// stay. A file may then also replace a directory that is not empty
    #[arg(long)]
    pub(crate) delete: bool,
    /// Delete nothing, and fail, if --delete would delete more than N entries
    #[arg(long, value_name = "N", requires = "delete")]
    pub(crate) max_delete: Option<u64>,
    /// Keep replaced and deleted entries in DIR at the receiver, under their relative paths. A relative DIR starts at the
    /// destination directory; at a peer it must lie in the same export
    #[arg(long, value_name = "DIR")]
    pub(crate) backup_dir: Option<OsString>,
    /// Make backups, as in rsync; needs --backup-dir, which implies it
    #[arg(long, short = 'b')]
    pub(crate) backup: bool,
    /// Change nothing, and say what would be sent, replaced and deleted; with -v the first names of it
    #[arg(long, short = 'n')]
    pub(crate) dry_run: bool,
    /// Stay on the file system of each source: what is mounted inside it arrives as an empty directory
    #[arg(long, short = 'x')]
    pub(crate) one_file_system: bool,
    /// What it gets of the lanes beside other transfers with the same peer; `dwcp priority` changes it
    #[arg(long, value_name = "PRIORITY", default_value = "normal", value_parser = priority_parser())]
    pub(crate) priority: Priority,
    /// Bandwidth limit: a rate such as 10Mbps, or a timetable such as '08:00,10Mbps 18:00,off'. A number without a unit
    /// is bit/s, not KiB/s as in rsync. `dwcp limit` changes it
    #[arg(long, value_name = "RATE|TIMETABLE", default_value = "", hide_default_value = true)]
    pub(crate) bwlimit: String,
    #[command(flatten)]
    pub(crate) keep: Keep,
    #[command(flatten)]
    pub(crate) filters: Filters,
    /// Order this once: where it was ordered with the same KEY before, follow that transfer. Up to 64 letters, digits,
    /// `-`, `_` or `.`, such as nightly-2026-11-21
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
    /// Print the transfer's id and leave; it goes on in the daemon
    #[arg(long, conflicts_with_all = ["progress", "cancel_on_interrupt"])]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) following: Following,
}

/// How to follow a transfer.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Following {
    /// How to show progress
    #[arg(long, value_enum, default_value_t = Progress::Auto)]
    pub(crate) progress: Progress,
    /// Ctrl-C and SIGTERM cancel the transfer instead of leaving it to the daemon
    #[arg(long)]
    pub(crate) cancel_on_interrupt: bool,
}

/// How progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Progress {
    /// A bar on a terminal, else lines; nothing with --json
    Auto,
    /// A bar on stderr
    Bar,
    /// A line on stderr each second in which something has changed, or once a minute
    Line,
    /// A line of JSON on stdout for each report
    Json,
    /// Nothing
    None,
}

/// Arguments of `transfers`.
#[derive(Debug, Args)]
pub(crate) struct Transfers {
    #[command(subcommand)]
    pub(crate) command: Option<TransfersCommand>,
    #[command(flatten)]
    pub(crate) list: TransfersList,
}

/// What to do with transfers.
#[derive(Debug, Subcommand)]
pub(crate) enum TransfersCommand {
    /// List transfers, newest first (what `transfers` alone does)
    List(TransfersList),
    /// Show one transfer
    Show {
        /// Its number, or in-NUMBER for one that a peer started
        #[arg(value_parser = AnyTransferId::parse)]
        id: AnyTransferId,
    },
    /// Cancel a transfer
    Cancel {
        /// Its number
        id: TransferId,
    },
    /// Follow a transfer to its end
    Follow {
        /// Its number
        id: TransferId,
        #[command(flatten)]
        following: Following,
    },
}

/// The id of a transfer that this node or a peer started.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AnyTransferId {
    Own(TransferId),
    Incoming(IncomingId),
}

impl AnyTransferId {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let own = text.parse().map(Self::Own);
        own.or_else(|_| text.parse().map(Self::Incoming)).map_err(|_| "expected an id such as 7 or in-7")
    }
}

/// Which transfers to list.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct TransfersList {
    /// Only those that peers started on this node
    #[arg(long)]
    pub(crate) incoming: bool,
    /// Only those in this state
    #[arg(long, value_name = "STATE", value_parser = state_parser())]
    pub(crate) state: Option<TransferState>,
    /// Only those with this peer
    #[arg(long, value_name = "NAME")]
    pub(crate) peer: Option<String>,
    /// At most so many
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(TransferQuery::LIMIT_MAX)))]
    pub(crate) limit: Option<u16>,
    /// Go on where the page before ended: its "next_cursor"
    #[arg(long)]
    pub(crate) cursor: Option<String>,
}

/// One of the names of [`Priority`].
pub(crate) fn priority_parser() -> impl TypedValueParser<Value = Priority> {
    PossibleValuesParser::new(Priority::ALL.map(Priority::name)).map(|name| {
        // Only the names of priorities pass the parser before.
        Priority::ALL.into_iter().find(|priority| priority.name() == name).unwrap_or_default()
    })
}

fn state_parser() -> impl TypedValueParser<Value = TransferState> {
    PossibleValuesParser::new(TransferState::ALL.map(TransferState::name)).map(|name| {
        // Only the names of states pass the parser before.
        TransferState::ALL.into_iter().find(|state| state.name() == name).unwrap_or(TransferState::Queued)
    })
}
