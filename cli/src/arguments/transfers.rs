//! Arguments of `send`, `fetch` and `transfers`.
use std::ffi::OsString;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use dwcp_abi::options::SEND;
use dwcp_api::{IncomingId, Priority, STREAM_PATH, TransferId, TransferQuery, TransferState};
use dwcp_rsync::RsyncOptions;
use dwcp_terminal::priority::priority_parser;

/// Arguments of `send`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp send [OPTIONS] <SRC>... <PEER:DEST>
       dwcp send [OPTIONS] - <PEER:DEST> -- <PROGRAM>...")]
pub(crate) struct Send {
    /// SRC: local files and directories, or - alone for standard input. PEER:DEST (last): peer and remote path, such as
    /// berlin:/srv/data or berlin:EXPORT/subdir
    #[arg(
        required_unless_present = "rest",
        value_name = "SRC|PEER:DEST",
        value_hint = clap::ValueHint::AnyPath
    )]
    places: Vec<OsString>,
    /// With - as the source: run this program and send its standard output, as in `-- pg_dump shop`. If the program
    /// fails, nothing is stored. A shell pipe cannot detect such a failure, so the peer stores its output, and keeps
    /// the replaced file as .NAME.dwcp-previous
    #[arg(last = true, value_name = "PROGRAM", value_hint = clap::ValueHint::CommandWithArguments)]
    rest: Vec<OsString>,
    /// Have the peer sign the SHA-256 digests of the delivered files, and write that proof of delivery into this new
    /// directory. With --detach, use `dwcp proofs export` afterwards
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub(crate) proof: Option<std::path::PathBuf>,
    #[command(flatten)]
    pub(crate) job: Job,
}

impl Send {
    /// The program whose output is sent, and its arguments.
    pub(crate) fn program(&self) -> &[OsString] {
        match &self.places[..] {
            [source, _] if source == STREAM_PATH => &self.rest,
            _ => &[],
        }
    }

    /// The sources and the destination. Arguments after `--` are included unless they are a program, which allows file
    /// names that look like options.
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
#[command(
    override_usage = "dwcp fetch [OPTIONS] <PEER:SRC>... <DEST>\n       dwcp fetch [OPTIONS] @<DATASET> <DEST>"
)]
pub(crate) struct Fetch {
    /// PEER:SRC: peer and remote path, such as berlin:/srv/data or berlin:EXPORT/subdir; all sources must be on the
    /// same peer. DEST (last): a local directory, a new name for a single source (append / for a directory), or - to
    /// write one file to standard output
    #[arg(required = true, value_name = "PEER:SRC|DEST", value_hint = clap::ValueHint::AnyPath)]
    pub(crate) places: Vec<OsString>,
    /// For a data set: stop waiting after this time, and exit with 10; the fetch continues
    #[arg(long, value_name = "DURATION", conflicts_with = "detach", value_parser = crate::units::parse_duration)]
    pub(crate) max_wait: Option<std::time::Duration>,
    #[command(flatten)]
    pub(crate) job: Job,
}

/// Options common to `send` and `fetch`.
#[derive(Debug, Args)]
pub(crate) struct Job {
    /// Number of lanes, 1 to 1024 [default: as configured]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) streams: Option<u16>,
    /// Deadline, in local time: 06:00, 'tomorrow 6am', '2026-12-27 06:00', or a duration such as 90m. Reports whether
    /// it is feasible, and gives the transfer the bandwidth that it needs. A late transfer continues. With --dry-run, only
    /// prints the verdict
    #[arg(long, visible_alias = "deadline", value_name = "WHEN", value_parser = crate::deadline::parse)]
    pub(crate) by: Option<dwcp_api::Timestamp>,
    /// Priority relative to the other transfers that share a link; `dwcp transfers priority` changes it
    #[arg(long, value_name = "PRIORITY", default_value = "normal", value_parser = priority_parser())]
    pub(crate) priority: Priority,
    /// Bandwidth limit: a rate such as 10Mbps, or a schedule such as '08:00,10Mbps 18:00,off'. Without a unit, 100000
    /// means bit/s and 10M means Mbit/s, unlike in `dwcp sync` and rsync. `dwcp transfers limit` changes it
    #[arg(long, value_name = "RATE|SCHEDULE", default_value = "", hide_default_value = true)]
    pub(crate) bwlimit: String,
    /// If a transfer with this KEY already exists, follow it instead of starting another. Up to 64 letters, digits,
    /// `-`, `_` or `.`, such as nightly-2026-11-21
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
    /// Print the transfer ID and exit; the transfer continues in the daemon
    #[arg(long, conflicts_with_all = ["progress", "cancel_on_interrupt"])]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) following: Following,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<SEND>,
}

/// Options for following a transfer.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Following {
    /// How to show progress
    #[arg(long, value_enum, default_value_t = Progress::Auto)]
    pub(crate) progress: Progress,
    /// Cancel the transfer on Ctrl-C or SIGTERM instead of leaving it running
    #[arg(long)]
    pub(crate) cancel_on_interrupt: bool,
    /// Exit with 9 if the deadline is missed. `send` and `fetch` also cancel a new transfer whose deadline is
    /// infeasible, and exit with 5
    #[arg(long)]
    pub(crate) strict_deadline: bool,
}

/// How progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Progress {
    /// A bar on a terminal, otherwise lines; nothing with --json
    Auto,
    /// A bar on stderr
    Bar,
    /// A line on stderr every second if there is a change, otherwise every minute
    Line,
    /// A line of JSON on stdout for each update
    Json,
    /// No progress output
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

/// Subcommands of `transfers`.
#[derive(Debug, Subcommand)]
pub(crate) enum TransfersCommand {
    /// List transfers, newest first (the default)
    List(TransfersList),
    /// Show one transfer
    Show {
        /// Transfer ID, or in-NUMBER for a transfer that a peer started
        #[arg(value_parser = AnyTransferId::parse)]
        id: AnyTransferId,
    },
    /// Cancel a transfer
    Cancel {
        /// Transfer ID
        id: TransferId,
    },
    /// Follow a transfer until it finishes
    Follow {
        /// Transfer ID
        id: TransferId,
        #[command(flatten)]
        following: Following,
    },
    #[command(flatten)]
    Change(ChangeTransfer),
}

/// The subcommands of `transfers` that also exist at the top level.
#[derive(Debug, Subcommand)]
pub(crate) enum ChangeTransfer {
    /// Pause a transfer; data already received is kept
    Pause {
        /// Transfer ID
        id: TransferId,
    },
    /// Resume a paused transfer
    Resume {
        /// Transfer ID
        id: TransferId,
    },
    /// Change the priority of a transfer, even while it runs
    Priority {
        /// Transfer ID
        id: TransferId,
        /// Priority relative to other transfers with the same peer
        #[arg(value_parser = priority_parser())]
        priority: Priority,
    },
    /// Limit the bandwidth of a transfer, even while it runs
    Limit {
        /// Transfer ID
        id: TransferId,
        /// Rate or schedule, such as 10Mbps, 'mon-fri@08:00,10Mbps mon-fri@18:00,off', or off. Without a unit,
        /// 10M means Mbit/s
        #[arg(value_name = "RATE|SCHEDULE")]
        limit: String,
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
    /// Only transfers that peers started on this node
    #[arg(long)]
    pub(crate) incoming: bool,
    /// Only transfers in this state
    #[arg(long, value_name = "STATE", value_parser = state_parser())]
    pub(crate) state: Option<TransferState>,
    /// Only transfers with this peer
    #[arg(long, value_name = "NAME")]
    pub(crate) peer: Option<String>,
    /// Maximum number of transfers
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(TransferQuery::LIMIT_MAX)))]
    pub(crate) limit: Option<u16>,
    /// Continue from the "next_cursor" of the previous page
    #[arg(long)]
    pub(crate) cursor: Option<String>,
}

fn state_parser() -> impl TypedValueParser<Value = TransferState> {
    PossibleValuesParser::new(TransferState::ALL.map(TransferState::name)).map(|name| {
        // The preceding parser accepts only valid names.
        TransferState::ALL.into_iter().find(|state| state.name() == name).unwrap_or(TransferState::Queued)
    })
}
