//! Command-line definition, one file per group of commands. The doc comments are the help text, from which man pages
//! and completions are also generated.
mod access;
mod backup;
mod baseline;
mod cluster;
mod config;
mod host;
mod ml;
mod node;
mod orders;
mod peers;
mod placement;
mod proofs;
mod releases;
mod rollout;
mod schedules;
mod service;
mod transfers;
mod validate;
mod vm;
mod watches;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{StringValueParser, TypedValueParser};
use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use dwcp_rsync::{CheckArguments, LsArguments, SyncArguments};
use dwcp_sys::identity::STATE_DIRECTORY;

use crate::units::parse_duration;

pub(crate) use access::{Auth, AuthKey, Cert, Renew, RoleName, TokenArguments};
pub(crate) use backup::{Backup, Restore};
pub(crate) use baseline::{Baseline, Prune};
pub(crate) use cluster::{
    Cluster, ClusterAttributeOptions, ClusterInit, ClusterJoin, ClusterLabel, ClusterRemove, ClusterRole,
    ClusterRoleOptions, ClusterTokens, OwnerKeyCommand, OwnerKeyOption,
};
pub(crate) use config::Config;
pub(crate) use host::{Analyze, Bench, Compress, Tune, TuneKind};
pub(crate) use ml::{AnyComponent, Eval, Export, Ml, Retrain};
pub(crate) use node::{
    CircuitBreaker, Debug, DebugLatency, Doctor, Events, Flows, History, HistorySubject, HostRole, Level,
    Report, Stats, StatsSubject, StatusArguments, Top, TransportMode, WaitFor,
};
pub(crate) use orders::{
    ChangeOrder, CopyOrder, Delivery, FollowUp, OrderFollowing, OrderOptions, Orders, OrdersCommand,
    OrdersList, OwnedOrder, Replicate, Submission,
};
pub(crate) use peers::{AcceptedInvitation, Exports, NewExport, NewInvitation, NewPeer, Peers, Ping, Tunnel};
pub(crate) use placement::{ChangeDataset, Datasets, Evacuate, Rebalance, Store};
pub(crate) use proofs::Proofs;
pub(crate) use releases::{
    Confirmation, CreateRelease, ReleaseGroup, ReleaseHold, ReleaseSites, ReleaseTarget, Releases,
    ReleasesCommand, ReleasesList, RollBack,
};
pub(crate) use rollout::{Rollout, RolloutStart};
pub(crate) use schedules::{NewSchedule, Schedules, SchedulesCommand, SnapshotRestore, Snapshots};
pub(crate) use service::{Grant, ReloadService, Upgrade};
pub(crate) use transfers::{
    AnyTransferId, ChangeTransfer, Fetch, Following, Job, Progress, Send, Transfers, TransfersCommand,
    TransfersList,
};
pub(crate) use validate::Validate;
pub(crate) use vm::{Vm, VmList, VmOptions};
pub(crate) use watches::{Watches, WatchesCommand};

pub(crate) const HELP_WIDTH_MAX: usize = 100;

/// Transfer data between sites and manage the local DWCP node.
#[derive(Debug, Parser)]
#[command(name = "dwcp", version = dwcp_version::WITH_COMMIT, about, after_long_help = EXIT_CODES)]
#[command(max_term_width = HELP_WIDTH_MAX, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options common to all subcommands.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Print the result as JSON, with its type in "schema"; notes are shown only with -v
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Socket of the daemon [default: $DWCP_SOCKET; else control.sock in $DWCP_RUNTIME_DIR (or $RUNTIME_DIRECTORY),
    /// /run/dwcp or /var/lib/dwcp/run]
    #[arg(long, global = true, value_name = "PATH", conflicts_with = "addr")]
    pub(crate) socket: Option<PathBuf>,
    /// Connect to this URL instead of the socket, such as http://127.0.0.1:8080 or https://berlin.example:8443
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) addr: Option<String>,
    /// Verify the HTTPS server against this certificate fingerprint or CA file [default: $DWCP_TRUST]
    #[arg(long, global = true, value_name = "FINGERPRINT|FILE")]
    pub(crate) trust: Option<String>,
    /// Authenticate with this file: an API key, a token, or a certificate and its key [default: $DWCP_CREDENTIALS]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) credentials: Option<PathBuf>,
    /// How long to wait for the daemon, a login or an unreachable host, or for what the command's help names [default:
    /// 10s for the daemon's response, 30s to reconnect to it; sync: no limit; vm: 10m]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Disable colours, like NO_COLOR=1
    #[arg(long, global = true)]
    pub(crate) no_color: bool,
    /// Print only results and errors, without notes or progress
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Print more detail, such as which daemon is contacted
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,
}

fn parse_token(text: &str) -> Result<String, &'static str> {
    let is_token = dwcp_sys::roots::memory::is_token(text);
    is_token.then(|| text.to_ascii_lowercase()).ok_or("copy the 16 hexadecimal digits from the job's refusal")
}

/// Top-level subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the node in the foreground: start both daemons and restart either if it dies
    Server(Server),
    /// Copy or mirror files with rsync's options; needs only ssh
    Sync(SyncArguments),
    /// Send files or a stream to a peer; the node does the work
    #[command(after_help = SEND_NOTES)]
    Send(Send),
    /// Fetch files from a peer; the node does the work
    #[command(after_help = SEND_NOTES)]
    Fetch(Fetch),
    /// List the exports or the files of a peer
    Ls(LsArguments),
    /// Compare two directories or files by content
    #[command(visible_alias = "diff", after_help = CHECK_NOTES)]
    Check(CheckArguments),
    /// List, resume and remove the watches that `dwcp sync --watch --detach` has stored
    Watches(Watches),
    /// Add, list, run, pause and remove transfers that the node starts by itself, such as a nightly backup
    Schedules(Schedules),
    /// List, export and verify proofs of delivery, which `dwcp send --proof` asks for
    Proofs {
        #[command(subcommand)]
        command: Option<Proofs>,
    },
    /// List the snapshots that --retain has made, and restore files from them
    Snapshots {
        #[command(subcommand)]
        command: Snapshots,
    },
    /// Accept a changed disk, mount or route, which a job has refused
    #[command(
        after_help = "Run it as the user who runs the job, on the host that the refusal names. Then run the job again."
    )]
    Confirm {
        /// The token in the refusal
        #[arg(value_parser = parse_token)]
        token: String,
    },
    /// List, follow, pause, limit and cancel transfers
    Transfers(Transfers),
    // The older spellings of `transfers pause` and the like.
    #[command(flatten)]
    ChangeTransfer(ChangeTransfer),
    /// Copy a file or directory from one member of the cluster to another
    #[command(after_help = "Without a cluster, use `dwcp sync` or `dwcp send`.")]
    Copy(CopyOrder),
    /// Copy a file or directory from one member of the cluster to many
    Replicate(Replicate),
    /// List, show, follow and change the cluster's orders, which `copy` and `replicate` submit
    Orders(Orders),
    /// Keep a build on many sites, and show which of them differ
    Releases(Releases),
    /// Store a file or directory as a data set, with copies in the pools of other members
    Store(Store),
    /// List, show, change, verify and remove the cluster's data sets, and list pools
    Datasets {
        #[command(subcommand)]
        command: Option<Datasets>,
    },
    /// Move copies of data sets between pools
    Rebalance(Rebalance),
    /// List or delete baselines: stored versions of sent files, used for delta transfer
    Baseline {
        #[command(subcommand)]
        command: Option<Baseline>,
    },
    /// Forward connections from a local address to a target through a peer
    Tunnel {
        #[command(subcommand)]
        command: Option<Tunnel>,
    },
    /// Keep standbys of libvirt guests on another host, or move running guests there
    #[command(
        after_help = "Needs root, libvirt and an ssh login, but no service. --timeout limits an outage [default: 10m]."
    )]
    Vm {
        #[command(subcommand)]
        command: Option<Vm>,
    },
    /// Show the node's status; exits 0 if it is healthy
    #[command(visible_alias = "health", after_help = STATUS_NOTES)]
    Status(StatusArguments),
    /// Monitor rates, cores, peers and transfers live; q quits
    Top(Top),
    /// Show the cluster's running orders, members, links, pools and data sets
    Fleet {
        /// Print everything, even if it does not fit on the terminal
        #[arg(long)]
        all: bool,
    },
    /// Print counters, or statistics of compression, deadlines and more
    Stats(Stats),
    /// Show past performance, or past allocations of rates and lanes
    History(History),
    /// List the connections tracked by eBPF: bytes, rates, RTTs and retransmissions
    Flows(Flows),
    /// Diagnose problems with this host and node, and suggest fixes
    #[command(after_help = NODE_CHECKS)]
    Doctor(Doctor),
    /// Run 52 checks and decide whether the node is fit for production; exits 0 GO, 1 NO-GO, 5 needs a waiver
    #[command(after_help = NODE_CHECKS)]
    Validate(Validate),
    /// Inspect the node's internals
    #[command(subcommand)]
    Debug(Debug),
    /// Propose, apply or revert host tuning; changes last until the next boot
    Tune(Tune),
    /// Benchmark this host
    #[command(subcommand)]
    Bench(Bench),
    /// Estimate the effect of compression
    #[command(subcommand)]
    Compress(Compress),
    /// Inspect, evaluate, train and replace the models for compression, prediction and allocation
    #[command(subcommand)]
    Ml(Ml),
    /// Show, explain, check and change the configuration
    #[command(subcommand)]
    Config(Config),
    /// Show or reset the circuit breakers
    CircuitBreaker {
        #[command(subcommand)]
        command: Option<CircuitBreaker>,
    },
    /// Manage cluster membership and replicated values
    #[command(subcommand)]
    Cluster(Cluster),
    /// List the node's events
    Events(Events),
    /// Print the log of the control daemon
    Logs(Events),
    /// Wait until the node is ready, started, drained or stopped, for up to 30s or --timeout
    Wait {
        /// State to wait for
        what: WaitFor,
    },
    /// Stop accepting transfers and wait for active ones, for up to 5m or --timeout
    Shutdown {
        /// Required: this command only drains, and the service manager stops the processes
        #[arg(long, required = true)]
        drain: bool,
    },
    /// Same as `shutdown --drain`
    Drain,
    /// Accept transfers again
    Undrain,
    /// Write a support archive with status, statistics, events and findings, but no secrets
    Report(Report),
    /// Manage API keys and tokens for remote access
    #[command(subcommand)]
    Auth(Auth),
    /// Manage the certificates of the HTTPS interface
    Cert {
        #[command(subcommand)]
        command: Option<Cert>,
    },
    /// Show the audit log, newest first
    Audit {
        /// Maximum number of entries [default: 100]
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
        lines: Option<u16>,
        /// Continue from the "next_cursor" of the previous page
        #[arg(long, value_name = "CURSOR")]
        cursor: Option<String>,
    },
    /// Back up the state database, or verify a backup
    #[command(subcommand)]
    Backup(Backup),
    /// Restore a backup at the next start (drain or stop first)
    #[command(subcommand)]
    Restore(Restore),
    /// Roll out the learned models or a setting step by step, with automatic rollback
    #[command(subcommand)]
    Rollout(Rollout),
    /// Install a new package, and return to the current one unless the node is healthy within 90s or --timeout
    Upgrade(Upgrade),
    /// Downgrade DWCP itself, like `upgrade --rollback`, but ask first at a terminal
    Rollback,
    /// Let the packaged service read or write a path, or preserve owners
    Grant(Grant),
    /// In a hook: reload or restart a systemd service, if root has allowed that
    ReloadService(ReloadService),
    /// Print the fingerprint that peers list as this node's identity
    Identity,
    /// Show measurements of the network path to a peer, and its bottleneck
    Path {
        /// Peer name
        peer: String,
    },
    /// Measure the RTT to a peer over an authenticated connection
    Ping(Ping),
    /// List, add or remove peers
    Peers {
        #[command(subcommand)]
        command: Option<Peers>,
    },
    /// List, add or remove the directories that peers may access
    Exports {
        #[command(subcommand)]
        command: Option<Exports>,
    },
    /// Show what each peer and member may reach on this node
    ///
    /// The list has every export, pool and tunnel rule that a node may use, and the open invitations. THROUGH shows whether
    /// the node has the right by its name, as one of all peers, or as one of the selected members. With --json, each right
    /// also states how to end it.
    Access,
    /// Print the versions of the command and the daemon
    Version,
    /// Print the full help of a command, or list all commands
    Help {
        /// The command, such as `sync` or `cluster join`
        command: Vec<String>,
    },
    /// Print a completion script for a shell
    Completion {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write the manual pages
    Man {
        /// Existing directory to write them to
        directory: PathBuf,
    },
    /// Execute a daemon so that it terminates when its parent process does
    #[command(hide = true)]
    Child(Child),
    /// Wait for the work that cannot resume; the caller must stop the dataplane afterwards
    #[command(hide = true)]
    PrepareStop {
        /// The node's runtime directory
        directory: PathBuf,
    },
    /// Run a temporary node for `dwcp sync`, which controls it through standard input and output
    #[command(hide = true)]
    TemporaryNode(TemporaryNode),
}

/// Arguments of `temporary-node`.
#[derive(Debug, Args)]
pub(crate) struct TemporaryNode {
    /// In a forced command: --restrict DIR [--read-only] [--privileged]
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    pub(crate) options: Vec<OsString>,
}

/// Arguments of `server`.
#[derive(Debug, Args)]
pub(crate) struct Server {
    /// Configuration file [default: $DWCP_CONFIG, then /etc/dwcp]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) state: StateDirectory,
    /// Directory for the sockets [default: $RUNTIME_DIRECTORY, else /run/dwcp, else /var/lib/dwcp/run]
    #[arg(long, value_name = "DIR", env = "DWCP_RUNTIME_DIR", hide_env_values = true)]
    pub(crate) runtime_dir: Option<PathBuf>,
    /// Validate the configuration and exit
    #[arg(long)]
    pub(crate) validate: bool,
    /// Create or join a cluster in the background, like `dwcp cluster bootstrap` with these addresses
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        value_parser = address_parser(dwcp_config::CLUSTER_PORT),
        requires = "owner_key"
    )]
    pub(crate) bootstrap: Vec<String>,
    /// File with the cluster's owner key, for --bootstrap
    #[arg(long, value_name = "FILE", requires = "bootstrap")]
    pub(crate) owner_key: Option<PathBuf>,
}

/// The `--state-dir` option, shared by the commands that read the state directory.
#[derive(Debug, Args)]
pub(crate) struct StateDirectory {
    /// State directory of the node
    #[arg(
        long = "state-dir",
        value_name = "DIR",
        env = "DWCP_STATE_DIR",
        hide_env_values = true,
        default_value = STATE_DIRECTORY
    )]
    pub(crate) path: PathBuf,
}

/// Arguments of the hidden `child` subcommand.
#[derive(Debug, Args)]
pub(crate) struct Child {
    /// Process ID of the supervisor
    #[arg(long)]
    pub(crate) parent: i32,
    /// Program and arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<OsString>,
}

/// Parses `HOST` or `HOST:PORT`. The daemon validates the result.
fn address_parser(default_port: u16) -> impl TypedValueParser<Value = String> {
    StringValueParser::new().map(move |address| dwcp_config::with_default_port(&address, default_port))
}

/// Shells with completions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

const SEND_NOTES: &str = "-r, -l, -p and -t are the default. For rsync's defaults, or for a host that is not a peer, \
use `dwcp sync`.";
const CHECK_NOTES: &str = "\
Exit codes: 0 equal   1 different   6 not all could be read
To check the node instead of files, use `dwcp doctor` or `dwcp validate`.";
const NODE_CHECKS: &str = "`dwcp doctor` finds faults and fixes, `dwcp validate` gives a verdict for production, \
`dwcp config validate` checks a configuration file, and `dwcp check` compares files.";
const STATUS_NOTES: &str = "Exit codes: 0 healthy   1 degraded   2 unhealthy   3 unreachable";

const EXIT_CODES: &str = "\
Exit codes:
  0 done   1 failed   2 wrong arguments   3 cannot reach the daemon
  4 timed out   5 refused now   6 some entries failed   7 not permitted
  78 wrong configuration   130 Ctrl-C   143 SIGTERM
  sync: 23 some entries failed   24 source files vanished   25 --max-delete
        30 timed out
  orders: 6 also if some receivers failed   8 in doubt: it may still run
  --strict-deadline: 9 the deadline was missed
  --max-wait, revert, rollback: 10 stopped waiting, and the order continues
  status: 0 healthy   1 degraded   2 unhealthy   3 unreachable";

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_may_appear_between_operands() {
        let cli = Cli::try_parse_from(["dwcp", "send", "a", "b", "--streams", "4", "berlin:/c"]).unwrap();
        let Command::Send(send) = cli.command else { panic!("not a send") };
        assert_eq!(send.places(), ["a", "b", "berlin:/c"]);
        assert_eq!(send.job.streams, Some(4));
    }

    #[test]
    fn names_that_look_like_options_come_after_two_dashes() {
        let cli = Cli::try_parse_from(["dwcp", "send", "--", "-a", "berlin:-b"]).unwrap();
        let Command::Send(send) = cli.command else { panic!("not a send") };
        assert_eq!(send.places(), ["-a", "berlin:-b"]);
    }

    #[test]
    fn a_program_comes_after_two_dashes() {
        let line = ["dwcp", "send", "-", "berlin:x", "--streams=4", "--", "pg_dump", "--streams", "--", "-"];
        let Command::Send(send) = Cli::try_parse_from(line).unwrap().command else { panic!("not a send") };
        assert_eq!(send.program(), ["pg_dump", "--streams", "--", "-"]);
        assert_eq!((send.places(), send.job.streams), (vec!["-".into(), "berlin:x".into()], Some(4)));
        for line in ["- -- berlin:-x", "a -- -b berlin:x", "-- - berlin:x"] {
            let words = ["dwcp", "send"].into_iter().chain(line.split(' '));
            let Command::Send(send) = Cli::try_parse_from(words).unwrap().command else { panic!("{line}") };
            assert!(send.program().is_empty(), "{line}");
            assert_eq!(send.places().len(), line.split(' ').count() - 1, "{line}");
        }
    }

    #[test]
    fn a_peer_that_dials_has_no_address() {
        let identity = format!("sha256:{}", "ab".repeat(32));
        for address in [None, Some("rome:9000")] {
            let words = ["dwcp", "peers", "add", "rome"].into_iter().chain(address);
            let cli = Cli::try_parse_from(words.chain([identity.as_str(), "--json"])).unwrap();
            let Command::Peers { command: Some(Peers::Add(peer)) } = cli.command else { panic!("no peer") };
            assert_eq!(
                (peer.address.first().map(String::as_str), peer.identity.to_string()),
                (address, identity.clone())
            );
        }
        assert!(Cli::try_parse_from(["dwcp", "peers", "add", "rome", "rome:9000"]).is_err());
    }

    #[test]
    fn a_peer_may_have_several_addresses() {
        let cli = Cli::try_parse_from(["dwcp", "peers", "add", "rome", "a:7, 2001:db8::1", &"ab".repeat(32)])
            .unwrap();
        let Command::Peers { command: Some(Peers::Add(peer)) } = cli.command else { panic!("no peer") };
        assert_eq!(peer.address, ["a:7", "[2001:db8::1]:9000"]);
    }

    #[test]
    fn watch_has_a_default() {
        for (argument, watch) in [("--watch", 2000), ("--watch=500ms", 500)] {
            let cli = Cli::try_parse_from(["dwcp", "status", argument]).unwrap();
            let Command::Status(status) = cli.command else { panic!("not a status") };
            assert_eq!(status.watch, Some(Duration::from_millis(watch)));
        }
    }

    #[test]
    fn other_spellings_mean_the_same() {
        let parse = |line: &str| Cli::try_parse_from(["dwcp"].into_iter().chain(line.split(' '))).unwrap();
        for (one, other) in [
            ("stats sync", "stats gossip"),
            ("stats placement", "stats deadlines"),
            ("check a b", "diff a b"),
            ("status", "health"),
        ] {
            assert_eq!(format!("{:?}", parse(one)), format!("{:?}", parse(other)));
        }
    }

    #[test]
    fn wrong_arguments_are_refused() {
        for arguments in [
            &["dwcp", "send"][..],
            &["dwcp", "upgrade"],
            &["dwcp", "upgrade", "--rollback", "dwcp.deb"],
            &["dwcp", "send", "--streams", "0", "a", "b:c"],
            &["dwcp", "send", "--streams", "1025", "a", "b:c"],
            &["dwcp", "send", "--detach", "--progress", "bar", "a", "b:c"],
            &["dwcp", "transfers", "show", "seven"],
            &["dwcp", "transfers", "--state", "bored"],
            &["dwcp", "--socket", "a", "--addr", "b", "status"],
            &["dwcp", "status", "--timeout", "0s"],
        ] {
            assert!(Cli::try_parse_from(arguments).is_err(), "{arguments:?}");
        }
    }

    #[test]
    fn typos_get_a_suggestion() {
        let error = Cli::try_parse_from(["dwcp", "statsu"]).unwrap_err().to_string();
        assert!(error.contains("'status'") || error.contains("'stats'"), "{error}");
        let error =
            Cli::try_parse_from(["dwcp", "send", "--skip-unchange", "a", "b:c"]).unwrap_err().to_string();
        assert!(error.contains("--skip-unchanged"), "{error}");
    }
}
