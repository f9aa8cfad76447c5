//! Arguments of `cluster`.
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use dwcp_config::{CLUSTER_PORT, Identity, OwnerKey};

use super::address_parser;
use crate::units::parse_duration;

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Create a cluster with this node as its only member, and its owner key
    Init(ClusterInit),
    /// Print invitations, each of which admits one node
    ///
    /// Without options, a member that does not have the owner key prints a token that is valid only at that member.
    /// If the cluster has an owner key, that token only readmits a member that has lost its records.
    Token(ClusterTokens),
    /// Join a cluster, or bring another node into this node's cluster
    ///
    /// On the new node, pass --token, or --peer and --owner-key. On a member, pass the new node's --address: that node
    /// joins by itself if its fleet.expect names the owner key, and otherwise this prints the command to run there.
    Join(ClusterJoin),
    /// Create or join a cluster with a shared owner key, unattended; does nothing on a member
    Bootstrap {
        /// Cluster addresses of nodes that vote; the first one creates the cluster if no other answers
        #[arg(required = true, value_name = "HOST:PORT", value_parser = address_parser(CLUSTER_PORT))]
        seeds: Vec<String>,
        #[command(flatten)]
        key: OwnerKeyOption,
    },
    /// Show the members with their roles, sites, regions and labels; needs no quorum
    Status,
    /// Change a member's labels, site or region
    Label(ClusterLabel),
    /// Make a member a voter, which counts towards the quorum; needs the owner key
    Promote(ClusterRole),
    /// Make a member a non-voter, which may be offline at any time; needs the owner key
    Demote(ClusterRole),
    /// Show, create or approve the owner key, which signs invitations, removals and labels
    #[command(subcommand)]
    OwnerKey(OwnerKeyCommand),
    /// Delete the orders and other records that former members have left
    Purge {
        /// Also delete the records of their data sets
        #[arg(long)]
        datasets: bool,
        #[command(flatten)]
        key: OwnerKeyOption,
    },
    /// Restore the cluster after its only voter was lost or has returned to a snapshot; needs the owner key
    ///
    /// Run this on that voter, or on a new machine that has its identity.pem and its address. The members supply the
    /// cluster's records, and need no command.
    Restore {
        /// Longest wait for the members, up to 9m [default: 30s]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        wait: Option<Duration>,
        /// Use this member's records, even if others may have newer ones
        #[arg(long, value_name = "NAME")]
        from: Option<String>,
        #[command(flatten)]
        key: OwnerKeyOption,
    },
    /// Move all copies of data sets off a member, and keep new ones away from it
    Evacuate(super::Evacuate),
    /// Leave the cluster, unless this node holds the last copy of a data set
    Leave {
        /// Leave without consensus; use this if the cluster has no quorum or this node's cluster state is damaged
        #[arg(long)]
        force: bool,
    },
    /// Remove another member; needs the owner key, or approvals if the cluster has no owner key
    ///
    /// This also ends the standing orders of which that member is the author or the source. The command fails
    /// after the removal if the member keeps a right as a peer of this node, or could return with an unused invitation.
    Remove(ClusterRemove),
    /// List the members with their cluster addresses and votes
    List,
    /// Show the state of each member as learned by gossip; needs no quorum
    State,
    /// Switch the consensus algorithm
    Algorithm {
        /// New algorithm
        #[arg(value_enum)]
        algorithm: AlgorithmName,
    },
    /// Print a value; the read reflects every write that any member has acknowledged
    Get {
        /// Key to read
        key: String,
    },
    /// Set a value on all members
    Set {
        /// Key to set
        key: String,
        /// New value
        value: String,
    },
    /// Remove a value on all members
    Unset {
        /// Key to remove
        key: String,
    },
}

/// Arguments of `cluster init`.
#[derive(Debug, Args)]
pub(crate) struct ClusterInit {
    /// Member name [default: node.name, else the host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_id: Option<String>,
    /// Address advertised to other members, such as paris.example.net:6000 [default: consensus.address, else
    /// consensus.listen or this host's only address, if reachable]
    #[arg(long, value_name = "HOST:PORT", value_parser = address_parser(CLUSTER_PORT))]
    pub(crate) address: Option<String>,
    #[command(flatten)]
    pub(crate) attributes: ClusterAttributeOptions,
    #[command(flatten)]
    pub(crate) key: OwnerKeyOption,
}

/// Arguments of `cluster token`.
#[derive(Debug, Args)]
pub(crate) struct ClusterTokens {
    /// Number of invitations [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u16>,
    /// Lifetime of the invitations, up to 30d [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) expires: Option<Duration>,
    /// Ask the invited node for an export with this name, to which this member may write; see `join --directory`
    #[arg(long, value_name = "NAME")]
    pub(crate) export: Option<String>,
    #[command(flatten)]
    pub(crate) role: ClusterRoleOptions,
    #[command(flatten)]
    pub(crate) attributes: ClusterAttributeOptions,
    #[command(flatten)]
    pub(crate) key: OwnerKeyOption,
}

/// Arguments of `cluster join`.
#[derive(Debug, Args)]
pub(crate) struct ClusterJoin {
    /// Invitation or token from `dwcp cluster token`
    #[arg(long, conflicts_with_all = ["site", "label", "owner_key", "fingerprint", "yes", "voter", "non_voter"])]
    pub(crate) token: Option<String>,
    /// Directory of the export that the invitation asks for; it is created if it is missing
    #[arg(long, value_name = "DIRECTORY", requires = "token", value_hint = clap::ValueHint::DirPath)]
    pub(crate) directory: Option<String>,
    /// Cluster address of a member; needed with --owner-key or a dwcp1- token
    #[arg(long, value_name = "HOST:PORT", value_parser = address_parser(CLUSTER_PORT), conflicts_with_all = ["fingerprint", "yes"])]
    pub(crate) peer: Option<String>,
    /// Name of the new member [default: its node.name, else its host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_id: Option<String>,
    /// On a member: the new node's HTTP address, such as 10.0.1.55:8080. On the new node: the address that it
    /// advertises, such as lyon.example.net:6000 [default: consensus.address, else detected]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) address: Option<String>,
    #[command(flatten)]
    pub(crate) attributes: ClusterAttributeOptions,
    #[command(flatten)]
    pub(crate) key: OwnerKeyOption,
    #[command(flatten)]
    pub(crate) role: ClusterRoleOptions,
    /// On a member: the fingerprint that `dwcp identity` prints on the new node, instead of a prompt
    #[arg(long)]
    pub(crate) fingerprint: Option<Identity>,
    /// On a member: accept the fingerprint that the address reports, without a prompt
    #[arg(long, conflicts_with = "fingerprint")]
    pub(crate) yes: bool,
}

/// Arguments of `cluster promote` and `cluster demote`.
#[derive(Debug, Args)]
pub(crate) struct ClusterRole {
    /// Member name
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) key: OwnerKeyOption,
}

/// The role that a new member gets.
#[derive(Debug, Args)]
pub(crate) struct ClusterRoleOptions {
    /// Make the new member a voter [default: only if the cluster has fewer than three voters]
    #[arg(long)]
    pub(crate) voter: bool,
    /// Make the new member a non-voter, which may be offline at any time
    #[arg(long, conflicts_with = "voter")]
    pub(crate) non_voter: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterRemove {
    /// Member name
    pub(crate) node: String,
    /// Remove the member even if it holds the last copy of a data set; the copy stays on its disk
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) key: OwnerKeyOption,
}

/// Arguments of `cluster label`.
#[derive(Debug, Args)]
#[command(override_usage = "dwcp cluster label <NODE> <KEY=VALUE|OPTION>...")]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct ClusterLabel {
    /// Member name
    pub(crate) node: String,
    /// Labels to set
    #[arg(value_name = "KEY=VALUE", value_parser = parse_label, group = "change")]
    pub(crate) labels: Vec<Label>,
    /// Label to remove; may be repeated
    #[arg(long, value_name = "KEY", group = "change")]
    pub(crate) remove: Vec<String>,
    /// New site; an empty one makes the member a site by itself
    #[arg(long, group = "change")]
    pub(crate) site: Option<String>,
    /// New region; also confirms a region that the member has stated itself
    #[arg(long, group = "change")]
    pub(crate) region: Option<String>,
    #[command(flatten)]
    pub(crate) key: OwnerKeyOption,
}

/// Subcommands of `cluster owner-key`.
#[derive(Debug, Subcommand)]
pub(crate) enum OwnerKeyCommand {
    /// Print the public key, as fleet.expect takes it
    #[command(alias = "list")]
    Show,
    /// Create a key, store it on this node, and propose it to the cluster
    Create {
        /// Replace the current key; without that key, most members must approve
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        key: OwnerKeyOption,
    },
    /// Approve a key that another member has created
    Approve {
        /// The public key that `dwcp cluster owner-key create` printed
        public_key: OwnerKey,
    },
}

/// The attributes that a new member gets. Exports select members by them.
#[derive(Debug, Args)]
pub(crate) struct ClusterAttributeOptions {
    /// Region, such as eu
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Site, shared by the nodes behind one uplink [default: the member's name]
    #[arg(long)]
    pub(crate) site: Option<String>,
    /// Label, such as tier=edge; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) label: Vec<Label>,
}

/// The source of the owner key.
#[derive(Debug, Args)]
pub(crate) struct OwnerKeyOption {
    /// File with the owner key, which the node does not store [default: the key in the node's state directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) owner_key: Option<PathBuf>,
}

/// One label of a member.
#[derive(Debug, Clone)]
pub(crate) struct Label {
    pub(crate) key: String,
    pub(crate) value: String,
}

fn parse_label(text: &str) -> Result<Label, &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as tier=edge")?;
    Ok(Label { key: key.to_owned(), value: value.to_owned() })
}

/// Consensus algorithms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AlgorithmName {
    /// For few nodes and low latency
    Pbft,
    /// For high command throughput
    Bullshark,
    /// For many nodes; a committee of the most trusted ones votes
    Tpbft,
    /// For very many nodes; each sends its votes to a random sample
    Probft,
    /// For crash faults only; does not tolerate Byzantine nodes
    Raft,
}

impl AlgorithmName {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pbft => "pbft",
            Self::Bullshark => "bullshark",
            Self::Tpbft => "tpbft",
            Self::Probft => "probft",
            Self::Raft => "raft",
        }
    }
}
