//! The flushes of files that are [written in place](super::in_place). Each file needs up to three, and each waits for the
//! disk, so those of many files run at the same time.
use std::mem::take;

use dwcp_abi::wire::EntryKind;
use dwcp_sys::limits;
use nix::errno::Errno;
use nix::unistd::{fdatasync, ftruncate};

use super::in_place::{InPlaceFile, WRITE};
use super::writer::Writer;
use crate::error::EntryError;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, atime};
use crate::policies::Policies;
use crate::receive::context::Context;
use crate::receive::receiver::Unpacked;
use crate::storage::caches::cached_status;
use crate::storage::copy::punch_zero_pages;
use crate::storage::durable::sync_shared;
use crate::window::{Operation, Window};

/// The files of the current pack that wait for a flush.
#[derive(Debug, Default)]
pub(crate) struct UnflushedInPlace {
    /// Small files that have their new content, and still end with the marker.
    pub(super) written: Vec<InPlaceFile>,
    /// Objects whose marker must be durable before their first write.
    pub(super) marked: Vec<u64>,
}

impl UnflushedInPlace {
    /// Whether no further file may stay open.
    pub(crate) fn is_full(&self) -> bool {
        self.written.len() >= limits::descriptors(WRITTEN_MAX)
    }
}

impl Writer {
    /// Flushes the files of the current pack. One that fails no longer counts as an entry of `unpacked`.
    pub(crate) fn flush_in_place(&mut self, cx: &mut Context, unpacked: &mut Unpacked) {
        let UnflushedInPlace { mut written, marked } = take(&mut self.unflushed_in_place);
        flush_all(cx, written.iter_mut());
        let mut failed = Vec::new();
        for open in written {
            if let Err(errno) = open.complete(cx) {
                unpacked.bytes = unpacked.bytes.saturating_sub(open.header.size);
                failed.push((open, errno, None));
            }
        }
        let marked = self.in_place.0.values_mut().filter(|open| marked.contains(&open.header.object));
        for (object, synced) in concurrently(marked, |open| (open.header.object, fdatasync(&open.file))) {
            if let Err(errno) = synced
                && let Some(open) = self.in_place.0.remove(&object)
            {
                unpacked.opened.retain(|opened| opened.object != object);
                failed.push((open, errno, Some(object)));
            }
        }
        for (open, errno, object) in failed {
            let entry_error = EntryError::system(errno, WRITE, &open.path);
            self.placer.waiting.settle(&open.path, Some(&entry_error));
            unpacked.entries = unpacked.entries.saturating_sub(1);
            unpacked.lost += 1;
            unpacked.failures.push(entry_error.of(&open.path, object));
        }
    }

    /// Flushes those of these complete objects that are written in place. Their commits report any error.
    pub(super) fn flush_objects_in_place(&mut self, cx: &Context, objects: &[u64]) {
        flush_all(cx, self.in_place.0.values_mut().filter(|open| objects.contains(&open.header.object)));
    }
}

impl InPlaceFile {
    /// Makes a file whose content is complete durable, unless it has been flushed, and records that.
    pub(super) fn complete(&self, cx: &mut Context) -> Result<(), Errno> {
        let unset = self.flushed.unwrap_or_else(|| self.flush(&cx.plan, cx.policy, &cx.attributes))?;
        cx.tree.directories.volumes.refused.add(unset, &self.path);
        cx.ledger.receipts.note_placed(&self.path);
        Ok(())
    }

    /// Gives the file its final size, makes it durable, and sets its metadata.
    fn flush(
        &self,
        plan: &Policies,
        policy: Policy,
        attributes: &Attributes,
    ) -> Result<UnappliedMetadata, Errno> {
        if self.is_device {
            return sync_shared(&self.file, None).map(|()| UnappliedMetadata::default());
        }
        if let Some(appender) = &self.appender {
            appender.complete()?;
        } else if self.header.kind == EntryKind::Object {
            // A large file is written in any order, so its marker must outlast all writes on the disk.
            sync_shared(&self.file, None)?;
        }
        if plan.update.punches_holes {
            match punch_zero_pages(&self.file, self.header.size) {
                // The file system has no holes.
                Ok(()) | Err(Errno::EOPNOTSUPP) => {}
                Err(errno) => return Err(errno),
            }
        }
        ftruncate(&self.file, self.header.size as i64)?;
        // The new time must not reach the disk before the content, or a crash would leave a file that looks unchanged.
        sync_shared(&self.file, None)?;
        attributes.apply(&*self.file, &self.extra, &self.path);
        let unset = policy.finish_private(&self.file, &self.header)?;
        attributes.restore_capability(&*self.file, &self.extra);
        atime::set(&*self.file, &self.extra);
        if plan.update.is_only_copy {
            // The metadata is about to be the only copy too.
            sync_shared(&self.file, None)?;
        }
        Ok(unset)
    }
}

fn flush_all<'a>(cx: &Context, files: impl Iterator<Item = &'a mut InPlaceFile>) {
    let Context { plan, policy, attributes, .. } = cx;
    concurrently(files, |open| open.flushed = Some(open.flush(plan, *policy, attributes)));
}

fn concurrently<'a, R: Send>(
    files: impl Iterator<Item = &'a mut InPlaceFile>,
    flush: impl Fn(&mut InPlaceFile) -> R + Sync,
) -> Vec<R> {
    let window = |open: &InPlaceFile| Window::of(cached_status(&open.file).map_or(0, |status| status.device));
    let files = files.map(|open| (window(open), open)).collect();
    Window::map_each(Operation::Flush, files, |(window, _)| window, |(_, open)| flush(open))
}

const WRITTEN_MAX: usize = 128;
