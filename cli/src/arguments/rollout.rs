//! Arguments of `rollout`.
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::units::parse_duration;

/// Subcommands of `rollout`.
#[derive(Debug, Subcommand)]
pub(crate) enum Rollout {
    /// Let the learned models act on a growing share of the transfers, or apply settings to a growing share of the members
    Start(RolloutStart),
    /// Show the percentage, and compare the canary with the control group
    #[command(visible_alias = "list")]
    Status,
    /// Stay at the current step; a breach still rolls back
    Pause,
    /// Continue after a pause
    Resume,
    /// Go to the next step, once the current one has passed
    Promote {
        /// Do so even if it has not passed
        #[arg(long)]
        force: bool,
    },
    /// Undo the running rollout
    Rollback,
    /// Print the report on a rollout that has ended
    Report {
        /// The rollout's number [default: the last one]
        id: Option<u64>,
    },
}

/// Arguments of `rollout start`.
#[derive(Debug, Args)]
pub(crate) struct RolloutStart {
    /// Settings to roll out; without any, the learned models are rolled out
    #[arg(value_name = "KEY=VALUE", value_parser = super::config::parse_assignment)]
    pub(crate) changes: Vec<(String, String)>,
    /// v3: 10, 50 and 100 % with manual promotion; master: 10, 25, 50 and 100 % automatically
    #[arg(long, value_parser = ["v3", "master"], default_value = "v3")]
    pub(crate) profile: String,
    /// Replace the profile's steps, such as 10:1h,50:1h,100:6h
    #[arg(long, value_name = "PERCENT:DURATION,…")]
    pub(crate) steps: Option<String>,
    /// Promote each step that passes
    #[arg(long, conflicts_with = "manual")]
    pub(crate) auto: bool,
    /// Wait for `dwcp rollout promote` after each step
    #[arg(long)]
    pub(crate) manual: bool,
    /// Time between analyses [default: 30s, or a sixth of the shortest step]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) interval: Option<Duration>,
    /// Transfers that each group needs for a step to pass [default: 100]
    #[arg(long, value_name = "N")]
    pub(crate) min_transfers: Option<u64>,
    /// The cluster's owner key, if this node does not have it
    #[arg(long, value_name = "FILE")]
    pub(crate) owner_key: Option<PathBuf>,
}
