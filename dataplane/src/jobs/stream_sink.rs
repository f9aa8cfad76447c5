//! The destination of a received stream: a file that gets its final name when it is complete, or a client process.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use dwcp_engine::JobKey;

use super::Destination;
use super::baseline_access::BaselineAccess;
use super::earlier_runs::End;
use super::pins::{Attempt, destination_root};
use super::stream_fsync::FsyncThread;
use super::stream_reorder::{PARTS_IN_FILE_MAX, PARTS_OPEN_MAX};
use crate::pipes::{PipeWriter, Spool};
use crate::runtime_config::Refusal;
use crate::shared::SharedState;
use dwcp_baselines::FileBaseline;
use dwcp_fstree::{StreamFile, StreamOptions};

/// The destination of one stream.
pub(super) enum Sink {
    File(StreamFile, FsyncThread),
    Program { spool: Spool, outlet: PipeWriter },
}

impl Sink {
    /// Opens the sink for an attempt, and returns the file that the stream will replace as a baseline.
    pub(super) fn open(
        node: &Arc<SharedState>,
        job: JobKey,
        attempt: u32,
        destination: Destination,
    ) -> Result<(Self, Option<Arc<FileBaseline>>), Refusal> {
        match destination {
            Destination::Exported(path) => {
                let (config, peer) = (node.config(), node.peer_name(job.peer));
                let (root, is_privileged) = config.destination(&peer, &path)?;
                let pinning = Attempt { job, number: attempt, tree: dwcp_abi::wire::TreeOptions::STREAM };
                let destination = destination_root(&path, &root)?;
                pinning.verify_destination(node, &destination)?;
                let end = End { node, job, tree: pinning.tree, sync: &Default::default(), is_watch: false };
                end.check_destination(&destination, false)?;
                let may_read = config.source(&peer, &path).is_ok();
                let options = StreamOptions {
                    tag: node.job_tag(job),
                    attempt,
                    is_privileged,
                    write_only: !may_read,
                    abandoned_before: node.clock.abandoned_before(),
                    state: node.streams.state(),
                };
                let joined = StreamFile::open(root, &path, options);
                let joined = joined.map_err(Refusal::from)?;
                let fsync = FsyncThread::start(job.id, joined.file()).map_err(|error| {
                    Refusal::new(ErrorCode::Busy, format!("cannot start a thread for the stream: {error}"))
                        .with_errno(error.raw_os_error())
                })?;
                let access = BaselineAccess::new(job, may_read);
                let replaced =
                    joined.previous_version().and_then(|replaced| access.replaced_unhashed(node, replaced));
                Ok((Self::File(joined, fsync), replaced.map(Arc::new)))
            }
            Destination::Local { .. } => {
                let failed = |error: std::io::Error| {
                    Refusal::new(
                        ErrorCode::Io,
                        format!("cannot spool a stream in the state directory: {error}"),
                    )
                    .with_errno(error.raw_os_error())
                };
                let spool = Spool::new(&node.streams).map_err(failed)?;
                let outlet = PipeWriter::start(&node.streams, job.id, &spool).map_err(failed)?;
                Ok((Self::Program { spool, outlet }, None))
            }
        }
    }

    pub(super) fn file(&self) -> &Arc<OwnedFd> {
        match self {
            Self::File(joined, _) => joined.file(),
            Self::Program { spool, .. } => spool.file(),
        }
    }

    /// Maximum number of parts that are announced but not yet contiguous.
    pub(super) const fn parts_max(&self) -> usize {
        match self {
            Self::File(..) => PARTS_IN_FILE_MAX,
            Self::Program { .. } => PARTS_OPEN_MAX,
        }
    }
}
