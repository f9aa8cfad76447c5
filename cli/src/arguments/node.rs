//! Arguments of the commands that inspect the node or wait for it.
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};
use dwcp_api::EventQuery;

use super::StateDirectory;
use crate::units::parse_duration;

/// Arguments of `top`.
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Refresh interval
    #[arg(short, long, value_name = "DURATION", value_parser = parse_duration, default_value = "1s")]
    pub(crate) interval: Duration,
    /// Exit after N refreshes
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) count: Option<u32>,
    /// Start with the view of the cluster; f switches between the views
    #[arg(long)]
    pub(crate) fleet: bool,
}

/// Arguments of `stats`.
#[derive(Debug, Args)]
pub(crate) struct Stats {
    /// Statistics to show [default: all counters]
    pub(crate) subject: Option<StatsSubject>,
    /// Show all details of the subject
    #[arg(long, requires = "subject")]
    pub(crate) detailed: bool,
}

/// Subjects of `stats`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum StatsSubject {
    /// All counters of lanes, chunks and bytes (the default)
    Transport,
    /// Codecs and deltas
    Compression,
    /// Bandwidth forecasts and their scores
    Prediction,
    /// Gossip between cluster members
    #[value(alias = "sync")]
    Gossip,
    /// Cluster consensus
    Consensus,
    /// Deadlines, and how the uplink is shared
    #[value(alias = "placement")]
    Deadlines,
}

/// Arguments of `status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    /// Refresh every 2s, or at the given interval
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "2s", value_parser = parse_duration)]
    pub(crate) watch: Option<Duration>,
    /// Show the cluster instead, like `dwcp fleet --all`; the exit code then does not depend on health
    #[arg(long, conflicts_with = "watch")]
    pub(crate) fleet: bool,
}

/// Arguments of `history`.
#[derive(Debug, Args)]
pub(crate) struct History {
    /// What to show
    #[arg(value_enum, default_value_t = HistorySubject::Performance)]
    pub(crate) subject: HistorySubject,
    /// How far back to go, such as 2h, 1w, yesterday or 2026-12-25 [default: 1 day of performance, 30 days of
    /// allocations]
    #[arg(long, value_name = "WHEN", value_parser = crate::deadline::parse_since)]
    pub(crate) since: Option<Duration>,
    /// Maximum number of rows of performance history
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1440))]
    pub(crate) points: Option<u16>,
}

/// Subjects of `history`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum HistorySubject {
    /// Throughput, latency, errors, ratio and lanes
    Performance,
    /// Changes to the rates and lanes of the node, its peers and its classes
    Allocations,
}

/// Arguments of `flows`.
#[derive(Debug, Args)]
pub(crate) struct Flows {
    /// Show the busiest first and refresh every 2s, or at the given interval
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "2s", value_parser = parse_duration)]
    pub(crate) top: Option<Duration>,
    /// Include closed connections
    #[arg(long)]
    pub(crate) all: bool,
    /// Only connections of this traffic class
    #[arg(long, value_name = "CLASS", value_parser = PossibleValuesParser::new(["bulk", "tunnel", "control", "consensus"]))]
    pub(crate) class: Option<String>,
}

/// Subcommands of `debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum Debug {
    /// Show eBPF programs, maps, attachments and pins, and the verifier log of a rejected program
    Ebpf,
    /// Check a transport's devices, addresses, modules and limits; exits 1 if it is unusable
    Transport(DebugTransport),
    /// Show chunk latency by stage; 1 in 16 chunks in each direction is always timed
    Latency(DebugLatency),
    /// Show the consensus state; exits 1 if the cluster cannot reach consensus
    Consensus,
}

/// Arguments of `debug latency`.
#[derive(Debug, Args)]
pub(crate) struct DebugLatency {
    /// Also show the stages of each recent chunk
    #[arg(long)]
    pub(crate) trace: bool,
    /// Only chunks of this transfer or peer
    #[arg(value_name = "JOB|PEER")]
    pub(crate) subject: Option<String>,
}

/// Arguments of `debug transport`.
#[derive(Debug, Args)]
pub(crate) struct DebugTransport {
    /// Transport to check
    #[arg(long, value_enum)]
    pub(crate) mode: TransportMode,
}

/// Transports that `debug transport` can check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TransportMode {
    /// RDMA queue pairs
    Rdma,
}

/// Arguments of `doctor`.
#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Configuration file to check [default: $DWCP_CONFIG, then /etc/dwcp]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) state: StateDirectory,
    /// Also check that this host meets the requirements of a role
    #[arg(long, value_enum)]
    pub(crate) role: Option<HostRole>,
    /// Fail if the host is too small for its role
    #[arg(long, requires = "role")]
    pub(crate) strict: bool,
}

/// Host roles and their minimum sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum HostRole {
    /// 4 cores, 8 GiB, 100 GiB of disk, 1 Gbit/s
    Edge,
    /// 8 cores, 16 GiB, 100 GiB of disk
    Manager,
    /// 16 cores, 32 GiB, 500 GiB of disk, 10 Gbit/s
    Consensus,
    /// 8 cores, 16 GiB, 50 GiB of disk
    Ml,
}

impl HostRole {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Manager => "manager",
            Self::Consensus => "consensus",
            Self::Ml => "ml",
        }
    }
}

/// Subcommands of `circuit-breaker`.
#[derive(Debug, Subcommand)]
pub(crate) enum CircuitBreaker {
    /// Show the breakers of the node and of each peer (the default)
    #[command(visible_alias = "list")]
    State,
    /// Close all breakers so that waiting transfers resume
    Reset {
        /// Close only the breaker of this peer
        #[arg(long, value_name = "PEER")]
        peer: Option<String>,
    },
}

/// Arguments of `report`.
#[derive(Debug, Args)]
pub(crate) struct Report {
    /// Replace all names, addresses, paths and messages with placeholders
    #[arg(long)]
    pub(crate) redact: bool,
    /// Output file [default: dwcp-report.tar]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
}

/// Arguments of `events` and `logs`.
#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Keep printing new entries until Ctrl-C
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show the newest N entries [default: 100]
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(EventQuery::LIMIT_MAX)))]
    pub(crate) lines: Option<u16>,
    /// Only entries of this component, such as health, jobs, link, breaker
    #[arg(long, value_name = "NAME")]
    pub(crate) component: Option<String>,
    /// Only entries of this severity or higher
    #[arg(long, value_enum)]
    pub(crate) level: Option<Level>,
}

/// Severity of an event or log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Level {
    Trace,
    Debug,
    Info,
    Warn,
    Error,
}

impl Level {
    /// Whether a line with the level `name` is shown. Unknown levels are always shown.
    pub(crate) fn takes(self, name: &str) -> bool {
        Self::from_str(name, true).map_or(true, |level| level >= self)
    }
}

/// States that `wait` can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WaitFor {
    /// The node accepts transfers
    Ready,
    /// Both daemons work, even if the node is disabled or draining
    Started,
    /// No transfer is active, and none will start
    Drained,
    /// Neither daemon is running
    Stopped,
}

impl WaitFor {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Started => "started",
            Self::Drained => "drained",
            Self::Stopped => "stopped",
        }
    }
}
