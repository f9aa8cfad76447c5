//! Arguments of `copy`, `replicate` and `orders`.
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use dwcp_abi::options::COPY;
use dwcp_api::{OnMiss, OrderQuery, OrderState, Priority, Timestamp};
use dwcp_rsync::RsyncOptions;
use dwcp_terminal::priority::priority_parser;

use super::releases::{HEADING, NewRelease};
use super::transfers::Following;
use crate::units::parse_duration;

/// Arguments of `copy`.
#[derive(Debug, Args)]
pub(crate) struct CopyOrder {
    /// Member and path to copy from, such as paris:builds/a.img
    #[arg(value_name = "MEMBER:SRC")]
    pub(crate) source: OsString,
    /// Member and path to copy to, such as tokyo:data/
    #[arg(value_name = "MEMBER:DEST")]
    pub(crate) destination: OsString,
    #[command(flatten)]
    pub(crate) options: OrderOptions,
}

/// Arguments of `replicate`.
#[derive(Debug, Args)]
pub(crate) struct Replicate {
    /// Member and path to copy from, such as paris:builds/v42
    #[arg(value_name = "MEMBER:SRC")]
    pub(crate) source: OsString,
    /// Receivers: all, names such as lyon,tokyo, or terms that must all hold such as tier=edge,region=eu
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) to: String,
    /// Destination at each receiver, such as data/ for the export `data`
    #[arg(long, value_name = "PATH")]
    pub(crate) into: String,
    /// Stay in force until cancelled or replaced: members that join, return or are selected later get the data too
    #[arg(long, conflicts_with = "by")]
    pub(crate) keep: bool,
    /// As --keep, and send each change of the source; run it on the source
    #[arg(long, conflicts_with = "by")]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) options: OrderOptions,
}

/// Options common to `copy` and `replicate`.
#[derive(Debug, Args)]
pub(crate) struct OrderOptions {
    /// Deadline, in local time: 06:00, 'tomorrow 6am', '2026-12-27 06:00', or a duration such as 90m. The order is
    /// refused unless the deadline can be promised
    #[arg(long, visible_alias = "deadline", value_name = "WHEN", value_parser = crate::deadline::parse, conflicts_with = "bwlimit")]
    pub(crate) by: Option<Timestamp>,
    /// Accept the order even if its deadline cannot be promised
    #[arg(long, requires = "by")]
    pub(crate) best_effort: bool,
    /// What happens when the deadline passes [default: continue]
    #[arg(long, value_name = "ACTION", requires = "by", value_parser = on_miss_parser())]
    pub(crate) on_miss: Option<OnMiss>,
    /// Send deltas against this earlier version at the receivers, such as data/releases/41 [default: derived from
    /// earlier orders]
    #[arg(long, value_name = "PATH", conflicts_with = "atomic")]
    pub(crate) base: Option<String>,
    /// Build the new tree beside the old one and switch in one step. With --keep, this is `dwcp releases create`
    #[arg(long)]
    pub(crate) atomic: bool,
    #[command(flatten)]
    pub(crate) delivery: Delivery,
}

/// Options common to `copy`, `replicate` and `releases create`.
#[derive(Debug, Args)]
pub(crate) struct Delivery {
    /// Priority relative to the other orders and transfers that share a link
    #[arg(long, value_name = "PRIORITY", default_value = "normal", value_parser = priority_parser())]
    pub(crate) priority: Priority,
    /// No site switches until this share of them has the whole tree: all, or a percentage such as 80%
    #[arg(long, value_name = "SHARE", help_heading = HEADING, value_parser = parse_share)]
    pub(crate) ready: Option<u8>,
    #[command(flatten)]
    pub(crate) release: NewRelease,
    /// Limit the rate at which each participant sends: a rate with its unit, such as 10Mbps, or a schedule such as
    /// '08:00,10Mbps 18:00,off'
    #[arg(long, value_name = "RATE|SCHEDULE", value_parser = crate::bwlimit::parse_with_units)]
    pub(crate) bwlimit: Option<String>,
    /// If this node has already submitted an order with this KEY, follow it instead of submitting another. Up to 64
    /// letters, digits, `-`, `_` or `.`
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
    #[command(flatten)]
    pub(crate) submission: Submission,
    #[command(flatten)]
    pub(crate) rsync: RsyncOptions<COPY>,
}

/// What a command does after it has submitted an order.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Submission {
    /// Print the order's ID and exit; the order continues in the cluster
    #[arg(long, conflicts_with_all = ["progress", "cancel_on_interrupt", "succeed_at", "max_wait"])]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) following: OrderFollowing,
}

/// Options for following an order.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct OrderFollowing {
    /// Exit with 0 once this share of the receivers is done, such as 90%; the order continues
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    pub(crate) succeed_at: Option<u8>,
    /// Stop waiting after this time, and exit with 10; the order continues
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) max_wait: Option<Duration>,
    #[command(flatten)]
    pub(crate) common: Following,
}

/// Arguments of `orders`.
#[derive(Debug, Args)]
pub(crate) struct Orders {
    #[command(subcommand)]
    pub(crate) command: Option<OrdersCommand>,
    #[command(flatten)]
    pub(crate) list: OrdersList,
}

/// Subcommands of `orders`.
#[derive(Debug, Subcommand)]
pub(crate) enum OrdersCommand {
    /// List the cluster's orders, unfinished ones first (the default)
    List(OrdersList),
    /// Show one order, with a row for each participant
    Show {
        /// Order ID
        id: u64,
    },
    /// Show the link that limits an unfinished order, its partners, and the orders that go first
    Explain {
        /// Order ID
        id: u64,
    },
    /// Follow an order until it ends
    Follow {
        /// Order ID
        id: u64,
        #[command(flatten)]
        following: OrderFollowing,
    },
    /// Change the priority or the deadline of an order
    Change(ChangeOrder),
    /// Pause an order; data already received is kept
    Pause(OwnedOrder),
    /// Resume a paused order
    Resume(OwnedOrder),
    /// Cancel an order, or end a standing order; completed files stay at the receivers
    Cancel(OwnedOrder),
    /// Run an order again at the receivers at which it has failed
    Retry(FollowUp),
    /// Return the receivers of an order with --atomic to their previous release
    Revert(FollowUp),
    /// End this node's part of an order, even without a quorum; the other participants continue
    Withdraw {
        /// Order ID
        id: u64,
    },
}

/// Arguments of `orders retry` and `orders revert`.
#[derive(Debug, Args)]
pub(crate) struct FollowUp {
    /// Order ID
    pub(crate) id: u64,
    #[command(flatten)]
    pub(crate) submission: Submission,
}

/// An order to change, and the authority to do so.
#[derive(Debug, Args)]
pub(crate) struct OwnedOrder {
    /// Order ID
    pub(crate) id: u64,
    /// The cluster's owner key, to change an order that another member submitted [default: this node's copy, if any]
    #[arg(long, value_name = "FILE")]
    pub(crate) owner_key: Option<PathBuf>,
}

/// Arguments of `orders change`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp orders change <ID> <OPTION>...")]
#[command(group = clap::ArgGroup::new("terms").required(true).multiple(true))]
pub(crate) struct ChangeOrder {
    #[command(flatten)]
    pub(crate) order: OwnedOrder,
    /// New priority
    #[arg(long, group = "terms", value_name = "PRIORITY", value_parser = priority_parser())]
    pub(crate) priority: Option<Priority>,
    /// New deadline, as in `dwcp replicate`
    #[arg(long, group = "terms", visible_alias = "deadline", value_name = "WHEN", value_parser = crate::deadline::parse)]
    pub(crate) by: Option<Timestamp>,
    /// Remove the deadline
    #[arg(long, group = "terms", conflicts_with = "by")]
    pub(crate) no_deadline: bool,
    /// Accept the new deadline even if it cannot be promised
    #[arg(long, requires = "by")]
    pub(crate) best_effort: bool,
    /// What happens when the deadline passes
    #[arg(long, group = "terms", value_name = "ACTION", value_parser = on_miss_parser())]
    pub(crate) on_miss: Option<OnMiss>,
}

/// Which orders to list.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct OrdersList {
    /// Only orders in this state
    #[arg(long, value_name = "STATE", value_parser = state_parser())]
    pub(crate) state: Option<OrderState>,
    /// Only orders in which this member is a source or a receiver
    #[arg(long, value_name = "NAME")]
    pub(crate) member: Option<String>,
    /// Only orders in which this node is a source or a receiver
    #[arg(long)]
    pub(crate) local: bool,
    /// Only orders that were submitted with this idempotency key
    #[arg(long, value_name = "KEY", conflicts_with = "limit")]
    pub(crate) key: Option<String>,
    /// Maximum number of orders [default: 50]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(OrderQuery::LIMIT_MAX)))]
    pub(crate) limit: Option<u16>,
}

fn parse_share(text: &str) -> Result<u8, &'static str> {
    let percent =
        if text == "all" { Some(100) } else { text.strip_suffix('%').and_then(|number| number.parse().ok()) };
    percent
        .filter(|percent| (1..=100).contains(percent))
        .ok_or("expected `all`, or a percentage from 1% to 100%")
}

fn on_miss_parser() -> impl TypedValueParser<Value = OnMiss> {
    let parse = |name: String| if name == "cancel" { OnMiss::Cancel } else { OnMiss::Continue };
    PossibleValuesParser::new(["continue", "cancel"]).map(parse)
}

fn state_parser() -> impl TypedValueParser<Value = OrderState> {
    PossibleValuesParser::new(OrderState::ALL.map(OrderState::name)).map(|name| {
        // The preceding parser accepts only valid names.
        OrderState::ALL.into_iter().find(|state| state.name() == name).unwrap_or(OrderState::Running)
    })
}
