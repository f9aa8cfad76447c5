//! Routes the messages of attachments between the engine and the threads of this worker's jobs.
use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use crossbeam_channel::{Sender, TrySendError, bounded};
use dwcp_abi::codec::{CodecError, Encoded as _};
use dwcp_abi::wire::{
    ATTACHMENT_WINDOW_PARTS, AttachmentAck, AttachmentKind, AttachmentMessage, ErrorCode, SyncFlag,
    SyncOptions, TreeOptions, WatchJob,
};
use dwcp_engine::{Input, JobKey, Owner};
use dwcp_fstree::Side;

use super::no_thread;
use crate::jobs::{Mailbox, Refusal, SyncJob, TreeReply, receive_early_report, send_early_report};
use crate::shared::Inbox;
use crate::worker::context::Context;

/// The open channels.
#[derive(Default)]
pub(super) struct AttachmentRoutes(HashMap<(JobKey, AttachmentKind), Route>);

struct Route {
    /// The serial number of the thread's replies.
    serial: u64,
    thread: Sender<Vec<u8>>,
}

impl AttachmentRoutes {
    /// Splits what follows a job's safeguards into its options and its filter rules, and opens the channels that the
    /// job's thread on this `side` needs.
    pub(super) fn prepare<'a>(
        &mut self,
        cx: &Context,
        job: JobKey,
        side: Side,
        tree: TreeOptions,
        filters: &'a [u8],
    ) -> Result<(SyncJob, &'a [u8]), Refusal> {
        let (mut sync, rules) = parse(tree, filters)?;
        let sender_owns_job = (side == Side::Sender) == (job.owner == Owner::Local);
        // The lists of a fetch have been sent before its receiver starts.
        if sync.attached.is_some() && (side == Side::Sender || sender_owns_job) {
            sync.lists = Some(self.open(cx, job, AttachmentKind::Lists));
        }
        if sync.sender_needs_report(sender_owns_job) {
            sync.report = Some(self.open(cx, job, AttachmentKind::Report));
        }
        if sync.spec.has(SyncFlag::RemoveSourceFiles) && !tree.has(TreeOptions::DRY_RUN) {
            sync.receipts = Some(self.open(cx, job, AttachmentKind::Receipts));
        }
        // The owner of a fetch has the report already, and a dry run is printed at its end.
        if sender_owns_job
            && sync.spec.has(SyncFlag::Itemize)
            && !tree.has(TreeOptions::DRY_RUN)
            && let Err(error) = self.start_early_report(cx, job, side, tree)
        {
            tracing::debug!(%error, "the changes of a job are reported only at its end");
        }
        Ok((sync, rules))
    }

    fn start_early_report(
        &mut self,
        cx: &Context,
        job: JobKey,
        side: Side,
        tree: TreeOptions,
    ) -> io::Result<()> {
        match side {
            Side::Sender => {
                let mailbox = self.open(cx, job, AttachmentKind::EarlyReport);
                receive_early_report(cx.node.streams.state(), job, mailbox)
            }
            Side::Receiver => {
                let mailbox = self.open(cx, job, AttachmentKind::EarlyReport);
                send_early_report(&cx.node, job, tree.has(TreeOptions::DELETE), mailbox)
            }
        }
    }

    /// Starts to send the attached lists of a local fetch, if it has any.
    pub(super) fn send_lists(
        &mut self,
        cx: &Context,
        job: JobKey,
        tree: TreeOptions,
        filters: &[u8],
    ) -> Result<(), Refusal> {
        let (mut sync, _) = parse(tree, filters)?;
        if sync.attached.is_none() {
            return Ok(());
        }
        sync.lists = Some(self.open(cx, job, AttachmentKind::Lists));
        let state = cx.node.streams.state().to_owned();
        // If this fails, the job has ended or the peer refuses it.
        let send = move || drop(sync.send_lists(&state));
        std::thread::Builder::new().name(format!("lists-{}", job.id)).spawn(send).map(drop).map_err(no_thread)
    }

    fn open(&mut self, cx: &Context, job: JobKey, kind: AttachmentKind) -> Mailbox {
        let ((sender, inbox), serial) = (bounded(2 * ATTACHMENT_WINDOW_PARTS), cx.node.next_serial());
        self.0.insert((job, kind), Route { serial, thread: sender });
        let (node, worker) = (Arc::clone(&cx.node), cx.worker);
        Mailbox::new(kind, inbox, move |payload| {
            node.post(worker, Inbox::Tree { serial, reply: TreeReply::Attachment { job, kind, payload } });
        })
    }

    /// The serial number of an open channel.
    pub(super) fn serial(&self, job: JobKey, kind: AttachmentKind) -> Option<u64> {
        self.0.get(&(job, kind)).map(|route| route.serial)
    }

    /// Closes a job's channels, which ends the waits of its threads.
    pub(super) fn close(&mut self, job: JobKey) {
        AttachmentKind::ALL.iter().for_each(|kind| drop(self.0.remove(&(job, *kind))));
    }

    /// Passes a message from the peer to its thread. A full channel drops it, and the peer repeats it.
    pub(super) fn deliver(&self, cx: &mut Context, job: JobKey, payload: Vec<u8>) {
        let Ok(message) = AttachmentMessage::decode(&payload) else { return };
        let (kind, is_part) = (message.kind(), matches!(message, AttachmentMessage::Part(_)));
        let Some(Route { thread, .. }) = self.0.get(&(job, kind)) else { return };
        // The thread has finished with the attachment, and its last acknowledgement was lost.
        if matches!(thread.try_send(payload), Err(TrySendError::Disconnected(_))) && is_part {
            let mut ack = [0; 32];
            let done = AttachmentMessage::Ack(AttachmentAck { kind, received: 0, is_done: true, error: &[] });
            if let Ok(length) = done.encode(&mut ack) {
                cx.input(Input::SendAttachment { job, payload: &ack[..length] });
            }
        }
    }
}

fn parse(tree: TreeOptions, filters: &[u8]) -> Result<(SyncJob, &[u8]), Refusal> {
    let unreadable = |error: CodecError| {
        Refusal::new(
            ErrorCode::Protocol,
            format!("the job's options cannot be read: {error}; compare the versions of both nodes"),
        )
    };
    let (watch, filters) = WatchJob::split(tree, filters).map_err(unreadable)?;
    let (options, rules) = SyncOptions::split(tree, filters).map_err(unreadable)?;
    match (tree.has(TreeOptions::SYNC), tree.has(TreeOptions::STREAM)) {
        (false, _) => Ok((SyncJob::default(), rules)),
        (true, false) => Ok((SyncJob { watch, ..SyncJob::parse(&options)? }, rules)),
        (true, true) => Err(Refusal::new(ErrorCode::Protocol, "rsync's options do not apply to a stream")),
    }
}
