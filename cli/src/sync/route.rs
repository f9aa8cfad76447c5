//! Chooses the nodes that carry a command's transfers: the configured node if the host is one of its peers, and
//! otherwise a pair of temporary nodes.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use dwcp_api::client::ClientError;
use dwcp_api::{Direction, PathText, SOURCES_MAX, SafeguardedRequest, TransferOptions, TransferRequest};

use super::places::{Host, Operands, Origin, Selections, split_at_marker};
use crate::context::Context;
use crate::exit::CliError;
use crate::remote_path::local;
use crate::rsync_options::{Field, Resolved, Settings, Switch};
use crate::temporary::{Access, Login, Pair};
use crate::view::DataplaneView;

/// The node at which transfers are created.
pub(super) enum Route {
    Configured(Context),
    Temporary(Pair),
}

impl Route {
    pub(super) fn context(&self) -> &Context {
        match self {
            Self::Configured(context) => context,
            Self::Temporary(pair) => pair.context(),
        }
    }

    /// Completes if a temporary node or its remote shell ends.
    pub(super) async fn lost(&self) -> CliError {
        match self {
            Self::Configured(_) => std::future::pending().await,
            Self::Temporary(pair) => pair.lost().await,
        }
    }

    pub(super) async fn close(self) {
        if let Self::Temporary(pair) = self {
            pair.close().await;
        }
    }
}

/// The name of the configured peer that `host` stands for, if there is one. A user name always means ssh.
pub(super) async fn configured_peer(
    context: &Context,
    host: Option<&Host>,
) -> Result<Option<String>, CliError> {
    let name = host.filter(|host| host.user.is_none()).and_then(|host| host.name.to_str());
    let Some(name) = name.filter(|_| context.has_socket() || context.has_address()) else { return Ok(None) };
    match context.client()?.peers().await {
        Ok(list) => Ok(list.peers.into_iter().map(|peer| peer.name).find(|peer| peer == name)),
        // This user cannot create transfers at the node either.
        Err(ClientError::Permission { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// What a command asks for, before the nodes are known.
pub(super) struct Plan<'a> {
    pub(super) operands: Operands,
    /// See [`configured_peer`].
    pub(super) peer: Option<String>,
    pub(super) settings: &'a Settings,
    pub(super) resolved: Resolved,
    /// The lanes, the priority and the bandwidth limit.
    pub(super) options: TransferOptions,
}

impl Plan<'_> {
    /// Starts temporary nodes if they are needed, and returns the request as the near node needs it.
    pub(super) async fn open(mut self, context: &Context) -> Result<(Route, SafeguardedRequest), CliError> {
        let Some(peer) = self.peer.take() else { return self.open_temporary(context).await };
        let is_pull = self.operands.is_pull;
        let sources = select(
            &mut self.resolved,
            self.operands.sources.clone(),
            if is_pull { Origin::Export } else { Origin::FileSystem },
        )?;
        let remote = |path: &[u8]| {
            PathText::new(path).map_err(|error| {
                CliError::usage(format!("{peer}: {error}"))
                    .with_hint(format!("write {peer}:EXPORT/PATH; `dwcp ls {peer}:` lists the exports"))
            })
        };
        let (sources, destination) = match is_pull {
            true => (
                sources.iter().map(|path| remote(path)).collect::<Result<_, _>>()?,
                absolute(&self.operands.destination)?,
            ),
            false => (absolute_all(&sources)?, remote(&self.operands.destination)?),
        };
        let request = self.request(peer, sources, destination)?;
        let (paths, safeguards) = request.clone().into_parts();
        DataplaneView::open(context).check(&paths, safeguards.backup_dir.as_ref().map(PathText::as_path))?;
        Ok((Route::Configured(context.clone()), request))
    }

    async fn open_temporary(mut self, context: &Context) -> Result<(Route, SafeguardedRequest), CliError> {
        // After an ssh login, the working directory is the home directory.
        let typed = |path: &[u8]| if path.is_empty() { b".".to_vec() } else { path.to_vec() };
        let mut sources: Vec<_> = self.operands.sources.iter().map(|path| typed(path)).collect();
        let (destination, is_pull) = (typed(&self.operands.destination), self.operands.is_pull);
        let expands_first = is_pull && self.resolved.is_relative && self.resolved.listed.is_none();
        let mut directories = Vec::new();
        if expands_first {
            (sources, directories) = sources.iter().map(|source| marked(source)).unzip();
            if directories.iter().flatten().any(|byte| b"*?[".contains(byte)) {
                return Err(CliError::usage(
                    "--relative does not support a wildcard before /./ in a remote source",
                )
                .with_hint("name each directory as a separate source"));
            }
        } else {
            sources = select(&mut self.resolved, sources, Origin::FileSystem)?;
        }
        let removes_sources = self.settings.has(Switch::RemoveSourceFiles);
        let mut access = Access { removes_sources, ..Access::default() };
        if is_pull {
            access.read = sources.iter().chain(&directories).cloned().map(OsString::from_vec).collect();
        } else {
            let others = self.resolved.safeguards.backup_dir.iter().chain(&self.resolved.sync.link_dest);
            let others = others.map(|other| {
                std::path::Path::new(OsStr::from_bytes(&destination)).join(other.as_path()).into()
            });
            access.write = std::iter::once(OsString::from_vec(destination.clone())).chain(others).collect();
        }
        let pair = match self.operands.host.clone() {
            None => Pair::local(context, &access).await?,
            Some(Host { user, name }) => {
                let [shell, program] = [Field::Shell, Field::Program]
                    .map(|field| self.settings.value(field).map(OsString::from));
                Pair::over_ssh(context, &Login { user, host: name, shell, program }, &access).await?
            }
        };
        let (sources, destination) = if is_pull {
            let found = pair.read_paths();
            let mut sources = found[..found.len().saturating_sub(directories.len())].to_vec();
            if expands_first {
                let expanded = sources.iter().map(|source| source.as_bytes().to_vec()).collect();
                sources = absolute_all(&select(&mut self.resolved, expanded, Origin::FileSystem)?)?;
            }
            (sources, absolute(&destination)?)
        } else {
            let destination = pair
                .write_paths()
                .first()
                .ok_or_else(|| CliError::general("the far end named no destination"))?;
            (absolute_all(&sources)?, destination.clone())
        };
        let request = self.request(pair.peer().to_owned(), sources, destination)?;
        Ok((Route::Temporary(pair), request))
    }

    fn request(
        self,
        peer: String,
        sources: Vec<PathText>,
        destination: PathText,
    ) -> Result<SafeguardedRequest, CliError> {
        if sources.len() > SOURCES_MAX {
            return Err(CliError::usage(format!(
                "{} sources exceed the limit of {SOURCES_MAX} per transfer",
                sources.len()
            ))
            .with_hint("name their directory, or list them with --files-from"));
        }
        let direction = if self.operands.is_pull { Direction::Fetch } else { Direction::Send };
        self.resolved.complete(TransferRequest {
            direction,
            peer,
            sources,
            destination,
            options: self.options,
        })
    }
}

/// Applies `--files-from` or `--relative`: returns the directories that replace the sources, and lists the paths below
/// them in the options.
pub(crate) fn select(
    resolved: &mut Resolved,
    sources: Vec<Vec<u8>>,
    origin: Origin,
) -> Result<Vec<Vec<u8>>, CliError> {
    let Selections { directories, paths } = match resolved.listed.take() {
        Some(listed) => Selections::of_list(&sources, &listed)?,
        None if resolved.is_relative => Selections::of_relative(&sources, origin)?,
        None => return Ok(sources),
    };
    resolved.sync.paths = paths;
    Ok(directories)
}

/// Returns a remote source of `--relative` in a form that shows where the kept part begins even after the far end has
/// made it absolute, and the directory at which that part begins.
fn marked(source: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let source = source.strip_prefix(b"./").filter(|rest| !rest.is_empty()).unwrap_or(source);
    match split_at_marker(source) {
        Some((directory, _)) => (source.to_vec(), [directory, b"/"].concat()),
        None if source.starts_with(b"/") || source.starts_with(b"~") => (source.to_vec(), b"/".to_vec()),
        None => ([b"./", source].concat(), b"./".to_vec()),
    }
}

fn absolute(path: &[u8]) -> Result<PathText, CliError> {
    local(OsStr::from_bytes(path))
}

fn absolute_all(paths: &[Vec<u8>]) -> Result<Vec<PathText>, CliError> {
    paths.iter().map(|path| absolute(path)).collect()
}
