//! The calls that a sending job makes before and after the workers read a large file. Each may wait for a server, so
//! those of many files run concurrently.
use std::sync::Arc;

use dwcp_abi::wire::{CHUNK_BYTES, ContentId};
use dwcp_engine::{FinalCheck, Hash};
use dwcp_fstree::{Content, DigestKind, FoundObject, Operation, Window, Zeros};

use super::Scan;
use crate::files::open_file::OpenFile;
use crate::shared::TreeReply;

/// The file of an object that has not ended.
pub(super) struct SourceFile {
    pub(super) content: Content,
    /// The version that the receiver has reported, unless it is the expected one or has proved unrelated.
    pub(super) baseline: Option<ContentId>,
}

/// An object that is ready for the workers.
pub(super) struct Inspected {
    pub(super) found: FoundObject,
    pub(super) content: Content,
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
            let content = Content::new(Arc::clone(&found.file), found.fingerprint);
            let extents = if policies.content.sends_holes_as_data && found.size > 0 {
                // The receiver's old content may have data at the offsets of the source's holes.
                vec![(0, found.size)]
            } else {
                content.data_ranges(CHUNK_BYTES.into()).map(|data| (data.start, data.end)).collect()
            };
            // The file is certain to be read, and its first chunk then needs no I/O thread.
            if policies.content.is_speculative {
                found.pages.prepare(0, 1);
            }
            let mut source = OpenFile::new(Arc::clone(&found.file), digest_kind, Zeros::Written, None)
                .held_by(holds.take(job));
            source.reader = Some(Arc::clone(content.reader()));
            Inspected { found, content, extents, source }
        };
        concurrently(Operation::Examine, objects, |found| found.fingerprint.device, inspect)
    }

    pub(super) fn prefetch(&mut self) {
        let started = self.prefetcher.poll().into_iter();
        let sources =
            started.filter_map(|(object, length)| Some((self.sources.get(&object)?, length))).collect();
        let start = |(source, length): (&SourceFile, u64)| source.content.pages().prefetch(length);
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
        let allows_change = self.policies.content.allows_change;
        let run = |(source, Check { object, kind, digest }): (&SourceFile, Check)| {
            let check = if allows_change {
                source.content.version().check_allowing_change(source.content.file(), kind, digest)
            } else {
                source.content.version().check(source.content.file(), kind, digest)
            };
            // A temporary node may exit before its workers have released the file.
            if self.node.config().temporary.is_some() {
                source.content.pages().evict_all();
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
