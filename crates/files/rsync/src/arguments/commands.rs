//! Arguments of `sync`, `ls` and `check`.
use std::ffi::OsString;

use clap::{ArgAction, Args};
use dwcp_abi::options::{CHECK, SYNC};
use dwcp_api::Priority;
use dwcp_terminal::priority::priority_parser;
use dwcp_terminal::units::parse_duration;

use super::RsyncOptions;

/// Arguments of `sync`.
#[derive(Debug, Args)]
#[command(
    override_usage = "dwcp sync [OPTIONS] <SRC>... <[USER@]HOST:DEST>
       dwcp sync [OPTIONS] <[USER@]HOST:SRC>... <DEST>
       dwcp sync [OPTIONS] <SRC>... <DEST>
       dwcp sync [OPTIONS] <[[USER@]HOST:]SRC>",
    disable_help_flag = true,
    after_help = "For deadlines, standard input and data sets, use `dwcp send` and `dwcp fetch`.",
    after_long_help = SYNC_AFTER_HELP
)]
pub struct SyncArguments {
    /// The sources, then the destination. HOST is a configured peer if there is one of that name, and otherwise is
    /// reached with ssh; see --route. SRC/ means the contents of SRC. A source without a destination is listed
    #[arg(value_name = "SRC|DEST", value_hint = clap::ValueHint::AnyPath)]
    pub(crate) places: Vec<OsString>,
    /// Bandwidth limit. As in rsync, 1000 means KiB/s and 10M means MiB/s, unlike in `dwcp send`. A rate with its unit,
    /// such as 10Mbps or 10MiB/s, means the same in both, and so does a schedule
    #[arg(
        long,
        value_name = "RATE",
        default_value = "",
        hide_default_value = true,
        overrides_with = "bwlimit"
    )]
    pub(crate) bwlimit: String,
    /// Number of lanes, 1 to 1024 [default: as configured]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) streams: Option<u16>,
    /// Priority relative to the other transfers of a configured node
    #[arg(long, value_name = "PRIORITY", default_value = "normal", value_parser = priority_parser())]
    pub(crate) priority: Priority,
    /// With a configured peer: print the ID and exit, while the node does the work
    #[arg(long)]
    pub(crate) detach: bool,
    /// Keep sending each change of the local sources; with --detach, the node stores the watch
    #[arg(long)]
    pub(crate) watch: bool,
    /// With --watch: the pause between full comparisons, such as 10m, or off [default: 1h]
    #[arg(long, value_name = "DURATION", requires = "watch", value_parser = parse_rescan_interval)]
    pub(crate) rescan_interval: Option<u32>,
    /// Print the version, in a form that callers of rsync understand
    #[arg(short = 'V', long, action = ArgAction::Count)]
    pub(crate) version: u8,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    pub(super) help: Option<bool>,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<SYNC>,
}

/// Arguments of `ls`.
#[derive(Debug, Args)]
pub struct LsArguments {
    /// PEER: lists the exports that this node may use, and PEER:PATH a directory or a file in one. Any other host is
    /// reached with ssh
    #[arg(value_name = "HOST:[PATH]")]
    pub(crate) place: OsString,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<CHECK>,
}

/// Arguments of `check`.
#[derive(Debug, Args)]
pub struct CheckArguments {
    /// A directory or a file, local or as HOST:PATH
    #[arg(value_name = "FIRST", value_hint = clap::ValueHint::AnyPath)]
    pub(crate) first: OsString,
    /// The directory or file to compare it with. At least one of the two is local
    #[arg(value_name = "SECOND", value_hint = clap::ValueHint::AnyPath)]
    pub(crate) second: OsString,
    /// Accept a block device that is larger than the other operand, if it starts with that operand's content
    #[arg(long)]
    pub(crate) allow_larger_device: bool,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<CHECK>,
}

/// Returns whole seconds, and 0 for `off`.
fn parse_rescan_interval(text: &str) -> Result<u32, String> {
    if text == "off" {
        return Ok(0);
    }
    let interval =
        parse_duration(text).map_err(|error| format!("{error}; `off` disables the comparisons"))?;
    let seconds = u32::try_from(interval.as_secs()).unwrap_or(u32::MAX);
    if seconds == 0 { Err("must be at least 1s, or `off`".to_owned()) } else { Ok(seconds) }
}

const SYNC_AFTER_HELP: &str = "\
--no-OPTION undoes an earlier option, as in `-a --no-o`. --timeout gives up if the peer is unreachable for that many \
seconds. An option of rsync that DWCP cannot honour is refused by name.

Exit codes, besides those of `dwcp --help`:
  23 some entries failed   24 source files vanished
  25 --max-delete stopped the deletion   30 timed out
In rsync mode, through a link named rsync, all exit codes are rsync's.";
