//! Arguments of the commands that involve other nodes: `peers`, `exports`, `ping`, `tunnel`.
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{ArgAction, Args, Subcommand, ValueHint};
use dwcp_config::{ByteSize, Identity, MemberSelector, PEER_PORT};

use super::address_parser;
use crate::units::parse_duration;

/// Subcommands of `peers`.
#[derive(Debug, Subcommand)]
pub(crate) enum Peers {
    /// List the peers and their connections
    List,
    /// Print an invitation with which one other node can use a directory
    ///
    /// The invitation is a secret. The node that accepts it gets this directory and nothing else, until you revoke the
    /// invitation. A missing directory is created, unless the access is `read`.
    Invite(NewInvitation),
    /// Accept an invitation, and so become a peer of the node that printed it
    ///
    /// The inviter gets no access to this node.
    Accept(AcceptedInvitation),
    /// List this node's invitations, and who has accepted them
    Invitations,
    /// Revoke an invitation, and the access of the node that has accepted it
    ///
    /// That node cannot return with an invitation that is open now. If it keeps the access in another way, for example as a
    /// member, the command fails and prints how to end that.
    Revoke {
        /// ID of an invitation, or name of a peer, which then loses all exports
        #[arg(value_name = "ID|PEER")]
        invitation: String,
    },
    /// Add a peer by its fingerprint, and print the command to run on it
    Add(NewPeer),
    /// Remove a peer; its transfers wait for up to a day
    ///
    /// The peer also leaves its exports, and its open invitations are cancelled. If it keeps a right as a member, the command
    /// fails and prints how to end that.
    Remove {
        /// Peer name
        name: String,
    },
}

/// Arguments of `peers invite`.
#[derive(Debug, Args)]
pub(crate) struct NewInvitation {
    /// The directory to export
    #[arg(value_hint = ValueHint::DirPath)]
    pub(crate) directory: String,
    /// Whether the invited node may fetch (read), send (write), or both
    #[arg(long, default_value = "read-write", value_parser = PossibleValuesParser::new(["read", "write", "read-write"]))]
    pub(crate) access: String,
    /// Let the node only add and read snapshots, each of which stays at least this long, such as 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "access")]
    pub(crate) append_only: Option<Duration>,
    /// Name of the export, as used in berlin:NAME/subdir [default: the directory's name]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Name that the invited node gets here [default: its own name and the invitation's ID]
    #[arg(long, value_name = "NAME")]
    pub(crate) peer: Option<String>,
    /// Address at which the invited node reaches this one, or up to 4 separated by commas [default: this host's addresses]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub(crate) address: Vec<String>,
    /// Time within which the invitation must be accepted, up to 30d
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    pub(crate) expires: Duration,
}

/// Arguments of `peers accept`.
#[derive(Debug, Args)]
pub(crate) struct AcceptedInvitation {
    /// The line that `dwcp peers invite` printed, or - to read it from standard input
    #[arg(required = true)]
    pub(crate) invitation: Vec<String>,
    /// Name that the inviter gets here, as used in NAME:PATH [default: its own name]
    #[arg(long, value_name = "NAME")]
    pub(crate) peer: Option<String>,
    /// Address of the inviter, instead of those in the invitation
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) address: Option<String>,
}

/// Arguments of `peers add`.
#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub(crate) struct NewPeer {
    /// Local name of the peer, as used in NAME:PATH
    pub(crate) name: String,
    /// Address of the peer, such as paris.example.net or 192.0.2.1:9000, or up to 4 separated by commas; if omitted, the peer must dial this node
    #[arg(value_parser = address_parser(PEER_PORT), value_delimiter = ',', num_args = 1, action = ArgAction::Set)]
    pub(crate) address: Vec<String>,
    /// Fingerprint that `dwcp identity` prints on the peer
    pub(crate) identity: Identity,
    /// Keep lanes open to a peer that cannot dial this node, for example because of NAT
    #[arg(long, requires = "address")]
    pub(crate) stay_connected: bool,
    /// Exclude the peer from exports for all peers, and from tunnel rules for * [default: as before, else false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) named_only: Option<bool>,
    /// Let a new fingerprint take over the exports and tunnel rules of this name
    #[arg(long)]
    pub(crate) replace_identity: bool,
}

/// Subcommands of `exports`.
#[derive(Debug, Subcommand)]
pub(crate) enum Exports {
    /// List the exports
    List,
    /// Export a directory to peers or cluster members, persistently
    ///
    /// An existing export keeps each option that you omit. An empty value, as in --hook=, clears --peer, --members, --within,
    /// --hook or --append-only.
    Add(Box<NewExport>),
    /// Remove an export; transfers that use it are stopped
    Remove {
        /// Export name
        name: String,
    },
}

/// Arguments of `exports add`.
#[derive(Debug, Args)]
pub(crate) struct NewExport {
    /// Export name, as used in berlin:NAME/subdir
    pub(crate) name: String,
    /// The directory; with --addr, its absolute path on that node
    #[arg(value_hint = ValueHint::DirPath)]
    pub(crate) path: String,
    /// Whether peers may fetch (read), send (write), or both [default: read]
    #[arg(long, value_parser = PossibleValuesParser::new(["read", "write", "read-write"]))]
    pub(crate) access: Option<String>,
    /// Allow this configured peer, or `all` present and future ones; repeatable [default: the present peers, but none with --members or --pool]
    #[arg(long = "peer", value_name = "NAME")]
    pub(crate) peers: Vec<String>,
    /// Allow these cluster members: all, names, or terms such as tier=core,region=eu [default: none]
    #[arg(long, value_name = "SELECTOR", value_parser = parse_selector)]
    pub(crate) members: Option<String>,
    /// Let orders deliver this data only to these members
    #[arg(long, value_name = "SELECTOR", value_parser = parse_selector)]
    pub(crate) within: Option<String>,
    /// Use the directory as a pool of this size, such as 2TB, in which --members may store data sets
    #[arg(long, value_name = "SIZE", value_parser = parse_pool, conflicts_with_all = ["access", "peers", "within"])]
    pub(crate) pool: Option<ByteSize>,
    /// Run this program, given by its absolute path, after each transfer or order that has arrived here
    #[arg(long, value_name = "PROGRAM", conflicts_with = "pool")]
    pub(crate) hook: Option<String>,
    /// Kill the hook after this time [default: 1m]
    #[arg(long, value_name = "DURATION")]
    pub(crate) hook_timeout: Option<String>,
    /// Let peers only add and read snapshots, each of which stays at least this long, such as 30d
    #[arg(long, value_name = "DURATION", conflicts_with = "pool")]
    pub(crate) append_only: Option<String>,
    /// Create the directory for the node's user if it is missing
    #[arg(long)]
    pub(crate) create: bool,
    /// Accept a directory that does not exist yet, for example on a disk that is mounted later
    #[arg(long, conflicts_with = "create")]
    pub(crate) allow_missing: bool,
}

/// An empty text clears the option.
fn parse_selector(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { Ok(text.parse::<MemberSelector>()?.to_string()) }
}

fn parse_pool(text: &str) -> Result<ByteSize, String> {
    Some(dwcp_config::parse_size(text)?).filter(|size| size.0 > 0).ok_or_else(|| "must not be 0".into())
}

/// Arguments of `ping`.
#[derive(Debug, Args)]
pub(crate) struct Ping {
    /// Peer name
    pub(crate) peer: String,
    /// Number of pings
    #[arg(short, long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) count: u32,
    /// Interval between pings
    #[arg(short, long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    pub(crate) interval: Duration,
}

/// Subcommands of `tunnel`.
#[derive(Debug, Subcommand)]
pub(crate) enum Tunnel {
    /// Listen locally and forward to a target in the peer's `tunnels.allow`; persists until `remove`
    Add {
        /// Port (on loopback only), or an address such as 127.0.0.1:15432
        listen: String,
        /// Peer, and the target host and port as seen from it, such as paris:127.0.0.1:5432
        #[arg(value_name = "PEER:HOST:PORT")]
        destination: String,
    },
    /// List local tunnels and the connections that peers have opened through this node
    List,
    /// Stop listening; established connections stay open
    Remove {
        /// Port or address, as given to `add`
        listen: String,
    },
}
