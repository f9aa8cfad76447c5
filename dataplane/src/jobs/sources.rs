//! The sources of a sending job before they are opened. A worker passes them to the job's thread, because opening an
//! export's directory can wait for storage.
use std::collections::HashMap;
use std::sync::Arc;

use dwcp_abi::ipc::strings;
use dwcp_abi::wire::{ErrorCode, JOB_SOURCES_MAX, SyncFlag};
use dwcp_engine::JobKey;

use crate::runtime_config::Refusal;
use crate::shared::SharedState;
use dwcp_fstree::{Base, OwnFiles, Source, SyncSpec};

/// The paths that a job sends.
#[derive(Debug)]
pub enum SourcePaths {
    /// The local operator chose them.
    Local {
        /// The absolute paths.
        paths: Vec<Vec<u8>>,
        /// The job must not touch the node's own files.
        is_restricted: bool,
    },
    /// A peer fetches them from exports; the list is encoded as in its request.
    Exported(Vec<u8>),
}

impl SourcePaths {
    /// The paths in the job's command, and then those in its lists.
    pub(super) fn all(&self, sync: &SyncSpec) -> Result<Vec<Vec<u8>>, Refusal> {
        let mut paths = match self {
            Self::Local { paths, .. } => paths.clone(),
            Self::Exported(list) => strings(list)
                .map(|path| path.map(<[u8]>::to_vec))
                .collect::<Result<_, _>>()
                .map_err(|error| Refusal::new(ErrorCode::Protocol, error.to_string()))?,
        };
        paths.extend(sync.listed_sources().map(<[u8]>::to_vec));
        if paths.len() > JOB_SOURCES_MAX {
            let text = format!("the job exceeds the limit of {JOB_SOURCES_MAX} sources");
            return Err(Refusal::new(ErrorCode::Protocol, text));
        }
        Ok(paths)
    }

    /// Checks a peer's permission and opens the directories of its exports. A job that removes its sources must also be
    /// allowed to write there.
    pub(super) fn open(
        &self,
        node: &SharedState,
        job: JobKey,
        sync: &SyncSpec,
    ) -> Result<Vec<Source>, Refusal> {
        let paths = self.all(sync)?;
        let config = node.config();
        let own_files = if sync.has(SyncFlag::RemoveSourceFiles) {
            OwnFiles::for_writing(&config.own_paths)
        } else {
            OwnFiles::for_reading(&config.own_paths)
        };
        if let Self::Local { is_restricted, .. } = *self {
            let local = if is_restricted { Base::Restricted(own_files) } else { Base::Local };
            let source = |path: Vec<u8>| {
                let provider = config.temporary.as_ref().and_then(|temporary| temporary.providers.get(&path));
                Source { base: provider.map_or_else(|| local.clone(), Base::Provided), path }
            };
            return Ok(paths.into_iter().map(source).collect());
        }
        let peer = node.peer_name(job.peer);
        config.admit_job()?;
        let mut sources = Vec::new();
        let mut exports = HashMap::new();
        for path in &paths {
            if sync.has(SyncFlag::RemoveSourceFiles) {
                config.destination(&peer, path)?;
            }
            let mut source = config.source_without(own_files.clone(), &peer, path)?;
            // The sources of one export share a descriptor, because they can outnumber the limit on open files.
            if let Base::Export(export) | Base::PrivilegedExport(export) = &mut source.base {
                let prefix = &path[..path.len() - source.path.len()];
                *export = Arc::clone(exports.entry(prefix).or_insert_with(|| Arc::clone(export)));
            }
            sources.push(source);
        }
        if sources.is_empty() {
            return Err(Refusal::new(ErrorCode::NotFound, "the fetch specifies no path"));
        }
        Ok(sources)
    }
}
