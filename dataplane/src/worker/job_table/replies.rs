//! Passes the replies of job threads to the engine.
use std::sync::Arc;
use std::thread;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{JobChanges, JobSavings};
use dwcp_engine::{Input, JobKey, JobSummary, PartialFilePolicy};
use dwcp_outcome::list;

use super::JobTable;
use super::closing::JobResult;
use crate::jobs::TreeReply;
use crate::jobs::due_hook::unstored_hook;
use crate::shared::Inbox;
use crate::worker::context::Context;
use crate::worker::file_io::FileIo;

impl JobTable {
    /// Handles a reply from a job's thread. Replies from a closed tree are dropped.
    pub(in crate::worker) fn on_reply(
        &mut self,
        cx: &mut Context,
        files: &mut FileIo,
        serial: u64,
        reply: TreeReply,
    ) {
        if let TreeReply::Finished { job, result } = &reply {
            let changes = result.as_ref().map_or(&[][..], |summary| &summary.changes);
            self.incoming.tree_finished(*job, changes, cx.now);
            self.send_incoming_ends(&mut cx.control);
        }
        let current = match &reply {
            TreeReply::ScannerOpened { job, .. }
            | TreeReply::SourcesListed { job, .. }
            | TreeReply::Filled { job, .. }
            | TreeReply::Offers { job, .. }
            | TreeReply::DirMetadataFilled { job, .. }
            | TreeReply::Reannounced { job, .. }
            | TreeReply::Prepared { job, .. }
            | TreeReply::Unknown { job, .. }
            | TreeReply::ProposeOriginal { job, .. }
            | TreeReply::Compare { job, .. }
            | TreeReply::SegmentsHashed { job, .. }
            | TreeReply::Checked { job, .. } => self.scanners.get(job).map(|tree| tree.serial),
            TreeReply::ReceiverOpened { job, .. }
            | TreeReply::TargetOpened { job, .. }
            | TreeReply::OffersChecked { job, .. }
            | TreeReply::Committed { job, .. }
            | TreeReply::Signed { job, .. }
            | TreeReply::SegmentsCompared { job, .. }
            | TreeReply::Finished { job, .. } => cx.node.receive_trees.serial(*job),
            TreeReply::Attachment { job, kind, .. } => self.attachments.serial(*job, *kind),
            // A task must complete, whatever has happened to its job.
            TreeReply::Unpacked { .. } | TreeReply::Unclaimed { .. } => Some(serial),
        };
        if current == Some(serial) {
            return match reply {
                TreeReply::Finished { job, result: Ok(summary) } if summary.failures == 0 => {
                    self.finish_after_due_hook(cx, job, serial, summary)
                }
                reply => self.apply_reply(cx, reply),
            };
        }
        if let TreeReply::Filled { objects, .. } = reply {
            for object in objects {
                files.close(cx, object.file);
            }
        } else if let TreeReply::Reannounced { found, .. } = reply {
            files.close(cx, found.file);
        }
    }

    /// Passes on the result of a complete tree. If a hook is due, a thread first stores its record and then repeats the
    /// reply, which is dropped like any other if the attempt has ended meanwhile.
    fn finish_after_due_hook(&mut self, cx: &mut Context, job: JobKey, serial: u64, summary: JobSummary) {
        let Some(file) = self.incoming.take_due_hook(cx, job) else {
            return self.apply_reply(cx, TreeReply::Finished { job, result: Ok(summary) });
        };
        let node = Arc::clone(&cx.node);
        let worker = cx.worker;
        let spawned = thread::Builder::new().name(format!("hook-{}", job.id)).spawn(move || {
            dwcp_sys::topology::unpin_current_thread();
            let result = file.store(node.streams.state()).map(|()| summary);
            node.post(worker, Inbox::Tree { serial, reply: TreeReply::Finished { job, result } });
        });
        if let Err(error) = spawned {
            self.apply_reply(cx, TreeReply::Finished { job, result: Err(unstored_hook(&error)) });
        }
    }

    pub(super) fn apply_reply(&mut self, cx: &mut Context, reply: TreeReply) {
        match reply {
            TreeReply::SourcesListed { job, paths } => self.grants.record_listed(cx, job, paths),
            TreeReply::ScannerOpened { job, result } => {
                cx.input(Input::ScannerOpened { job, result });
            }
            TreeReply::Filled { job, pack, entries, bytes, objects, failures, causes, end } => {
                let listed = self.failures.entry(job).or_default();
                causes.into_iter().for_each(|cause| list::add(listed, cause, FAILURES_LISTED));
                let pack = cx.node.packs.insert(pack, bytes);
                cx.input(Input::Filled { job, pack, entries, bytes, objects, failures, end });
            }
            TreeReply::Offers { job, offers } => cx.input(Input::Offers { job, offers }),
            TreeReply::OffersChecked { job, offer_id, missing, held } => {
                cx.input(Input::OffersChecked { job, offer_id, missing, held });
            }
            TreeReply::DirMetadataFilled { job, pack, entries, end } => {
                let pack = cx.node.packs.insert(pack, 0);
                cx.input(Input::DirMetadataFilled { job, pack, entries, end });
            }
            TreeReply::Reannounced { job, pack, found } => {
                let pack = cx.node.packs.insert(pack, 0);
                cx.input(Input::Reannounced { job, pack, found });
            }
            TreeReply::Prepared { job, object, whole } => {
                cx.input(Input::Prepared { job, object, whole });
            }
            TreeReply::Unknown { job, object, seed } => {
                cx.input(Input::RequestSignature { job, object, seed });
            }
            TreeReply::ProposeOriginal { job, object, original } => {
                cx.input(Input::ProposeOriginal { job, object, original });
            }
            TreeReply::Signed { job, object, signature } => {
                cx.input(Input::Signed { job, object, signature });
            }
            TreeReply::Compare { job, object, seed, baseline } => {
                cx.input(Input::Compare { job, object, seed, baseline });
            }
            TreeReply::SegmentsHashed { job, range, result } => {
                cx.input(Input::SegmentsHashed { job, range, result })
            }

            TreeReply::SegmentsCompared { job, range, result } => {
                cx.input(Input::SegmentsCompared { job, range, result });
            }
            TreeReply::Checked { job, object, check } => {
                cx.input(Input::SourceChecked { job, object, check });
            }
            TreeReply::ReceiverOpened { job, result } => {
                if result.is_err() {
                    self.close_receiver(cx, job, PartialFilePolicy::Keep);
                }
                cx.input(Input::ReceiverOpened { job, result });
            }
            TreeReply::Unpacked { task, entries, bytes, opened, failures, fatal } => {
                cx.stats.add(Counter::PlainBytesReceived, bytes);
                cx.input(Input::Unpacked { task, entries, bytes, opened, failures, fatal });
            }
            TreeReply::Attachment { job, payload, .. } => {
                cx.input(Input::SendAttachment { job, payload: &payload })
            }
            TreeReply::Unclaimed { task } => cx.input(Input::Unclaimed { task }),
            TreeReply::TargetOpened { job, opened } => cx.input(Input::TargetOpened { job, opened }),
            TreeReply::Committed { job, object, result } => {
                cx.stats.add(Counter::ObjectsReceived, u64::from(result.is_ok()));
                cx.input(Input::Committed { job, object, result });
            }
            TreeReply::Finished { job, mut result } => {
                if let Ok(summary) = &mut result {
                    count_savings(cx, &summary.changes);
                }
                self.close_receiver(cx, job, PartialFilePolicy::Keep);
                self.report_when_closed(cx, job, JobResult::Received(result));
            }
        }
    }
}

/// Limit on the failure messages kept per job.
const FAILURES_LISTED: usize = 20;

/// Counts the savings in a job's changes.
fn count_savings(cx: &mut Context, changes: &[u8]) {
    let savings = JobChanges::decode(changes).map_or(JobSavings::NONE, |changes| changes.savings);
    cx.stats.add(Counter::BytesReused, savings.copied.saturating_add(savings.reused));
    cx.stats.add(Counter::BytesMatched, savings.matched);
}
