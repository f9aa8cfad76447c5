//! Starts the thread of a sending job, and passes the engine's requests to it.
use dwcp_abi::ipc::{Access, strings};
use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_engine::{FetchSpec, Input, JobKey, Owner};

use super::{AttemptId, JobTable, no_thread};
use crate::jobs::{
    Refusal, ScanCommand, ScanTree, SendTree, SourcePaths, start_scanner, start_stream_sender,
};
use crate::tree::Side;
use crate::worker::codec::CodecPolicy;
use crate::worker::context::Context;

impl JobTable {
    /// `fetch` is set if a peer started the job.
    pub(in crate::worker) fn open_scanner(
        &mut self,
        cx: &mut Context,
        id: AttemptId,
        fetch: Option<FetchSpec>,
        tree: TreeOptions,
    ) {
        let job = id.job;
        if let Some(fetch) = &fetch {
            let paths = strings(&fetch.sources).filter_map(Result::ok).map(<[u8]>::to_vec);
            self.grants.record(cx, job, Access::Read, paths.collect());
        }
        self.record_location(cx, job, Access::Read, tree.has(TreeOptions::STREAM));
        match self.start_scanner(cx, id, fetch, tree) {
            Ok(scanner) => drop(self.scanners.insert(job, scanner)),
            Err(refusal) => cx.input(Input::ScannerOpened { job, result: Err(refusal) }),
        }
    }

    fn start_scanner(
        &mut self,
        cx: &Context,
        id: AttemptId,
        fetch: Option<FetchSpec>,
        tree: TreeOptions,
    ) -> Result<SendTree, Refusal> {
        let (sources, destination, filters) = match (fetch, self.local.get(&id.job)) {
            (Some(fetch), _) => (SourcePaths::Exported(fetch.sources), Vec::new(), fetch.filters),
            (None, Some(local)) => {
                let sources =
                    SourcePaths::Local { paths: local.sources.clone(), is_restricted: local.is_restricted };
                (sources, local.destination.clone(), local.filters.clone())
            }
            (None, None) => return Err(Refusal::new(ErrorCode::NotFound, "the job's sources are gone")),
        };
        let (sync, rules) = self.attachments.prepare(cx, id.job, Side::Sender, tree, &filters)?;
        if tree.has(TreeOptions::STREAM) {
            return start_stream_sender(&cx.node, cx.worker, id.job, sources).map_err(no_thread);
        }
        let scan = ScanTree {
            job: id.job,
            attempt: id.attempt,
            sources,
            destination,
            rules: rules.to_vec(),
            tree,
            sync,
        };
        start_scanner(&cx.node, cx.worker, scan).map_err(no_thread)
    }

    pub(in crate::worker) fn close_scanner(&mut self, cx: &Context, job: JobKey) {
        drop(self.scanners.remove(&job));
        self.attachments.close(job);
        self.grants.remove(job);
        cx.node.stalls.remove_job(job);
        if job.owner == Owner::Remote {
            // The job's owner has received the failures in the packs.
            self.failures.remove(&job);
        }
    }

    pub(in crate::worker) fn command_scanner(&self, job: JobKey, command: ScanCommand) {
        if let Some(scanner) = self.scanners.get(&job) {
            scanner.submit(command);
        }
    }

    /// Requests the next pack. If the path is slow enough for a single core to keep up, the job's thread also compares
    /// large files before announcing them, and computes deltas of small ones. A path that has no estimate yet counts as
    /// slow enough.
    pub(in crate::worker) fn fill_pack(&self, cx: &Context, policy: &CodecPolicy, job: JobKey) {
        let compare = cx.node.config().transport.deltas && policy.delta_may_be_worthwhile(job.peer, 1);
        self.command_scanner(job, ScanCommand::Fill { compare });
    }
}
