//! The sources of a sending job before they are opened. A worker passes them to the job's thread, because opening an
//! export's directory can wait for storage.
use dwcp_abi::ipc::strings;
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::JobKey;

use crate::runtime_config::Refusal;
use crate::shared::SharedState;
use dwcp_fstree::{Base, Source};

/// The paths that a job sends.
#[derive(Debug)]
pub enum SourcePaths {
    /// The local operator chose them.
    Local(Vec<Vec<u8>>),
    /// A peer fetches them from exports; the list is encoded as in its request.
    Exported(Vec<u8>),
}

impl SourcePaths {
    /// Checks a peer's permission and opens the directories of its exports. A job that `removes` its sources must also be
    /// allowed to write there.
    pub(super) fn open(
        &self,
        node: &SharedState,
        job: JobKey,
        removes: bool,
    ) -> Result<Vec<Source>, Refusal> {
        let list = match self {
            Self::Local(paths) => {
                return Ok(paths.iter().cloned().map(|path| Source { base: Base::Local, path }).collect());
            }
            Self::Exported(list) => list,
        };
        let (config, peer) = (node.config(), node.peer_name(job.peer));
        config.admit_job()?;
        let mut sources = Vec::new();
        for path in strings(list) {
            let path = path.map_err(|error| Refusal::new(ErrorCode::Protocol, error.to_string()))?;
            if removes {
                config.destination(&peer, path)?;
            }
            sources.push(config.source(&peer, path)?);
        }
        if sources.is_empty() {
            return Err(Refusal::new(ErrorCode::NotFound, "the fetch specifies no path"));
        }
        Ok(sources)
    }
}
