//! Starts the thread of a receiving job, and passes packs and the engine's requests to it.
use dwcp_abi::ipc::Access;
use dwcp_abi::wire::{ErrorCode, Safeguards, TreeOptions};
use dwcp_engine::{Input, JobKey, PartialFilePolicy, SendSpec, TaskId};
use dwcp_sys::proactor::Span;

use super::{AttemptId, JobTable, no_thread};
use crate::jobs::{
    ArrivedPack, Destination, PackAdmission, PackBytes, ReceiveCommand, ReceiveTree, Refusal, TreeReply,
    nothing_unpacked, start_receiver, start_stream_receiver,
};
use crate::shared::Inbox;
use crate::tree::{DigestKind, FetchSources, Request, Side};
use crate::worker::context::Context;

/// A pack in its receive buffer.
pub(in crate::worker) struct ReceivedPack {
    pub(in crate::worker) task: TaskId,
    pub(in crate::worker) id: AttemptId,
    pub(in crate::worker) number: u64,
    /// The pack may have arrived before its job.
    pub(in crate::worker) is_early: bool,
    pub(in crate::worker) data: Span,
}

impl JobTable {
    /// `send` is set if a peer started the job, and `wants_baselines` if the sender asks about existing files.
    pub(in crate::worker) fn open_receiver(
        &mut self,
        cx: &mut Context,
        id: AttemptId,
        send: Option<SendSpec>,
        tree: TreeOptions,
        wants_baselines: bool,
    ) {
        let baselines = wants_baselines && cx.node.config().transport.deltas;
        let job = id.job;
        if let Some(send) = &send {
            self.grants.record(cx, job, Access::Write, vec![send.destination.clone()]);
        }
        self.record_location(cx, job, Access::Write, tree.has(TreeOptions::STREAM));
        if let Err(refusal) = self.start_receiver(cx, id, send.as_ref(), tree, baselines) {
            cx.input(Input::ReceiverOpened { job, result: Err(refusal) });
        }
    }

    fn start_receiver(
        &mut self,
        cx: &Context,
        id: AttemptId,
        send: Option<&SendSpec>,
        tree: TreeOptions,
        uses_deltas: bool,
    ) -> Result<(), Refusal> {
        let AttemptId { job, attempt } = id;
        let (destination, fetched, safeguards, filters) = match (send, self.local.get(&job)) {
            (Some(send), _) => {
                let (safeguards, filters) = Safeguards::split(tree, &send.filters).map_err(|error| {
                    Refusal::new(ErrorCode::Protocol, format!("the job's safeguards cannot be read: {error}"))
                })?;
                (Destination::Exported(send.destination.clone()), None, safeguards, filters)
            }
            (None, Some(local)) => {
                let destination = Destination::Local {
                    path: local.destination.clone(),
                    is_restricted: local.is_restricted,
                };
                let safeguards = Safeguards { max_delete: local.max_delete, backup_dir: &local.backup_dir };
                let sources = match cx.node.config().temporary {
                    Some(_) => FetchSources::Plain(local.sources.clone()),
                    None => FetchSources::Exported(local.sources.clone()),
                };
                (destination, Some(sources), safeguards, &local.filters[..])
            }
            (None, None) => return Err(Refusal::new(ErrorCode::NotFound, "the job's destination is gone")),
        };
        let (sync, rules) = self.attachments.prepare(cx, job, Side::Receiver, tree, filters)?;
        if tree.has(TreeOptions::STREAM) && safeguards != Safeguards::NONE {
            return Err(Refusal::new(ErrorCode::Protocol, "safeguards do not apply to a stream"));
        }
        if tree.has(TreeOptions::STREAM) {
            return start_stream_receiver(&cx.node, cx.worker, job, attempt, destination, uses_deltas)
                .map_err(no_thread);
        }
        let request = Request {
            tree,
            rules: rules.to_vec(),
            max_delete: safeguards.limit(),
            backup_dir: safeguards.backup_dir.to_vec(),
            ..Request::default()
        };
        let tree = ReceiveTree { job, attempt, destination, fetched, request, uses_deltas, sync };
        start_receiver(&cx.node, cx.worker, tree).map_err(no_thread)
    }

    /// Closes a receiving job, including one that was refused, and completes the packs that wait for its tree.
    pub(in crate::worker) fn close_receiver(&mut self, cx: &Context, job: JobKey, policy: PartialFilePolicy) {
        self.forget_received(job);
        self.grants.remove(job);
        self.attachments.close(job);
        cx.node.stalls.remove_job(job);
        for (worker, task) in cx.node.receive_trees.remove(job, policy) {
            cx.node.post(worker, Inbox::Tree { serial: 0, reply: nothing_unpacked(task) });
        }
    }

    pub(in crate::worker) fn unpack(&mut self, cx: &mut Context, received: ReceivedPack) {
        let ReceivedPack { task, id, number, is_early, data } = received;
        let bytes = if let Some(pack) = cx.handed_packs.take(data.buffer) {
            PackBytes::Handed(pack)
        } else {
            let bytes = cx.proactor.share(data);
            // The pack is in this core's cache, and a job has many workers but only one thread.
            let verified = DigestKind::verify_pack(&bytes, cx.checksums.cached(data));
            PackBytes::Received { bytes, verified }
        };
        let pack = ArrivedPack { number, bytes };
        let command = ReceiveCommand::Unpack { worker: cx.worker, task, attempt: id.attempt, pack };
        match cx.node.receive_trees.unpack(id.job, command, is_early.then_some(cx.now)) {
            PackAdmission::Yes => {}
            // The job has ended, and its final message gives the outcome.
            PackAdmission::NoJob => self.apply_reply(cx, nothing_unpacked(task)),
            PackAdmission::QueueFull => self.apply_reply(cx, TreeReply::Unclaimed { task }),
        }
    }
}

pub(in crate::worker) fn command_receiver(cx: &Context, job: JobKey, command: ReceiveCommand) {
    if let Some(commands) = cx.node.receive_trees.get(job) {
        // If the thread has exited, it has already reported why.
        drop(commands.send(command));
    }
}

/// Releases early packs whose job did not start in time.
pub(super) fn expire_early_packs(cx: &Context) {
    for (worker, task) in cx.node.receive_trees.take_late(cx.now) {
        cx.node.post(worker, Inbox::Tree { serial: 0, reply: TreeReply::Unclaimed { task } });
    }
}
