//! Adds one item of the scanner's walk to a pack.
use super::consistency::{Timestamps, allows_changing_files, compare};
use super::scanner::{Scanner, SparseDigests};
use super::seen_files::Linked;
use super::selection::Selection;
use super::similar::{LIKE_MAX, SimilarFiles};
use super::source_file::{self, FileStamp, FoundObject, Read, SIZELESS};
use super::walk::Item;
use crate::digest::DigestKind;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::{atime, fake_super, header, kind_of};
use crate::paths::beneath::Links;
use crate::storage::extents::{allocated, has_large_holes};
use dwcp_abi::wire::{
    COMPONENT_BYTES_MAX, COMPONENTS_MAX, CONTENT_ID_BYTES, ContentDigest, EntryExtension, EntryHeader,
    EntryKind, ErrorCode, NAME_BYTES_MAX, PackWriter, SkipReason, SyncFlag, TreeOptions, check_name,
};
use dwcp_hde::PARTS_MAX;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat};
use std::os::fd::OwnedFd;

/// The result of visiting an item.
pub(crate) enum Visited {
    Packed(u64),
    Object(FoundObject),
    /// The directory, its status, and the records for its closing entry.
    Directory(OwnedFd, FileStat, ExtraList),
    PackFull,
}

impl Scanner {
    /// Appends the current item to the pack.
    pub(crate) fn visit(&mut self, item: &Item, pack: &mut PackWriter<'_>) -> Result<Visited, EntryError> {
        let kind = match item {
            Item::Name(kind) => *kind,
            Item::Contents(directory) => {
                let directory = directory.try_clone().map_err(|_| self.walk.entry_error(Errno::EMFILE))?;
                return self.visit_directory(directory, pack);
            }
            Item::Broken(entry_error) => {
                return Err(entry_error.clone());
            }
            Item::Skipped(reason) => return Ok(self.skip(*reason, pack)),
            Item::Invented(mode) => {
                let header = EntryHeader { mode: *mode, ..EntryHeader::bare(EntryKind::Directory) };
                check_name(&self.walk.path).map_err(|_| self.walk.entry_error(Errno::EINVAL))?;
                return Ok(pack
                    .append(header, &self.walk.path, &[])
                    .map_or(Visited::PackFull, |()| Visited::Packed(0)));
            }
            Item::Renewed(header) => {
                let appended = pack.append(*header, &self.walk.path, &self.walk.path);
                return Ok(appended.map_or(Visited::PackFull, |()| Visited::Packed(0)));
            }
        };
        if check_name(&self.walk.path).is_err() {
            let text = format!(
                "the path exceeds a limit: {COMPONENTS_MAX} directory levels, {NAME_BYTES_MAX} bytes, or \
                 {COMPONENT_BYTES_MAX} bytes per name"
            );
            return Err(EntryError::new(ErrorCode::Io, &self.walk.path, &text));
        }
        let kind = match kind {
            Some(kind) => Some(kind),
            None => self.walk.file_type()?,
        };
        if matches!(kind, Some(Type::Symlink | Type::BlockDevice)) && self.is_device_to_read() {
            return self.visit_device(pack);
        }
        match kind {
            Some(Type::Directory) if !self.walk.sends_directory() => {
                Ok(self.skip(SkipReason::Directory, pack))
            }
            Some(Type::File | Type::Directory) if self.is_only_listed(kind) => self.visit_unopened(pack),
            Some(Type::Symlink) => self.visit_link(self.walk.stat()?, pack),
            Some(Type::File) => self.visit_by_status(pack).map_or_else(|| self.visit_opened(pack), Ok),
            Some(Type::Directory) => self.visit_opened(pack),
            Some(Type::Fifo | Type::CharacterDevice | Type::BlockDevice | Type::Socket) | None => {
                self.visit_special(self.walk.stat()?, pack)
            }
        }
    }

    /// Tells the receiver that the current name is left out.
    pub(super) fn skip(&self, reason: SkipReason, pack: &mut PackWriter<'_>) -> Visited {
        let header = EntryHeader { mode: reason as u32, ..EntryHeader::bare(EntryKind::Failed) };
        let appended = match self.walk.sources.current().filter(|_| self.walk.path.is_empty()) {
            Some(source) => pack.append(header, &source.name(), b"."),
            None if check_name(&self.walk.path).is_err() => Ok(()),
            None => pack.append(header, &self.walk.path, &[]),
        };
        appended.map_or(Visited::PackFull, |()| Visited::Packed(0))
    }

    /// Whether a listing needs only the entry's status, so that it also shows what the dataplane may not read.
    fn is_only_listed(&self, kind: Option<Type>) -> bool {
        self.walk.flags.has(SyncFlag::List)
            && !self.walk.flags.has(SyncFlag::FakeSuperSender)
            && self.tree.has(TreeOptions::DRY_RUN)
            && (kind == Some(Type::File) || !self.walk.sends_all_entries() && !self.walk.is_implied())
    }

    fn visit_unopened(&mut self, pack: &mut PackWriter<'_>) -> Result<Visited, EntryError> {
        let stat = self.walk.stat()?;
        let header = match kind_of(&stat) {
            Some(Type::Directory) => header(EntryKind::Directory, &stat),
            _ if !self.sizes.contains(&stat.st_size.unsigned_abs()) => return Ok(Visited::Packed(0)),
            _ => EntryHeader {
                size: stat.st_size.unsigned_abs(),
                object: 1,
                ..header(EntryKind::Object, &stat)
            },
        };
        Ok(pack.append(header, &self.walk.path, &[]).map_or(Visited::PackFull, |()| Visited::Packed(0)))
    }

    /// Records the current entry for `--remove-source-files`. A followed link is removed, and its target stays.
    pub(super) fn note_sent(&mut self, stat: &FileStat) {
        if let Some(sent) = self.sent_files.as_mut().filter(|_| !self.walk.was_offered()) {
            let last = if self.walk.is_followed() { Links::Follow } else { Links::Refuse };
            sent.push(self.walk.sources.index(), &self.walk.path, stat, last);
        }
    }

    fn visit_opened(&mut self, pack: &mut PackWriter<'_>) -> Result<Visited, EntryError> {
        let file = match source_file::open(self.walk.parent(), self.walk.leaf()) {
            Ok(file) => file,
            Err(Errno::ELOOP) => return self.visit_link(self.walk.stat()?, pack),
            Err(Errno::ENXIO) => return Err(self.special()),
            Err(errno) => return Err(self.walk.entry_error(errno)),
        };
        let stat = fstat(&file).map_err(|errno| self.walk.entry_error(errno))?;
        match kind_of(&stat) {
            Some(Type::Directory) if self.walk.was_offered() => Err(self.changed()),
            Some(Type::Directory) => self.visit_directory(file, pack),
            Some(Type::File) => {
                let stat = self.original_status(&file, stat)?;
                match kind_of(&stat) {
                    Some(Type::File) => self.visit_file(file, stat, pack),
                    Some(Type::Symlink) => self.visit_link(stat, pack),
                    _ => self.visit_special(stat, pack),
                }
            }
            _ => Err(self.special()),
        }
    }

    /// The status that a file or directory stands for with `--fake-super`, and otherwise its real one.
    fn original_status(&self, file: &OwnedFd, real: FileStat) -> Result<FileStat, EntryError> {
        if !self.walk.flags.has(SyncFlag::FakeSuperSender) {
            return Ok(real);
        }
        fake_super::status_of(file, real).map_err(|errno| match errno {
            Errno::EBADMSG => EntryError::new(
                ErrorCode::Io,
                &self.walk.path,
                "its attribute user.rsync.%stat is invalid; correct or remove it with setfattr",
            ),
            errno => self.walk.entry_error(errno),
        })
    }

    fn visit_file(
        &mut self,
        file: OwnedFd,
        mut stat: FileStat,
        pack: &mut PackWriter<'_>,
    ) -> Result<Visited, EntryError> {
        if !self.walk.was_offered() && !self.sizes.contains(&stat.st_size.unsigned_abs()) {
            return Ok(self.skip(SkipReason::Unselected, pack));
        }
        self.note_sent(&stat);
        self.ctime_sum = self.ctime_sum.wrapping_add(crate::report::identity(&stat).ctime_ns);
        // An offered file has already been recorded under this name.
        let has_names =
            stat.st_nlink > 1 && self.tree.has(TreeOptions::HARD_LINKS) && !self.walk.was_offered();
        if has_names && let Some(visited) = self.visit_other_name(&stat, pack) {
            return Ok(visited);
        }
        let visited = self.visit_first_name(file, &mut stat, pack)?;
        if matches!(visited, Visited::PackFull) {
            return Ok(visited);
        }
        if has_names {
            self.seen.insert(&stat, &self.walk.path);
        }
        if self.walk.linked().is_some_and(|linked| linked.is_renewed(&stat)) {
            self.renewed = Some(header(EntryKind::HardLink, &stat));
        }
        Ok(visited)
    }

    /// Packs a later name of an already sent file as a hard link.
    fn visit_other_name(&mut self, stat: &FileStat, pack: &mut PackWriter<'_>) -> Option<Visited> {
        let (mtime_s, first) = self.seen.first_name(stat)?;
        // The inode may have been reused by another file, which must be sent separately.
        if mtime_s != stat.st_mtime && !self.walk.leads_to(&first, stat) {
            return None;
        }
        let header = EntryHeader { mtime_s, ..header(EntryKind::HardLink, stat) };
        if pack.append(header, &self.walk.path, &first).is_err() {
            return Some(Visited::PackFull);
        }
        self.seen.pass(stat);
        Some(Visited::Packed(0))
    }

    fn visit_first_name(
        &mut self,
        file: OwnedFd,
        stat: &mut FileStat,
        pack: &mut PackWriter<'_>,
    ) -> Result<Visited, EntryError> {
        let mut extra = self.extra(&file, stat);
        if self.walk.flags.has(SyncFlag::Atimes) {
            extra.push(&atime::record(stat));
        }
        if self.tree.has(TreeOptions::DRY_RUN) {
            return self.announce(file, stat, extra, pack);
        }
        let is_new = !self.walk.was_offered() && self.walk.depth() > 0;
        if (is_new || self.offering.is_reoffering()) && self.offering.takes(stat.st_size) {
            let size = stat.st_size.unsigned_abs();
            if size <= self.limits.inline_bytes_max
                && let Some(visited) = self.offer(&file, &*stat, size, &mut extra, pack)
            {
                return Ok(visited);
            }
        }
        let base_length = extra.len();
        self.push_allocated(&file, stat, &mut extra);
        let settle = || self.settle();
        let limit = self.limits.inline_bytes_max;
        let entry = source_file::SmallEntry {
            name: &self.walk.path,
            extra: extra.as_bytes(),
            flags: self.walk.sole_flag(),
            has_fake_status: self.walk.flags.has(SyncFlag::FakeSuperSender),
            old_version: self.offering.old_version.as_ref(),
            allows_change: allows_changing_files(self.walk.flags),
        };
        match source_file::read_whole(pack, &file, stat, entry, limit, &settle)
            .map_err(|errno| self.walk.entry_error(errno))?
        {
            Read::Packed(bytes) => Ok(Visited::Packed(bytes)),
            Read::PackFull => Ok(Visited::PackFull),
            Read::Changed => Err(self.changed()),
            Read::Unsized => Err(EntryError::new(ErrorCode::Io, &self.walk.path, SIZELESS)),
            Read::Large => {
                extra.truncate(base_length);
                self.announce(file, stat, extra, pack)
            }
        }
    }

    /// Offers a small file that the receiver may have. Returns `None` if its digest is needed and the file changes or
    /// cannot be read; the caller then tries to send it.
    fn offer(
        &mut self,
        file: &OwnedFd,
        stat: &FileStat,
        size: u64,
        extra: &mut ExtraList,
        pack: &mut PackWriter<'_>,
    ) -> Option<Visited> {
        if self.tree.has(TreeOptions::CHECKSUM) || self.offering.needs_digest() {
            if !self.fits(extra, pack) {
                return Some(Visited::PackFull);
            }
            let digest = self.digest(file, stat, DigestKind::Blake3).ok()?;
            // If the digest does not fit next to the other records, the receiver requests the file.
            extra.push(&EntryExtension::Digest(ContentDigest { digest }));
        }
        self.push_allocated(file, stat, extra);
        let object = self.offering.offer_id();
        let header = EntryHeader { size, object, ..header(EntryKind::Offered, stat) };
        if pack.append_with(header, &self.walk.path, extra.as_bytes(), &[]).is_err() {
            return Some(Visited::PackFull);
        }
        let is_linked = stat.st_nlink > 1 && self.tree.has(TreeOptions::HARD_LINKS);
        self.offering.note(&self.walk.path, size, is_linked.then(|| Linked::of(stat)));
        Some(Visited::Packed(0))
    }

    /// Whether the current item fits with the largest possible content records. Checking first avoids a wasted read.
    fn fits(&self, extra: &ExtraList, pack: &mut PackWriter<'_>) -> bool {
        let records = [extra.as_bytes(), &[0; CONTENT_RECORDS_BYTES_MAX]].concat();
        pack.content_buffer(&self.walk.path, &records).is_some()
    }

    /// Announces a file whose content is sent separately, or not at all in a dry run.
    fn announce(
        &mut self,
        file: OwnedFd,
        stat: &FileStat,
        mut extra: ExtraList,
        pack: &mut PackWriter<'_>,
    ) -> Result<Visited, EntryError> {
        if !self.fits(&extra, pack) {
            return Ok(Visited::PackFull);
        }
        let (size, object) = (u64::try_from(stat.st_size).unwrap_or(0), self.objects + 1);
        let is_sparse = self.sparse_digests != SparseDigests::Off
            && allocated(&file, stat).is_some()
            && has_large_holes(&file, size);
        let mut sparse_digest = None;
        if self.tree.has(TreeOptions::CHECKSUM)
            && is_sparse
            && self.sparse_digests == SparseDigests::Supported
        {
            sparse_digest = self.announced_digest(&file, stat, DigestKind::SparseBlake3)?;
        } else if self.tree.has(TreeOptions::CHECKSUM)
            && let Some(digest) = self.announced_digest(&file, stat, DigestKind::Blake3)?
        {
            // If the digest does not fit next to the other records, the file is sent.
            extra.push(&EntryExtension::Digest(ContentDigest { digest }));
        }
        let sent = self.sent.as_ref().filter(|_| !self.tree.has(TreeOptions::DRY_RUN));
        let SimilarFiles { previous_version, like, parts } =
            sent.map_or(SimilarFiles::NOTHING, |sent| sent.similar_files(&file, size));
        for content in like {
            extra.push(&EntryExtension::Similar(content));
        }
        self.push_allocated(&file, stat, &mut extra);
        for part in &parts {
            extra.push(&EntryExtension::Part(part.content));
        }
        if is_sparse {
            extra.push(&EntryExtension::Sparse(sparse_digest.as_ref().map_or(&[], |digest| digest)));
        }
        let flags = self.walk.sole_flag();
        let header = EntryHeader { flags, size, object, ..header(EntryKind::Object, stat) };
        if pack.append_with(header, &self.walk.path, extra.as_bytes(), &[]).is_err() {
            return Ok(Visited::PackFull);
        }
        self.objects = object;
        if self.tree.has(TreeOptions::DRY_RUN) {
            return Ok(Visited::Packed(0));
        }
        let fingerprint = FileStamp::of(stat);
        Ok(Visited::Object(FoundObject {
            object,
            file,
            size,
            fingerprint,
            // The receiver's reply selects the digest, so no chunk of a sparse file can be hashed before it.
            old_version: previous_version.filter(|_| !is_sparse),
            is_sparse,
            parts,
        }))
    }

    /// As [`Scanner::digest`]. If the job allows it, a changing file has no digest, so the receiver requests it.
    fn announced_digest(
        &self,
        file: &OwnedFd,
        stat: &FileStat,
        kind: DigestKind,
    ) -> Result<Option<[u8; 32]>, EntryError> {
        match self.digest(file, stat, kind) {
            Err(error) if error.code == ErrorCode::Changed && allows_changing_files(self.walk.flags) => {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// The digest of a file's content, for a receiver that compares content before it requests the file.
    fn digest(&self, file: &OwnedFd, stat: &FileStat, kind: DigestKind) -> Result<[u8; 32], EntryError> {
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        self.settle();
        let read = || kind.of_file(file, size);
        let digest = read().map_err(|errno| self.walk.entry_error(errno))?;
        let is_consistent = match compare(file, &FileStamp::of(stat)) {
            Timestamps::Same => true,
            Timestamps::Inconclusive => read() == Ok(digest),
            Timestamps::Modified => false,
        };
        digest.filter(|_| is_consistent).ok_or_else(|| self.changed())
    }

    fn changed(&self) -> EntryError {
        let text = "changed while it was read; send it again when nothing writes to it";
        EntryError::new(ErrorCode::Changed, &self.walk.path, text)
    }

    fn visit_directory(
        &mut self,
        directory: OwnedFd,
        pack: &mut PackWriter<'_>,
    ) -> Result<Visited, EntryError> {
        if self.walk.depth() >= self.limits.depth_max {
            let text =
                format!("directories are nested deeper than the limit of {} levels", self.limits.depth_max);
            return Err(EntryError::new(ErrorCode::Io, &self.walk.path, &text));
        }
        let stat = fstat(&directory).map_err(|errno| self.walk.entry_error(errno))?;
        if self.walk.path.is_empty() && !self.walk.sends_directory() && !self.walk.is_implied() {
            return Ok(self.skip(SkipReason::Directory, pack));
        }
        let stat = self.original_status(&directory, stat)?;
        self.walk.read_rules(&directory)?;
        if self.walk.path.is_empty() {
            return Ok(self.visit_root(directory, stat, pack));
        }
        if pack.append(header(EntryKind::Directory, &stat), &self.walk.path, &[]).is_err() {
            return Ok(Visited::PackFull);
        }
        let extra = self.extra(&directory, &stat);
        Ok(Visited::Directory(directory, stat, extra))
    }

    /// Packs the entry and records of the first directory whose contents are sent. It has no closing entry, because an
    /// existing destination may keep its own metadata.
    fn visit_root(&mut self, directory: OwnedFd, stat: FileStat, pack: &mut PackWriter<'_>) -> Visited {
        let is_named = self.sends_implied_root
            && self.walk.flags.has(SyncFlag::Rsync)
            && !self.walk.flags.has(SyncFlag::NoImpliedDirs)
            && self.walk.sources.selection().is_some_and(Selection::names_root);
        if self.root_header.is_none() && (!self.walk.is_implied() || is_named) {
            let extra = self.extra(&directory, &stat);
            let header = header(EntryKind::Directory, &stat);
            if pack.append_with(header, b"", extra.as_bytes(), &[]).is_err() {
                return Visited::PackFull;
            }
            self.root_header = Some(header);
        }
        Visited::Directory(directory, stat, ExtraList::default())
    }

    /// Whether the operator named a block device or a symlink to one. Its content is then sent, whatever the job does
    /// with devices inside trees.
    fn is_device_to_read(&self) -> bool {
        let kind = || {
            fstatat(self.walk.parent(), self.walk.leaf(), AtFlags::empty()).ok().as_ref().and_then(kind_of)
        };
        // rsync sends the node, unless the user asks to write in place.
        let is_node = self.walk.flags.has(SyncFlag::Rsync) && !self.walk.flags.has(SyncFlag::Inplace);
        !is_node && self.walk.is_named() && kind() == Some(Type::BlockDevice)
    }

    /// Sends the content of a block device as a regular file.
    fn visit_device(&mut self, pack: &mut PackWriter<'_>) -> Result<Visited, EntryError> {
        if self.tree.has(TreeOptions::SKIP_UNCHANGED) && !self.tree.has(TreeOptions::CHECKSUM) {
            let text = "the modification time of a device does not show whether its content has changed: use \
                --checksum instead of --skip-unchanged";
            return Err(EntryError::new(ErrorCode::Io, &self.walk.path, text));
        }
        let file = source_file::open_device(self.walk.parent(), self.walk.leaf())
            .map_err(|errno| self.walk.entry_error(errno))?;
        let stat = source_file::stat_file(&file).map_err(|errno| self.walk.entry_error(errno))?;
        if kind_of(&stat) != Some(Type::BlockDevice) {
            return Err(self.changed());
        }
        if stat.st_size == 0 {
            return Err(EntryError::new(
                ErrorCode::Io,
                &self.walk.path,
                "the device is empty, or has no medium",
            ));
        }
        self.announce(file, &stat, ExtraList::default(), pack)
    }

    /// Builds an entry's optional records: owner names and extended attributes.
    fn extra(&mut self, file: &OwnedFd, stat: &FileStat) -> ExtraList {
        let mut extra = ExtraList::default();
        self.owners.push(stat, self.tree, &mut extra);
        let read = self.attributes.read(file, &self.walk.path, stat.st_mode, &mut extra);
        // The file itself is still sent.
        self.pending_error = read.err().filter(|_| !self.walk.was_offered());
        extra
    }

    /// Records the allocated size of a file with holes, so that it stays as sparse at the destination. With `--sparse`,
    /// every file claims to have a hole, which makes the receiver skip its pages of zeros.
    fn push_allocated(&self, file: &OwnedFd, stat: &FileStat, extra: &mut ExtraList) {
        let mut bytes = allocated(file, stat);
        if self.walk.flags.has(SyncFlag::Sparse) {
            bytes = stat.st_size.unsigned_abs().checked_sub(1).map(|most| bytes.unwrap_or(most).min(most));
        }
        if let Some(bytes) = bytes {
            extra.push(&EntryExtension::Allocated(bytes));
        }
    }
}

/// Space for a digest record, the content ID records, an allocated-size record and a sparse record.
const CONTENT_RECORDS_BYTES_MAX: usize = 1 + 32 + (LIKE_MAX + PARTS_MAX) * (1 + CONTENT_ID_BYTES) + 1 + 8 + 3;
