//! Arguments of `cluster`.
use clap::{Args, Subcommand, ValueEnum};

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Create a cluster with this node as its only member
    Init(ClusterSelf),
    /// Join a cluster through the member that issued a join token
    Join {
        /// Cluster address of that member, as printed by `dwcp cluster token`
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// Join token
        #[arg(long)]
        token: String,
        #[command(flatten)]
        node: ClusterSelf,
    },
    /// Leave the cluster
    Leave {
        /// Leave without consensus; use this if the cluster has no quorum or this node's cluster state is damaged
        #[arg(long)]
        force: bool,
    },
    /// Remove another member that is permanently down or proven Byzantine
    Remove {
        /// Member name
        node: String,
    },
    /// List the members
    List,
    /// Show the state of each member as learned by gossip; needs no quorum
    State,
    /// Issue a join token, valid for one node, at this member, for one hour
    Token,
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

/// How this node presents itself to a cluster.
#[derive(Debug, Args)]
pub(crate) struct ClusterSelf {
    /// Member name [default: node.name, else the host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_id: Option<String>,
    /// Address advertised to other members, such as paris.example.net:6000 [default: consensus.address, else
    /// consensus.listen or this host's only address, if reachable]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) address: Option<String>,
    /// Region of this node; informational only
    #[arg(long)]
    pub(crate) region: Option<String>,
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
