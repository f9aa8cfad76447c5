//! Arguments of `baseline`.
use std::time::Duration;

use clap::{Args, Subcommand};
use dwcp_config::ByteSize;

use crate::units::parse_age;

/// Subcommands of `baseline`.
#[derive(Debug, Subcommand)]
pub(crate) enum Baseline {
    /// List stored versions by file, most recently used first (the default)
    List,
    /// Delete the versions that match all given conditions, least recently used first
    Prune(Prune),
}

/// Arguments of `baseline prune`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp baseline prune <PATH|OPTION>...")]
#[group(required = true, multiple = true)]
pub(crate) struct Prune {
    /// Only versions of this file, or of files under this directory
    #[arg(value_hint = clap::ValueHint::AnyPath)]
    pub(crate) path: Option<String>,
    /// Only versions unused for this long, such as 720h
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(crate) unused: Option<Duration>,
    /// Stop once the remaining versions fit in this size, such as 1GiB
    #[arg(long, value_name = "SIZE", value_parser = dwcp_config::parse_size)]
    pub(crate) keep: Option<ByteSize>,
    /// Delete all versions
    #[arg(long, conflicts_with_all = ["path", "unused", "keep"])]
    pub(crate) all: bool,
}
