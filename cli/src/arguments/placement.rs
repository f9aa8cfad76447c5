//! Arguments of `store`, `datasets`, `rebalance` and `cluster evacuate`.
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueHint};
use dwcp_abi::options::STORE;
use dwcp_api::{Priority, RebalanceStrategy, Spread, Timestamp};
use dwcp_config::MemberSelector;
use dwcp_rsync::RsyncOptions;
use dwcp_terminal::priority::priority_parser;

use super::transfers::Progress;
use crate::units::parse_age;

/// Arguments of `store`.
#[derive(Debug, Args)]
pub(crate) struct Store {
    /// Local file or directory
    #[arg(value_hint = ValueHint::AnyPath)]
    pub(crate) path: OsString,
    /// Name of the new data set, as used in `dwcp fetch @NAME`
    #[arg(long)]
    pub(crate) name: String,
    /// Members that may hold copies: all, names, or terms that must all hold such as region=eu
    /// [default: the members that have a pool now]
    #[arg(long = "where", value_name = "SELECTOR")]
    pub(crate) holders: Option<MemberSelector>,
    /// Number of copies
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(crate) copies: u8,
    /// What must differ between the holders
    #[arg(long, value_name = "DOMAIN", default_value = "node", value_parser = spread_parser())]
    pub(crate) spread: Spread,
    /// Members that may fetch it [default: only this node]
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) readers: Option<MemberSelector>,
    /// Delete all copies after this time, such as 30d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(crate) lifetime: Option<Duration>,
    /// Deadline of the first copies, as in `dwcp replicate`
    #[arg(long, visible_alias = "deadline", value_name = "WHEN", value_parser = crate::deadline::parse)]
    pub(crate) by: Option<Timestamp>,
    /// Store it even if the deadline cannot be promised
    #[arg(long, requires = "by")]
    pub(crate) best_effort: bool,
    /// Priority relative to the other orders and transfers that share a link
    #[arg(long, value_name = "PRIORITY", default_value = "normal", value_parser = priority_parser())]
    pub(crate) priority: Priority,
    /// Limit the rate at which the first copies are sent, as in `dwcp replicate`
    #[arg(long, value_name = "RATE|SCHEDULE", value_parser = crate::bwlimit::parse_with_units, conflicts_with = "by")]
    pub(crate) bwlimit: Option<String>,
    /// Exit once the first copies are in transfer
    #[arg(long, conflicts_with = "progress")]
    pub(crate) detach: bool,
    /// Stop waiting after this time, and exit with 10; the copies are still made
    #[arg(long, value_name = "DURATION", conflicts_with = "detach", value_parser = crate::units::parse_duration)]
    pub(crate) max_wait: Option<Duration>,
    /// How to show progress
    #[arg(long, value_enum, default_value_t = Progress::Auto)]
    pub(crate) progress: Progress,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<STORE>,
}

/// Subcommands of `datasets`.
#[derive(Debug, Subcommand)]
pub(crate) enum Datasets {
    /// List the cluster's data sets, those that lack copies first (the default)
    List,
    /// Show one data set, with a row for each copy
    Show {
        /// Name of the data set
        name: String,
    },
    /// Have every holder read its whole copy and check it; damaged copies are then repaired
    Verify {
        /// Names of the data sets [default: all]
        names: Vec<String>,
    },
    /// Change a data set's rule; its holders then add, move or delete copies
    Change(ChangeDataset),
    /// Remove a data set and delete all its copies
    Remove {
        /// Name of the data set
        name: String,
        /// The cluster's owner key, to remove a data set that another member stored [default: this node's copy, if any]
        #[arg(long, value_name = "FILE")]
        owner_key: Option<PathBuf>,
    },
    /// List the members' pools with their fill
    Pools,
    /// List again the data sets that pools hold but the cluster does not know, such as after a loss of its state
    Rescan,
}

/// Arguments of `datasets change`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp datasets change <NAME> <OPTION>...")]
#[command(group = clap::ArgGroup::new("rule").required(true).multiple(true))]
pub(crate) struct ChangeDataset {
    /// Name of the data set
    pub(crate) name: String,
    /// Members that may hold copies, as in `dwcp store`
    #[arg(long = "where", group = "rule", value_name = "SELECTOR")]
    pub(crate) holders: Option<MemberSelector>,
    /// Number of copies
    #[arg(long, group = "rule", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(crate) copies: Option<u8>,
    /// What must differ between the holders
    #[arg(long, group = "rule", value_name = "DOMAIN", value_parser = spread_parser())]
    pub(crate) spread: Option<Spread>,
    /// Members that may fetch it, in addition to its author
    #[arg(long, group = "rule", value_name = "SELECTOR")]
    pub(crate) readers: Option<MemberSelector>,
    /// Let only its author fetch it
    #[arg(long, group = "rule", conflicts_with = "readers")]
    pub(crate) no_readers: bool,
    /// Delete all copies after this time from now, such as 30d
    #[arg(long, group = "rule", value_name = "DURATION", value_parser = parse_age)]
    pub(crate) lifetime: Option<Duration>,
    /// Keep the copies until the data set is removed
    #[arg(long, group = "rule", conflicts_with = "lifetime")]
    pub(crate) no_lifetime: bool,
    /// The cluster's owner key, to change a data set that another member stored [default: this node's copy, if any]
    #[arg(long, value_name = "FILE")]
    pub(crate) owner_key: Option<PathBuf>,
}

/// Arguments of `rebalance`.
#[derive(Debug, Args)]
pub(crate) struct Rebalance {
    /// least-loaded evens out the fill of the pools; spread uses as many regions and sites as possible; locality
    /// moves copies to the regions and sites of their readers
    #[arg(long, default_value = "least-loaded", value_parser = strategy_parser())]
    pub(crate) strategy: RebalanceStrategy,
    /// Print the plan, but move nothing
    #[arg(long, short = 'n')]
    pub(crate) dry_run: bool,
    /// Exit once the moves have been handed to the holders
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) detach: bool,
}

/// Arguments of `cluster evacuate`.
#[derive(Debug, Args)]
pub(crate) struct Evacuate {
    /// Member name
    pub(crate) node: String,
    /// End the evacuation, so that the pool keeps and takes copies again
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Exit once the evacuation has begun
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) detach: bool,
}

fn spread_parser() -> impl TypedValueParser<Value = Spread> {
    PossibleValuesParser::new(["node", "site", "region"]).map(|word| match word.as_str() {
        "site" => Spread::Site,
        "region" => Spread::Region,
        _ => Spread::Node,
    })
}

fn strategy_parser() -> impl TypedValueParser<Value = RebalanceStrategy> {
    PossibleValuesParser::new(["least-loaded", "spread", "locality"]).map(|word| match word.as_str() {
        "spread" => RebalanceStrategy::Spread,
        "locality" => RebalanceStrategy::Locality,
        _ => RebalanceStrategy::LeastLoaded,
    })
}
