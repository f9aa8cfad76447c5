//! Starts a pair of temporary nodes, lets the far end resolve its paths, and builds the job's request from them.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

use dwcp_api::{Direction, PathText, SafeguardedRequest};
use dwcp_rsync::{JobPlan, Origin, RoutePlan, split_at_marker};

use super::copy_as::Account;
use super::far_paths::{self, Arrival};
use super::{Route, absolute, absolute_all, far_program};
use crate::context::Context;
use crate::exit::CliError;
use crate::sync_node::pattern::has_wildcard;
use crate::sync_node::{Access, Pair, protecting_rules};

pub(super) async fn open(
    context: &Context,
    mut job: JobPlan,
) -> Result<(Route, SafeguardedRequest), CliError> {
    job.resolved.sync.rules.splice(..0, protecting_rules());
    // After an ssh login, the working directory is the home directory.
    let typed = |path: &[u8]| if path.is_empty() { b".".to_vec() } else { path.to_vec() };
    let sources = job.operands.sources.iter().map(|path| typed(path)).collect();
    let destination = typed(&job.operands.destination);
    let direction = job.operands.direction();
    let Endpoints { pair, sources, destination } = match direction {
        Direction::Fetch => start_pull(context, &mut job, sources, &destination).await?,
        Direction::Send => start_push(context, &mut job, sources, &destination).await?,
    };
    super::snapshots::complete(&mut job, &sources, &destination)?;
    job.resolved.add_temporary_defaults(direction);
    if pair.has_feature(dwcp_abi::wire::hello::FEATURE_CHANGING_FILES) {
        job.resolved.allow_changing_new_files();
    }
    let request = job.resolved.request(direction, pair.peer().to_owned(), sources, destination)?;
    Ok((Route::Temporary(Box::new(pair)), request))
}

/// Running temporary nodes, and the paths as the near node needs them.
struct Endpoints {
    pair: Pair,
    sources: Vec<PathText>,
    destination: PathText,
}

async fn start_pull(
    context: &Context,
    job: &mut JobPlan,
    sources: Vec<Vec<u8>>,
    destination: &[u8],
) -> Result<Endpoints, CliError> {
    // `--relative` keeps the paths that wildcards match, so the far end must expand them before they are split.
    let expands_first = job.resolved.splits_sources();
    let (sources, directories): (Vec<_>, Vec<_>) = match expands_first {
        true => sources.iter().map(|source| marked(source)).unzip(),
        false => (job.resolved.select(sources, Origin::FileSystem)?, Vec::new()),
    };
    if directories.iter().any(|directory| has_wildcard(directory)) {
        return Err(CliError::usage("--relative does not support a wildcard before /./ in a remote source")
            .with_hint("name each directory as a separate source"));
    }
    let read = sources.iter().chain(&directories).cloned().map(OsString::from_vec).collect();
    let destination = absolute(destination)?;
    let counterpart = crate::sync::earlier_runs::counterpart(&destination);
    let is_destination_empty = dwcp_sync_node::is_empty_destination(destination.as_path());
    let access = Access { read, counterpart, is_destination_empty, ..Access::default() };
    let pair = start_pair(context, job, access).await?;
    let answered = pair.read_paths();
    let mut expanded = answered[..answered.len().saturating_sub(directories.len())].to_vec();
    let arrival = if expands_first { Arrival::KeptPath } else { Arrival::LastComponent };
    far_paths::check_sources(&sources, &expanded, arrival)?;
    if expands_first {
        let paths = expanded.iter().map(|source| source.as_bytes().to_vec()).collect();
        expanded = absolute_all(&job.resolved.select(paths, Origin::FileSystem)?)?;
    }
    Ok(Endpoints { pair, sources: expanded, destination })
}

/// Starts the nodes for a remote destination, or for two local paths.
async fn start_push(
    context: &Context,
    job: &mut JobPlan,
    sources: Vec<Vec<u8>>,
    destination: &[u8],
) -> Result<Endpoints, CliError> {
    let sources = job.resolved.select(sources, Origin::FileSystem)?;
    let is_remote = matches!(job.route, RoutePlan::Ssh(_));
    let is_in_home = |directory: &PathText| is_remote && directory.as_bytes().starts_with(b"~");
    let base = Path::new(OsStr::from_bytes(destination));
    let mut access = Access { write: vec![base.into()], ..Access::default() };
    for directory in job.resolved.receiver_directories() {
        let path =
            if is_in_home(directory) { directory.as_path().into() } else { base.join(directory.as_path()) };
        access.write.push(path.into());
    }
    // The far end lists the matches of a path that it is asked to read.
    let is_pattern = is_remote && has_wildcard(destination);
    access.read.extend(is_pattern.then(|| base.into()));
    let named_count = access.write.len();
    let pair = start_pair(context, job, access).await?;
    let answered = Some(pair.write_paths()).filter(|paths| paths.len() == named_count);
    let Some([far_destination, far_directories @ ..]) = answered else {
        return Err(CliError::general("the far end did not resolve the paths of the destination"));
    };
    if is_remote {
        far_paths::check_escapes(destination, far_destination)?;
    }
    if is_pattern {
        far_paths::check_destination(destination, far_destination, pair.read_paths())?;
    }
    for (directory, far_directory) in job.resolved.receiver_directories().zip(far_directories) {
        if is_in_home(directory) {
            far_paths::check_home(directory, far_directory)?;
            directory.clone_from(far_directory);
        }
    }
    let destination = far_destination.clone();
    Ok(Endpoints { pair, sources: absolute_all(&sources)?, destination })
}

async fn start_pair(context: &Context, job: &JobPlan, access: Access) -> Result<Pair, CliError> {
    let access = Access {
        removes_sources: job.removes_sources,
        has_lane_count: job.resolved.options.streams != 0,
        always_compresses: job.always_compresses,
        ..access
    };
    let account = job.copy_as.as_deref().map(Account::look_up).transpose()?;
    let RoutePlan::Ssh(ssh) = &job.route else {
        account.map_or(Ok(()), Account::assume)?;
        return Pair::local(context, &access).await;
    };
    let pair = far_program::start(context, ssh, &access).await?;
    account.map_or(Ok(()), Account::assume)?;
    Ok(pair)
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
