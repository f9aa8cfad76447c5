//! Decides whether a job runs at the configured node, over ssh, or between two local paths.
pub(super) mod remote_list;
mod ssh;

use std::fs::File;

use dwcp_abi::options::Opt;
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::{self, plain};

use super::places::{Host, Operands};
use crate::arguments::ParsedOptions;
use crate::mode;
pub use ssh::SshPlan;

/// The facts about other hosts that a plan depends on.
pub trait Hosts {
    /// Whether this host's node has a configured peer of this name.
    fn is_peer(&self, name: &str) -> impl Future<Output = Result<bool, CliError>>;

    /// Reads the list of a remote `--files-from` into a temporary file.
    fn read_list(&self, ssh: &SshPlan, path: &[u8]) -> impl Future<Output = Result<File, CliError>>;
}

/// The nodes that carry a job.
#[derive(Clone)]
pub enum RoutePlan {
    /// This host's node, and its configured peer of this name.
    Peer(String),
    /// A pair of temporary nodes, whose far end a remote shell starts.
    Ssh(SshPlan),
    /// A pair of temporary nodes on this host.
    Local,
}

impl RoutePlan {
    /// The route to the host of the operands. `host` is `None` if they are all local.
    pub(super) async fn choose(
        parsed: &ParsedOptions,
        host: Option<&Host>,
        hosts: &impl Hosts,
    ) -> Result<Self, CliError> {
        let choice = Choice::of(parsed)?;
        let Some(host) = host else {
            // Without its colon, a remote operand is a valid local path.
            if choice != Choice::Auto && parsed.has(Opt::Route) {
                return Err(CliError::usage("--route needs an operand of the form HOST:PATH"));
            }
            return Ok(Self::Local);
        };
        let name = host.name.to_str().filter(|name| host.user.is_none() && !name.is_empty());
        match (choice, name) {
            (Choice::Auto, Some(name)) if hosts.is_peer(name).await? => Ok(Self::Peer(name.to_owned())),
            (Choice::Auto | Choice::Ssh, _) => Ok(Self::Ssh(SshPlan::new(parsed, host.clone()))),
            // The node refuses a name that it does not know.
            (Choice::Peer, Some(name)) => Ok(Self::Peer(name.to_owned())),
            (Choice::Peer, None) => {
                Err(CliError::usage("the route `peer` needs a peer's name without a user")
                    .with_hint("write PEER:EXPORT/PATH, or pass --route=ssh"))
            }
        }
    }

    pub(super) fn is_peer(&self) -> bool {
        matches!(self, Self::Peer(_))
    }

    /// The line with which `-v` names the route on standard error.
    pub(super) fn note(&self) -> Option<String> {
        // A program that calls rsync may take any text there for an error. It gets the line only if the route is not
        // the one that rsync would take.
        if mode::is_rsync() && !self.is_peer() && !output::stderr_is_terminal() {
            return None;
        }
        let route = match self {
            Self::Peer(peer) => format!("peer {peer}, through this host's node"),
            Self::Ssh(SshPlan { host, .. }) => match &host.user {
                Some(user) => format!("ssh to {}@{}", user.display(), host.name.display()),
                None => format!("ssh to {}", host.name.display()),
            },
            Self::Local => "local".to_owned(),
        };
        Some(format!("dwcp: route: {}", plain(&route)))
    }
}

/// The beginning of a remote operand whose route depends on the configured peers.
#[derive(Debug, Clone)]
pub struct RemoteDirectory {
    /// The host's name.
    pub host: String,
    /// The first component of the path, which a peer takes for the name of an export.
    pub directory: Vec<u8>,
}

impl RemoteDirectory {
    /// Returns `None` if the command itself determines its route.
    pub(crate) fn of(parsed: &ParsedOptions, operands: &Operands) -> Option<Self> {
        let host = operands.host.as_ref().filter(|host| host.user.is_none())?;
        let path = if operands.is_pull { operands.sources.first()? } else { &operands.destination };
        let end = path.iter().skip(1).position(|byte| *byte == b'/').map_or(path.len(), |slash| slash + 1);
        let remote = Self { host: host.name.to_str()?.to_owned(), directory: path[..end].to_vec() };
        matches!(Choice::of(parsed), Ok(Choice::Auto)).then_some(remote)
    }
}

/// The value of `--route`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    Auto,
    Peer,
    Ssh,
}

impl Choice {
    fn of(parsed: &ParsedOptions) -> Result<Self, CliError> {
        let default = std::env::var_os("DWCP_SYNC_ROUTE").filter(|value| !value.is_empty());
        let Some(value) = parsed.value(Opt::Route).or(default.as_deref()) else { return Ok(Self::Auto) };
        match &*value.to_string_lossy() {
            "auto" => Ok(Self::Auto),
            "peer" => Ok(Self::Peer),
            "ssh" => Ok(Self::Ssh),
            other => Err(CliError::usage(format!("'{}' is not a route", plain(other)))
                .with_hint("--route and DWCP_SYNC_ROUTE take peer, ssh or auto")),
        }
    }
}
