//! Continues a large file whose source has changed while it was read. The sender supersedes the object, and announces the
//! same path under a new number. That successor takes over the open file and all decisions about it, so the file is
//! compared, reported and backed up only once. Its data is then its own baseline, as with `--inplace`.
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind};

use super::large_files::OpenedObject;
use super::writer::Writer;
use crate::error::EntryError;
use crate::receive::context::Context;
use crate::source::changed_error;

impl Writer {
    /// Keeps an open object for its successor.
    pub(crate) fn supersede(&mut self, object: u64) {
        let Some(path) = self.path(object).map(<[u8]>::to_vec) else { return };
        self.reuse.forget(object);
        // A duplicate of its pack must not open it again.
        self.objects.settle(object);
        if let Some(appender) = self.appender(object) {
            appender.rewind();
        }
        self.superseded.insert(path, object);
    }

    /// Opens an entry that is the successor of a superseded object. Returns `None` for any other entry.
    pub(crate) fn open_successor(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
    ) -> Option<Result<OpenedObject, EntryError>> {
        if self.superseded.is_empty() || entry.header.kind != EntryKind::Object || self.is_announced(entry) {
            return None;
        }
        let previous = self.superseded.remove(entry.name)?;
        let EntryHeader { object, size, mtime_s, .. } = entry.header;
        let opened = if let Some(open) = self.in_place.0.get_mut(&previous) {
            open.restart(&entry.header).map(|()| {
                let open = self.in_place.0.remove(&previous).expect("it was found above");
                self.in_place.0.entry(object).or_insert(open).opened()
            })
        } else if let Some(restarted) = self.objects.restart(previous, &entry.header, &cx.names) {
            restarted.map(|opening| OpenedObject { object, size, opening })
        } else {
            Err(changed_error(entry.name))
        };
        if opened.is_ok() {
            self.placer.tally.renumber_object(previous, object, size);
            if cx.plan.metadata.hard_links {
                self.links.renew(entry.name, mtime_s);
            }
        } else {
            self.remove_object(cx, previous);
        }
        Some(opened)
    }
}

/// The header of a superseded object with the number and version of its successor.
pub(super) const fn succeeding(old: &EntryHeader, new: &EntryHeader) -> EntryHeader {
    EntryHeader { object: new.object, size: new.size, mtime_s: new.mtime_s, mtime_ns: new.mtime_ns, ..*old }
}
