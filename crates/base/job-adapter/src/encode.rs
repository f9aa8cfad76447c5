//! Encodes jobs as IPC commands, within the size limit of the command ring.
use dwcp_abi::codec::{CodecError, Encoded, SHORT_BYTES_MAX};
use dwcp_abi::ipc::{self, Command, FetchJob, SendJob};
use dwcp_abi::shm::RECORD_BYTES_MAX;
use dwcp_abi::wire::{self, FilterAction, JobChanges, TreeOptions, changed_names};
use dwcp_api::{Change, ChangedName, Changes, Direction, Filter, PathText, SOURCES_MAX, Safeguards};

use crate::passes::OWNER_FLAGS;
use crate::{JobRequest, Passes};

/// Encodes paths for the IPC and the store, each prefixed with a `u16` length.
pub fn join_paths(paths: &[PathText]) -> Vec<u8> {
    let mut list = Vec::new();
    for path in paths {
        let bytes = path.as_bytes();
        // `PathText` bounds a path far below 64 KiB.
        list.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
        list.extend_from_slice(bytes);
    }
    list
}

/// Encodes filter rules for the IPC and the store.
pub fn join_filters(filters: &[Filter]) -> Vec<u8> {
    let mut list = Vec::new();
    for filter in filters {
        let (action, pattern) = match filter {
            Filter::Include(pattern) => (FilterAction::Include, pattern),
            Filter::Exclude(pattern) => (FilterAction::Exclude, pattern),
        };
        list.push(action as u8);
        list.extend_from_slice(&join_paths(std::slice::from_ref(pattern)));
    }
    list
}

/// The [`wire::Safeguards`] record for the IPC and the store; empty if there are no safeguards.
pub fn join_safeguards(safeguards: &Safeguards) -> Vec<u8> {
    if safeguards.is_empty() {
        return Vec::new();
    }
    let backup_dir = safeguards.backup_dir.as_ref().map_or(&[][..], PathText::as_bytes);
    let max_delete = safeguards.max_delete.unwrap_or(wire::Safeguards::NONE.max_delete);
    // `PathText` bounds a path far below 64 KiB.
    [&max_delete.to_le_bytes()[..], &(backup_dir.len() as u16).to_le_bytes(), backup_dir].concat()
}

/// Decodes a job's change report. Returns `None` if it is absent or malformed; it may come from a peer.
pub(crate) fn changes(bytes: &[u8]) -> Option<Changes> {
    let JobChanges { created, replaced, bytes, deleted, metadata, names, .. } =
        JobChanges::decode(bytes).ok()?;
    let named = |named: dwcp_abi::wire::ChangedName<'_>| {
        let change = match named.change {
            wire::Change::Created => Change::Created,
            wire::Change::Replaced => Change::Replaced,
            wire::Change::Deleted => Change::Deleted,
            wire::Change::Metadata => Change::Metadata,
        };
        Some(ChangedName { change, path: PathText::new(named.name).ok()? })
    };
    let names = changed_names(names).map_while(Result::ok).filter_map(named).collect();
    Some(Changes { created, replaced, bytes, deleted, metadata, names })
}

/// Whether the request fits in one dataplane command.
pub fn fits_the_ring(request: &JobRequest) -> bool {
    command_sources(request).len() <= SHORT_BYTES_MAX && start(request, 0, 0, &Passes::default()).is_ok()
}

/// Whether a job works without sources in its lists.
pub(crate) fn fits_without_lists(request: &JobRequest) -> bool {
    let fetch_bytes = || command_sources(request).len() + request.options.to_wire(&[]).1.len();
    request.sources.len() <= SOURCES_MAX
        && fits_the_ring(request)
        && (request.direction == Direction::Send || fetch_bytes() <= wire::JOB_PATHS_BYTES_MAX)
}

/// The encoded sources that the command itself carries.
fn command_sources(request: &JobRequest) -> Vec<u8> {
    match request.sources.first() {
        Some(first) if request.options.sync.lists_sources() => join_paths(std::slice::from_ref(first)),
        Some(_) | None => join_paths(&request.sources),
    }
}

/// The command that starts an attempt of a job.
///
/// # Errors
/// The command exceeds the size limit.
pub fn start(request: &JobRequest, job: u64, attempt: u32, passes: &Passes) -> Result<Vec<u8>, CodecError> {
    let mut options = request.options.clone();
    let moved = options.sync.take_tree_options(OWNER_FLAGS).unwrap_or_default();
    // A fetch runs no hook.
    let is_intermediate = moved.has(TreeOptions::INTERMEDIATE) && request.direction == Direction::Send;
    let (tree, filters) = options.to_wire(&[]);
    let filters = &filters;
    let sources = &command_sources(request);
    let tree = tree.with(TreeOptions::STREAM, request.is_stream());
    let tree = tree.with(TreeOptions::INTERMEDIATE, is_intermediate);
    let tree = tree.with(moved.without(TreeOptions::INTERMEDIATE), true);
    let tree = tree.with(passes.options(), true);
    let is_urgent = request.options.priority == dwcp_api::Priority::High;
    let (streams, is_restricted) = (request.options.streams, request.options.is_restricted);
    let options = ipc::JobOptions { streams, is_urgent, is_restricted, tree };
    let (peer, destination) = (request.peer.as_bytes(), request.destination.as_bytes());
    let command = match request.direction {
        Direction::Send => {
            Command::Send(SendJob { job, attempt, peer, destination, options, filters, sources })
        }
        Direction::Fetch => {
            Command::Fetch(FetchJob { job, attempt, peer, destination, options, filters, sources })
        }
    };
    encode(&command)
}

/// Encodes a command for the ring.
///
/// # Errors
/// The command exceeds the size limit.
pub fn encode(command: &Command<'_>) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![0; RECORD_BYTES_MAX];
    let length = command.encode(&mut bytes)?;
    bytes.truncate(length);
    Ok(bytes)
}
