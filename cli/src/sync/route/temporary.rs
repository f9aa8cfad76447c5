//! Opens the nodes that carry a command's transfer: the configured node if the host is one of its peers, and
//! otherwise a pair of temporary nodes.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{DetailedReport, Direction, PathText, SafeguardedRequest, TransferId};
use tokio::sync::mpsc;

use super::copy_as::Account;
use super::far_paths::{self, Arrival};
use super::far_program;
use super::places::{Host, Operands, Origin, Selections, split_at_marker};
use crate::context::Context;
use crate::exit::CliError;
use crate::multicall;
use crate::output::{self, plain};
use crate::progress::{self, Report};
use crate::remote_path::local;
use crate::rsync_options::{Opt, Resolved, Settings};
use crate::sync_node::{Access, Pair, has_wildcard, protecting_rules};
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

    /// Creates a transfer, and returns its ID and its reports.
    pub(super) async fn start(
        &self,
        request: &SafeguardedRequest,
    ) -> Result<(TransferId, mpsc::Receiver<Report>), CliError> {
        match self {
            Self::Configured(context) => {
                let client = context.client_with_timeout(REQUEST_TIMEOUT)?;
                let create = async |request: &_| client.create_safeguarded_transfer(request, None).await;
                let id = crate::older_node::submit(request, create).await?.id;
                Ok((id, progress::reports(&client, id, Client::RETURN_TIMEOUT)))
            }
            Self::Temporary(pair) => pair.start_transfer(request).await,
        }
    }

    /// Reads the report of a transfer that has ended.
    pub(super) async fn report(&self, id: TransferId) -> Result<DetailedReport, CliError> {
        match self {
            Self::Configured(context) => {
                Ok(context.client_with_timeout(REQUEST_TIMEOUT)?.detailed_report(id).await?)
            }
            Self::Temporary(pair) => pair.report(id).map_err(|error| {
                CliError::general(format!("cannot read the report of the transfer: {error}"))
            }),
        }
    }

    /// One page of a transfer's report, which may still grow.
    pub(super) async fn report_page(&self, id: TransferId, cursor: Option<&str>) -> Option<DetailedReport> {
        match self {
            Self::Configured(context) => context.client().ok()?.detailed_report_page(id, cursor).await.ok(),
            Self::Temporary(pair) => {
                let start = cursor.map_or(Ok(0), str::parse).ok()?;
                pair.report_page(id, start).ok()
            }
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

/// A request can carry long lists.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// What a command asks for, before the nodes are known.
pub(super) struct RouteRequest<'a> {
    pub(super) operands: Operands,
    /// See [`super::peer_choice`].
    pub(super) peer: Option<String>,
    pub(super) settings: &'a Settings,
    pub(super) resolved: Resolved,
}

/// Running temporary nodes, and the paths as the near node needs them.
struct Endpoints {
    pair: Pair,
    sources: Vec<PathText>,
    destination: PathText,
}

impl RouteRequest<'_> {
    /// Starts temporary nodes if they are needed, and returns the request as the near node needs it.
    pub(super) async fn open(mut self, context: &Context) -> Result<(Route, SafeguardedRequest), CliError> {
        self.announce(context);
        let Some(peer) = self.peer.take() else { return self.open_temporary(context).await };
        if self.settings.has(Opt::CopyAs) {
            return Err(CliError::usage("--copy-as cannot change the user of the service")
                .with_hint(format!("write USER@{peer} to use ssh")));
        }
        let is_pull = self.operands.is_pull;
        if !is_pull {
            refuse_home(&mut self.resolved, &peer)?;
        }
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
        let direction = self.direction();
        let request = self.resolved.request(direction, peer, sources, destination)?;
        let (paths, safeguards) = request.clone().into_parts();
        DataplaneView::open(context).check(&paths, safeguards.backup_dir.as_ref().map(PathText::as_path))?;
        Ok((Route::Configured(context.clone()), request))
    }

    /// With `-v`, names the route on standard error.
    fn announce(&self, context: &Context) {
        // A program that calls rsync may take any text there for an error. It gets the line only if the route is not
        // the one that rsync would take.
        let is_unexpected = multicall::is_rsync() && self.peer.is_none() && !output::stderr_is_terminal();
        if context.verbosity == 0 || self.settings.has(Opt::NotVerbose) || is_unexpected {
            return;
        }
        let route = match (&self.peer, &self.operands.host) {
            (Some(peer), _) => format!("peer {peer}, through this host's node"),
            (None, Some(Host { user: Some(user), name })) => {
                format!("ssh to {}@{}", user.display(), name.display())
            }
            (None, Some(Host { user: None, name })) => format!("ssh to {}", name.display()),
            (None, None) => "local".to_owned(),
        };
        context.note(&format!("dwcp: route: {}", plain(&route)));
    }

    async fn open_temporary(mut self, context: &Context) -> Result<(Route, SafeguardedRequest), CliError> {
        self.resolved.sync.rules.splice(..0, protecting_rules());
        // After an ssh login, the working directory is the home directory.
        let typed = |path: &[u8]| if path.is_empty() { b".".to_vec() } else { path.to_vec() };
        let sources = self.operands.sources.iter().map(|path| typed(path)).collect();
        let destination = typed(&self.operands.destination);
        let Endpoints { pair, sources, destination } = match self.operands.is_pull {
            true => self.start_pull(context, sources, &destination).await?,
            false => self.start_push(context, sources, &destination).await?,
        };
        if self.operands.host.is_none() {
            self.resolved.super_user = self.resolved.super_user.for_local_copy();
        }
        let direction = self.direction();
        if pair.has_feature(dwcp_abi::wire::hello::FEATURE_SYNC_3) {
            self.settings.add_newer_defaults(&mut self.resolved, direction);
        }
        let request = self.resolved.request(direction, pair.peer().to_owned(), sources, destination)?;
        Ok((Route::Temporary(pair), request))
    }

    async fn start_pull(
        &mut self,
        context: &Context,
        sources: Vec<Vec<u8>>,
        destination: &[u8],
    ) -> Result<Endpoints, CliError> {
        // `--relative` keeps the paths that wildcards match, so the far end must expand them before they are split.
        let expands_first = self.resolved.is_relative && self.resolved.listed.is_none();
        let (sources, directories): (Vec<_>, Vec<_>) = match expands_first {
            true => sources.iter().map(|source| marked(source)).unzip(),
            false => (select(&mut self.resolved, sources, Origin::FileSystem)?, Vec::new()),
        };
        if directories.iter().any(|directory| has_wildcard(directory)) {
            return Err(CliError::usage(
                "--relative does not support a wildcard before /./ in a remote source",
            )
            .with_hint("name each directory as a separate source"));
        }
        let read = sources.iter().chain(&directories).cloned().map(OsString::from_vec).collect();
        let pair = self.start_pair(context, Access { read, ..Access::default() }).await?;
        let answered = pair.read_paths();
        let mut expanded = answered[..answered.len().saturating_sub(directories.len())].to_vec();
        let arrival = if expands_first { Arrival::KeptPath } else { Arrival::LastComponent };
        far_paths::check_sources(&sources, &expanded, arrival)?;
        if expands_first {
            let paths = expanded.iter().map(|source| source.as_bytes().to_vec()).collect();
            expanded = absolute_all(&select(&mut self.resolved, paths, Origin::FileSystem)?)?;
        }
        Ok(Endpoints { pair, sources: expanded, destination: absolute(destination)? })
    }

    /// Starts the nodes for a remote destination, or for two local paths.
    async fn start_push(
        &mut self,
        context: &Context,
        sources: Vec<Vec<u8>>,
        destination: &[u8],
    ) -> Result<Endpoints, CliError> {
        let sources = select(&mut self.resolved, sources, Origin::FileSystem)?;
        let is_remote = self.operands.host.is_some();
        let is_in_home = |directory: &PathText| is_remote && starts_with_tilde(directory);
        let base = Path::new(OsStr::from_bytes(destination));
        let mut access = Access { write: vec![base.into()], ..Access::default() };
        for directory in receiver_directories(&mut self.resolved) {
            let path = if is_in_home(directory) {
                directory.as_path().into()
            } else {
                base.join(directory.as_path())
            };
            access.write.push(path.into());
        }
        // A far end of any version lists the matches of a path that it is asked to read.
        let is_pattern = is_remote && has_wildcard(destination);
        access.read.extend(is_pattern.then(|| base.into()));
        let named_count = access.write.len();
        let pair = self.start_pair(context, access).await?;
        let answered = Some(pair.write_paths()).filter(|paths| paths.len() == named_count);
        let Some([far_destination, far_directories @ ..]) = answered else {
            return Err(CliError::general("the far end did not resolve the paths of the destination"));
        };
        if is_pattern {
            far_paths::check_destination(destination, far_destination, pair.read_paths())?;
        }
        for (directory, far_directory) in receiver_directories(&mut self.resolved).zip(far_directories) {
            if is_in_home(directory) {
                far_paths::check_home(directory, far_directory)?;
                directory.clone_from(far_directory);
            }
        }
        let destination = far_destination.clone();
        Ok(Endpoints { pair, sources: absolute_all(&sources)?, destination })
    }

    async fn start_pair(&self, context: &Context, access: Access) -> Result<Pair, CliError> {
        let access = Access {
            removes_sources: self.settings.has(Opt::RemoveSourceFiles),
            has_lane_count: self.resolved.options.streams != 0,
            always_compresses: self.settings.has(Opt::Compress),
            ..access
        };
        let account = Account::of(self.settings)?;
        let Some(host) = self.operands.host.clone() else {
            account.map_or(Ok(()), Account::assume)?;
            return Pair::local(context, &access).await;
        };
        let pair = far_program::start(context, self.settings, host, &access).await?;
        account.map_or(Ok(()), Account::assume)?;
        Ok(pair)
    }

    fn direction(&self) -> Direction {
        if self.operands.is_pull { Direction::Fetch } else { Direction::Send }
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

/// Refuses a directory that starts with `~` for a configured peer, which would take the tilde for a name.
pub(crate) fn refuse_home(resolved: &mut Resolved, peer: &str) -> Result<(), CliError> {
    match receiver_directories(resolved).find(|directory| starts_with_tilde(directory)) {
        Some(directory) => {
            Err(CliError::usage(format!("{directory}: the peer {peer} has no home directories"))
                .with_hint("name a directory in the export; write ./~ for a directory that is named ~"))
        }
        None => Ok(()),
    }
}

/// The values of `--backup-dir`, `--link-dest` and its relatives, and `--temp-dir`, which are paths at the receiver.
fn receiver_directories(resolved: &mut Resolved) -> impl Iterator<Item = &mut PathText> {
    resolved
        .safeguards
        .backup_dir
        .iter_mut()
        .chain(&mut resolved.sync.link_dest)
        .chain(&mut resolved.sync.temp_dir)
}

fn starts_with_tilde(path: &PathText) -> bool {
    path.as_bytes().starts_with(b"~")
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
