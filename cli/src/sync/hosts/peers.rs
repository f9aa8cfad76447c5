//! Decides whether a host in an operand is a configured peer or an ssh host. `NAME:backups` is an export in the first
//! case and lies in a home directory in the second, so the answer must not depend on whether the node is available.
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dwcp_config::{Layer, OVERRIDES_NAME, Overrides};
use dwcp_sys::identity::STATE_DIRECTORY;
use dwcp_sys::peer_names;

use crate::configuration;
use crate::context::Context;
use crate::endpoint::{RUNTIME_DIRECTORIES, SOCKET_NAME, is_served};
use crate::exit::{CliError, Code};
use crate::output::plain;

pub(super) async fn is_peer(context: &Context, name: &str) -> Result<bool, CliError> {
    if !context.has_socket() && !context.has_address() {
        return rule_out_peer(context, name, Obstacle::Stopped).map(|()| false);
    }
    let client = context.client()?;
    let local = client.accepting_partial_roster();
    let list = match local.peers().await {
        Err(dwcp_api::client::ClientError::Permission { .. }) => {
            return rule_out_peer(context, name, Obstacle::Forbidden).map(|()| false);
        }
        list => list?,
    };
    // If the node of `RUNTIME_DIRECTORY` is stopped, the host's default node has answered in its place.
    let is_substitute = !context.has_address()
        && context.sockets().first().is_some_and(|socket| {
            let published = peer_names::read(dwcp_sys::fs::parent(socket)).unwrap_or_default();
            published.iter().any(|peer| peer == name) && !is_served(&socket.with_file_name(SOCKET_NAME))
        });
    if is_substitute {
        return Err(Obstacle::Stopped.refuse(name, "is"));
    }
    let is_listed = |list: &dwcp_api::PeerList| list.peers.iter().any(|peer| peer.name == name);
    if is_listed(&list) || !local.has_partial_roster() {
        return Ok(is_listed(&list));
    }
    let list = client.peers().await?;
    if client.has_partial_roster() {
        Err(Obstacle::NoVoter.refuse(name, "may be"))
    } else {
        Ok(is_listed(&list))
    }
}

/// The reason why the node cannot be asked.
#[derive(Debug, Clone, Copy)]
enum Obstacle {
    Stopped,
    Forbidden,
    /// It is a non-voter, and knows only some members.
    NoVoter,
}

impl Obstacle {
    fn refuse(self, name: &str, verb: &str) -> CliError {
        let (code, state, fix) = match self {
            Self::Stopped => (Code::Unreachable, "which is not running", "start the node"),
            Self::Forbidden => (Code::Permission, "which this user may not use", "use sudo"),
            Self::NoVoter => (Code::Unreachable, "which cannot ask a voter", "retry later"),
        };
        let name = plain(name);
        CliError::new(code, format!("{name} {verb} a peer of this host's node, {state}")).with_hint(format!(
            "{fix}; to log in with ssh instead, write USER@{name}, pass --route=ssh, or set DWCP_SYNC_ROUTE=ssh"
        ))
    }
}

/// Fails unless the node's files show that it has no peer of this name, or that this host has no node.
fn rule_out_peer(context: &Context, name: &str, obstacle: Obstacle) -> Result<(), CliError> {
    let files = NodeFiles::locate(context);
    let lists = Vec::from_iter(files.directories.iter().map(|directory| peer_names::read(directory)));
    let configured = files.configured_peers();
    if lists.iter().flatten().chain(&configured).flatten().any(|peer| peer == name) {
        return Err(obstacle.refuse(name, "is"));
    }
    // A published list is complete. A configuration file lacks the peers that commands have added.
    if lists.iter().any(Result::is_ok) {
        return Ok(());
    }
    let is_closed = lists
        .iter()
        .any(|list| list.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied));
    // The package closes its directories to ordinary users, but a node that has never run has never had a peer.
    // The obstacle proves nothing here, because a socket's path in a closed directory is forbidden even if it is absent.
    if is_closed && files.are_default && !has_default_node_run() {
        return Ok(());
    }
    if is_closed || configured.is_none() || matches!(obstacle, Obstacle::Forbidden) {
        return Err(obstacle.refuse(name, "may be"));
    }
    Ok(())
}

/// Whether the node with the default paths has left a trace that every user can see.
fn has_default_node_run() -> bool {
    // systemd creates these for the service. The first one survives a reboot.
    let mut created = [peer_names::PUBLIC_DIRECTORY].into_iter().chain(RUNTIME_DIRECTORIES);
    // A node that was started by hand has only its state directory. The parent of that is closed, but most file systems
    // count a subdirectory in the parent's links.
    let parent = dwcp_sys::fs::parent(Path::new(STATE_DIRECTORY));
    created.any(|directory| Path::new(directory).exists())
        || parent.metadata().is_ok_and(|parent| parent.nlink() > 2)
}

/// The files of the node that the command would use.
struct NodeFiles {
    /// The directories in which it may have published the names of its peers.
    directories: Vec<PathBuf>,
    state: Option<PathBuf>,
    configuration: Option<PathBuf>,
    /// No option or variable names other files than those of the package.
    are_default: bool,
}

impl NodeFiles {
    fn locate(context: &Context) -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let mut directories =
            Vec::from_iter(context.sockets().iter().filter_map(|socket| socket.parent()).map(Path::to_owned));
        directories.sort();
        directories.dedup();
        let mut state = variable("DWCP_STATE_DIR");
        let mut configuration = variable("DWCP_CONFIG");
        let is_default =
            |directory: &PathBuf| RUNTIME_DIRECTORIES.iter().any(|default| directory == Path::new(default));
        let are_default = state.is_none() && configuration.is_none() && directories.iter().all(is_default);
        // The default paths do not belong to a node that `--socket` names elsewhere.
        if directories.iter().any(is_default) {
            state.get_or_insert_with(|| STATE_DIRECTORY.into());
            configuration = configuration::locate(None);
            directories.push(peer_names::PUBLIC_DIRECTORY.into());
        }
        directories.extend(state.clone());
        Self { directories, state, configuration, are_default }
    }

    /// The peers that the node will have at its next start. Returns `None` if its configuration cannot be loaded.
    fn configured_peers(&self) -> Option<Vec<String>> {
        let overrides = match &self.state {
            Some(state) => dwcp_config::read_overrides(&state.join(OVERRIDES_NAME)).ok()?,
            None => Overrides::default(),
        };
        let layers = [Layer { values: &overrides, name: OVERRIDES_NAME }];
        let file = self.configuration.as_deref().filter(|file| file.try_exists().unwrap_or(true));
        let loaded = dwcp_config::load_with(file, &layers, []).ok()?;
        Some(loaded.config.peers.into_iter().map(|peer| peer.name).collect())
    }
}
