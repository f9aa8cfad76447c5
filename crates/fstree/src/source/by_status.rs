//! Packs a small file from its status alone. Opening a file takes longer than the rest of a scan, and most files of a
//! repeated transfer are never read. As in rsync, an unreadable file is then an error only if its content is needed.
use super::pack_entry::Visited;
use super::scanner::Scanner;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::{header, kind_of};
use dwcp_abi::wire::{EntryHeader, EntryKind, PackWriter, SyncFlag, TreeOptions};
use nix::dir::Type;
use nix::sys::stat::FileStat;

impl Scanner {
    /// Offers or lists the current file without opening it. Returns `None` if it must be opened.
    pub(super) fn visit_by_status(&mut self, pack: &mut PackWriter<'_>) -> Option<Visited> {
        let is_listing = self.tree.has(TreeOptions::DRY_RUN);
        let is_deferred = if is_listing { self.defers_opening } else { self.offering.takes(i64::MAX) };
        if !is_deferred || !self.needs_only_status() {
            return None;
        }
        // The caller's attempt to open the file reports an error.
        let stat = self.walk.stat().ok().filter(|stat| self.is_plain(stat))?;
        let size = stat.st_size.unsigned_abs();
        let (kind, object) = match is_listing {
            true => (EntryKind::Object, self.objects + 1),
            false if self.offering.takes(stat.st_size) => (EntryKind::Offered, self.offering.offer_id()),
            false => return None,
        };
        let mut extra = ExtraList::default();
        self.owners.push(&stat, self.tree, &mut extra);
        let header = EntryHeader { size, object, ..header(kind, &stat) };
        if pack.append_with(header, &self.walk.path, extra.as_bytes(), &[]).is_err() {
            return Some(Visited::PackFull);
        }
        if is_listing {
            self.objects = object;
        } else {
            self.offering.note(&self.walk.path, size, None);
        }
        Some(Visited::Packed(0))
    }

    /// Whether this is the first visit of a file inside a directory, and no option adds to its entry.
    fn needs_only_status(&self) -> bool {
        let is_first_visit = !self.walk.was_offered() && !self.offering.is_reoffering();
        let has_options = self.attributes.any()
            || self.tree.has(TreeOptions::CHECKSUM)
            || self.walk.flags.has(SyncFlag::Atimes)
            || self.walk.flags.has(SyncFlag::Sparse)
            || self.walk.flags.has(SyncFlag::FakeSuperSender)
            || self.sent_files.is_some();
        is_first_visit && self.walk.depth() > 0 && !has_options
    }

    /// Whether a file is selected and small, and has no holes and no further names to record.
    fn is_plain(&self, stat: &FileStat) -> bool {
        let size = stat.st_size.unsigned_abs();
        kind_of(stat) == Some(Type::File)
            && size <= self.limits.inline_bytes_max
            && self.sizes.contains(&size)
            && stat.st_blocks.unsigned_abs() * 512 >= size
            && (stat.st_nlink == 1 || !self.tree.has(TreeOptions::HARD_LINKS))
    }
}
