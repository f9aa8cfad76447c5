//! The calls that a sending job makes before and after the workers read a large file. Each may wait for a server, so
//! those of many files run concurrently.
use std::sync::Arc;

use dwcp_abi::wire::{CHUNK_BYTES, ContentId};
use dwcp_baselines::OwnSignature;
use dwcp_engine::{FinalCheck, Hash};
use dwcp_fstree::{Content, DigestKind, FoundObject, OnChange, Operation, Reread, Window};

use super::Scan;
use crate::files::open_file::OpenFile;
use crate::shared::TreeReply;

/// The file of an object that has not ended.
pub(super) struct SourceFile {
    pub(super) content: Arc<Content>,
    /// The version that the receiver has reported, unless it is the expected one or has proved unrelated.
    pub(super) baseline: Option<ContentId>,
    /// Present if the file may be read again.
    pub(super) reread: Option<Box<Reread>>,
    /// Its own signature, if a delta has needed that.
    pub(super) signature: Option<OwnSignature>,
    /// It has been read completely.
    pub(super) is_read: bool,
}

impl SourceFile {
    pub(super) const fn new(content: Arc<Content>, reread: Option<Box<Reread>>) -> Self {
        Self { content, baseline: None, reread, signature: None, is_read: false }
    }

    pub(super) fn device(&self) -> u64 {
        self.content.stamp().device
    }
}

/// An object that is ready for the workers.
pub(super) struct Inspected {
    pub(super) found: FoundObject,
    /// The start and end of each range that is sent.
    pub(super) extents: Vec<(u64, u64)>,
    pub(super) source: OpenFile,
}

/// A request for the final check of an object that was read with this digest.
pub(super) struct Check {
    pub(super) object: u64,
    pub(super) kind: DigestKind,
    pub(super) digest: Hash,
}

impl Scan {
    pub(super) fn inspect(&self, objects: Vec<FoundObject>) -> Vec<Inspected> {
        let Self { job, policies, digest_kind, .. } = *self;
        let holds = &self.node.holds;
        let inspect = |found: FoundObject| {
            let content = &found.content;
            content.note_writers();
            // A provider's receiver clears each hole. A guest's disk may be terabytes of them.
            let extents = if policies.content.sends_holes_as_data && found.size > 0 && !content.is_provided()
            {
                // The receiver's old content may have data at the offsets of the source's holes.
                vec![(0, found.size)]
            } else {
                content
                    .data_extents(CHUNK_BYTES.into())
                    .iter()
                    .map(|data| (data.offset, data.offset + data.length))
                    .collect()
            };
            // The file is certain to be read, and its first chunk then needs no I/O thread.
            if policies.content.is_speculative {
                content.prepare(0, 1);
            }
            let source = OpenFile::of_source(Arc::clone(content), digest_kind).held_by(holds.take(job));
            Inspected { found, extents, source }
        };
        concurrently(Operation::Examine, objects, |found| found.content.stamp().device, inspect)
    }

    pub(super) fn prefetch(&mut self) {
        let started = self.prefetcher.poll().into_iter();
        let sources =
            started.filter_map(|(object, length)| Some((self.sources.get(&object)?, length))).collect();
        let start = |(source, length): (&SourceFile, u64)| source.content.prefetch(length);
        concurrently(Operation::Examine, sources, |(source, _)| source.content.stamp().device, start);
    }

    pub(super) fn run_checks(&mut self) {
        let job = self.job;
        let mut known = Vec::new();
        for check in std::mem::take(&mut self.checks) {
            match self.sources.get(&check.object) {
                Some(source) => known.push((source, check)),
                None => {
                    self.reply(TreeReply::Checked { job, object: check.object, check: FinalCheck::Changed })
                }
            }
        }
        let on_change = self.policies.content.on_change;
        let run = |(source, Check { object, kind, digest }): (&SourceFile, Check)| {
            let check = match on_change {
                OnChange::Deliver => source.content.check_allowing_change(kind, digest),
                OnChange::DeliverIfNew if source.reread.is_none() => {
                    source.content.check_last_read(kind, digest)
                }
                OnChange::DeliverIfNew | OnChange::Fail => source.content.check(kind, digest),
            };
            // A temporary node may exit before its workers have released the file.
            if self.node.config().temporary.is_some() {
                source.content.evict_pages();
            }
            self.reply(TreeReply::Checked { job, object, check });
        };
        concurrently(Operation::Read, known, |(source, _)| source.content.stamp().device, run);
    }

    pub(super) fn close_ended(&mut self) {
        let ended = std::mem::take(&mut self.ended);
        concurrently(Operation::Examine, ended, |source| source.content.stamp().device, drop);
    }
}

/// Calls `call` for each item in the window of its file system, and returns the results in order.
pub(super) fn concurrently<T: Send, R: Send>(
    operation: Operation,
    items: Vec<T>,
    device_of: impl Fn(&T) -> u64,
    call: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    if items.len() <= 1 {
        return items.into_iter().map(call).collect();
    }
    let items = items.into_iter().map(|item| (Window::of(device_of(&item)), item)).collect();
    Window::map_each(operation, items, |(window, _)| window, |(_, item)| call(item))
}
