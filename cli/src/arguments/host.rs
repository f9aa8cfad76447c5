//! Arguments of the commands that need no daemon: `tune`, `compress`, `bench`.
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::StateDirectory;

/// Subcommands of `compress`.
#[derive(Debug, Subcommand)]
pub(crate) enum Compress {
    /// Measure the ratio and speed of each codec on a local file or directory
    Analyze(Analyze),
}

/// Subcommands of `bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Benchmark the kernel's I/O methods and show which ones the dataplane uses
    Io {
        #[command(flatten)]
        state: StateDirectory,
    },
}

/// Arguments of `compress analyze`.
#[derive(Debug, Args)]
pub(crate) struct Analyze {
    /// File or directory; only the first 64 MiB are analyzed
    #[arg(value_hint = clap::ValueHint::AnyPath)]
    pub(crate) path: PathBuf,
    /// Also measure a delta against this file, as if the receiver had it; PATH must be a file
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(crate) baseline: Option<PathBuf>,
}

/// Arguments of `tune`.
#[derive(Debug, Args)]
pub(crate) struct Tune {
    /// Show the proposed changes and their reasons (the default)
    #[arg(long, conflicts_with_all = ["apply", "revert"])]
    pub(crate) plan: bool,
    /// Apply the changes and save the previous values
    #[arg(long, conflicts_with = "revert")]
    pub(crate) apply: bool,
    /// Restore the previous values
    #[arg(long)]
    pub(crate) revert: bool,
    /// Only steps of these kinds
    #[arg(long, value_enum, value_name = "KIND", value_delimiter = ',')]
    pub(crate) only: Vec<TuneKind>,
    /// Network interfaces to tune [default: all that have a device and are up]
    #[arg(long, value_name = "NAME")]
    pub(crate) interface: Vec<String>,
    /// The configuration to tune for [default: the running node's, then $DWCP_CONFIG, then /etc/dwcp]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) state: StateDirectory,
}

/// Category of a step of `tune`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TuneKind {
    /// Kernel parameters
    Sysctl,
    /// Hugepages for the dataplane's buffers
    Hugepages,
    /// The fq qdisc, which enforces departure times
    Fq,
    /// IRQ affinity of NICs
    Irq,
    /// Mapping of cores to transmit queues
    Xps,
    /// Ring sizes of NICs
    Rings,
    /// Cores reserved for the dataplane
    Cpus,
}

impl TuneKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sysctl => "sysctl",
            Self::Hugepages => "hugepages",
            Self::Fq => "fq",
            Self::Irq => "irq",
            Self::Xps => "xps",
            Self::Rings => "rings",
            Self::Cpus => "cpus",
        }
    }
}
