//! Adds an examined entry to a pack. The decisions that depend on earlier entries are made here: object numbers, offers
//! and hard links.
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use dwcp_abi::wire::{ContentDigest, EntryExtension, EntryHeader, EntryKind, SkipReason, check_name};
use dwcp_outcome::CauseKind;
use nix::dir::Type;
use nix::sys::stat::FileStat;

use super::entry::{Body, Demand, Entered, Entry, Examined, Inline, Name, Object, Payload, Subject};
use super::read_ahead::examine_batch;
use super::reread::Reread;
use super::scanner::Scanner;
use super::scattered_pack::ScatteredPack;
use super::seen_files::Linked;
use super::sent_files::SentAs;
use super::similar::SimilarFiles;
use super::source_file::FoundObject;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::{header, kind_of};
use crate::paths::regular::number;
use crate::window::{Operation, Window};

/// The result of visiting an entry.
pub(super) enum Visited {
    /// It is in the pack, with this many bytes of content.
    Packed(u64),
    Object(FoundObject),
    PackFull,
    /// It must be examined again.
    Again(Demand),
}

impl Scanner {
    /// Appends an entry to the pack.
    pub(super) fn visit(
        &mut self,
        entry: &mut Entry,
        pack: &mut ScatteredPack,
    ) -> Result<Visited, EntryError> {
        let path = &entry.path[..];
        Ok(match &mut entry.subject {
            Subject::Name(name) => self.visit_name(path, name, pack)?,
            Subject::Directory(entered) => self.visit_directory(path, entered, pack),
            Subject::Provided(content) => self.visit_provided(path, content, pack)?,
            Subject::Broken(entry_error) => return Err(entry_error.clone()),
            Subject::Skipped(reason) => skip(*reason, path, pack),
            Subject::OwnFile => self.visit_own_file(path, pack),
            Subject::SkippedContents => outcome(pack.append(skip_header(SkipReason::Directory), path, b".")),
            Subject::Invented(mode) => {
                let header = EntryHeader { mode: *mode, ..EntryHeader::bare(EntryKind::Directory) };
                outcome(pack.append(header, path, &[]))
            }
            Subject::Renewed(header) => outcome(pack.append(*header, path, path)),
        })
    }

    /// Repeats the examination of a name. If the name is the first of a file with hard links, the first names that
    /// follow it are examined concurrently.
    pub(super) fn examine_again(&mut self, entry: &mut Entry, demand: Demand) {
        let device = entry.device();
        let Subject::Name(name) = &mut entry.subject else { return };
        let mut files: HashSet<_> = name.found().map(|found| number(&found.stat)).into_iter().collect();
        name.demand = name.demand.max(demand);
        name.examined = None;
        let mut batch = vec![entry];
        let count = if demand == Demand::FirstName { FIRST_NAMES_AHEAD_MAX } else { 0 };
        for later in self.walked.ready.iter_mut().take(count).filter(|later| later.device() == device) {
            let Subject::Name(name) = &mut later.subject else { continue };
            if let Some(Examined { stat, body: Body::File(Payload::Unread(Demand::FirstName)), .. }) =
                name.found()
                && files.insert(number(stat))
                && self.seen.first_name(stat).is_none()
            {
                name.demand = Demand::FirstName;
                name.examined = None;
            }
            batch.push(later);
        }
        examine_batch(&self.examiner, &self.walked.arenas, batch);
    }

    fn visit_name(
        &mut self,
        path: &[u8],
        name: &mut Name,
        pack: &mut ScatteredPack,
    ) -> Result<Visited, EntryError> {
        // The budget of `examine_again` may have ended before this name.
        let Some(examined) = name.examined.take() else { return Ok(Visited::Again(name.demand)) };
        let mut examined = examined?;
        let Examined { stat, records, body } = &mut examined;
        let mut item = Item { path, name, stat, list: &mut records.list };
        let visited = match body {
            Body::Skipped(reason) => skip(*reason, path, pack),
            Body::OwnFile => self.visit_own_file(path, pack),
            Body::Shown => self.visit_shown(&item, pack),
            Body::Node(kind, target) => self.visit_node(&mut item, *kind, target, pack),
            Body::Device(payload) => self.visit_payload(&mut item, payload, pack),
            Body::File(payload) => self.visit_file(&mut item, payload, pack),
        };
        if matches!(visited, Visited::PackFull | Visited::Again(_)) {
            name.examined = Some(Ok(examined));
        } else if let Some(error) = examined.records.error {
            if let Some(sent) = self.sent_files() {
                sent.withhold(path);
            }
            self.follow_with(path, Subject::Broken(*error));
        }
        Ok(visited)
    }

    /// Leaves out one of the node's own files. A receiver that deletes must keep its copy, so it gets a notice. Without
    /// rsync's options, a receiver up to 0.6.0 reports that notice as a failure, which is why it has a message.
    fn visit_own_file(&mut self, path: &[u8], pack: &mut ScatteredPack) -> Visited {
        self.first_own_file.get_or_insert_with(|| path.to_vec());
        if !self.examiner.plan.content.is_mirrored || check_name(path).is_err() {
            return Visited::Packed(0);
        }
        let text = "left out, because it is among the sending node's own files; exclude it";
        let (header, text) =
            dwcp_outcome::entry::write(&EntryError::new(CauseKind::LeftOut, path, text).cause);
        outcome(pack.append(
            EntryHeader { mode: SkipReason::Unselected as u32, ..header },
            path,
            text.as_bytes(),
        ))
    }

    /// Makes a further entry for this path the next one.
    fn follow_with(&mut self, path: &[u8], subject: Subject) {
        self.held = Some(Entry { path: path.to_vec(), subject });
    }

    fn visit_shown(&self, item: &Item<'_>, pack: &mut ScatteredPack) -> Visited {
        let size = item.size();
        let header = match kind_of(item.stat) {
            Some(Type::Directory) => header(EntryKind::Directory, item.stat),
            _ if !self.examiner.sizes.contains(&size) => return Visited::Packed(0),
            _ => EntryHeader { size, object: 1, ..header(EntryKind::Object, item.stat) },
        };
        outcome(pack.append(header, item.path, &[]))
    }

    /// Packs a symlink or special file. A later name of one is a complete entry too, so that it passes the same checks
    /// at the receiver, and it also refers to the first name.
    fn visit_node(
        &mut self,
        item: &mut Item<'_>,
        kind: EntryKind,
        target: &[u8],
        pack: &mut ScatteredPack,
    ) -> Visited {
        let has_names = self.examiner.is_for_transfer && self.examiner.is_linked(item.stat);
        let first = if has_names { self.seen.first_name(item.stat) } else { None };
        let length = item.list.len();
        if let Some((_, first)) = &first {
            item.list.push(&EntryExtension::FirstName(first));
        }
        if !item.append(item.header(kind), target, pack) {
            item.list.truncate(length);
            return Visited::PackFull;
        }
        self.note_sent(item, SentAs::Itself);
        if first.is_some() {
            self.seen.pass(item.stat);
        } else if has_names {
            self.seen.insert(item.stat, item.path);
        }
        Visited::Packed(0)
    }

    fn visit_file(
        &mut self,
        item: &mut Item<'_>,
        payload: &mut Payload,
        pack: &mut ScatteredPack,
    ) -> Visited {
        // An offered file has already been recorded under this name.
        let has_names = self.examiner.is_linked(item.stat) && item.name.offer().is_none();
        let link = if has_names { self.visit_other_name(item, pack) } else { None };
        let is_first_name = has_names && link.is_none();
        let sent_as = if link.is_some() { SentAs::HardLink } else { SentAs::Itself };
        let visited = link.unwrap_or_else(|| self.visit_payload(item, payload, pack));
        if matches!(visited, Visited::PackFull | Visited::Again(_)) {
            return visited;
        }
        self.note_sent(item, sent_as);
        if !matches!(payload, Payload::Unopened) {
            self.ctime_sum = self.ctime_sum.wrapping_add(crate::report::identity(item.stat).ctime_ns);
        }
        if is_first_name {
            self.seen.insert(item.stat, item.path);
        }
        if item.name.offer().and_then(|offer| offer.linked).is_some_and(|linked| linked.is_renewed(item.stat))
        {
            self.follow_with(item.path, Subject::Renewed(header(EntryKind::HardLink, item.stat)));
        }
        visited
    }

    /// Records an entry for `--remove-source-files` or a proof. A followed link is removed, and its target stays.
    fn note_sent(&self, item: &Item<'_>, sent_as: SentAs) {
        if item.name.offer().is_none()
            && let Some(sent) = self.sent_files.as_ref()
        {
            sent.push(item.name, item.path, item.stat, sent_as);
        }
    }

    /// Packs a later name of an already sent file as a hard link.
    fn visit_other_name(&mut self, item: &Item<'_>, pack: &mut ScatteredPack) -> Option<Visited> {
        let (mtime_s, first) = self.seen.first_name(item.stat)?;
        // The inode may have been reused by another file, which must be sent separately.
        if mtime_s != item.stat.st_mtime && !self.walk.sources.has(&first, item.stat) {
            return None;
        }
        let header = EntryHeader { mtime_s, ..header(EntryKind::HardLink, item.stat) };
        if pack.append(header, item.path, &first).is_err() {
            return Some(Visited::PackFull);
        }
        self.seen.pass(item.stat);
        Some(Visited::Packed(0))
    }

    fn visit_payload(
        &mut self,
        item: &mut Item<'_>,
        payload: &mut Payload,
        pack: &mut ScatteredPack,
    ) -> Visited {
        match payload {
            Payload::Unread(demand) => Visited::Again(*demand),
            Payload::Offered => self.offer(item, pack),
            Payload::Inline(file) => {
                if let Some(visited) = self.offer_copy(item, file, pack) {
                    visited
                } else if pack.append_shared(&file.encoded).is_ok() {
                    file.is_edited.into_iter().for_each(|is_edited| self.offering.note_compared(is_edited));
                    Visited::Packed(file.length as u64)
                } else if pack.entries() <= 1 {
                    // Every pack may start with the source directory's entry, so no pack has more space.
                    Visited::Again(Demand::Object)
                } else {
                    Visited::PackFull
                }
            }
            Payload::Unopened | Payload::Readable if self.announce(item, pack) => Visited::Packed(0),
            Payload::Unopened | Payload::Readable => Visited::PackFull,
            Payload::Object(object) => self.visit_object(item, object, pack),
        }
    }

    fn offer(&mut self, item: &Item<'_>, pack: &mut ScatteredPack) -> Visited {
        let size = item.size();
        let header =
            EntryHeader { size, object: self.offering.offer_id(), ..item.header(EntryKind::Offered) };
        if !item.append(header, &[], pack) {
            return Visited::PackFull;
        }
        let linked = self.examiner.is_linked(item.stat).then(|| Linked::of(item.stat));
        self.offering.note(item.path, item.name, size, linked);
        Visited::Packed(0)
    }

    /// Offers a file as a copy of one that the job has sent. Returns `None` if it must be sent itself.
    fn offer_copy(
        &mut self,
        item: &mut Item<'_>,
        file: &Inline,
        pack: &mut ScatteredPack,
    ) -> Option<Visited> {
        if !self.examiner.finds_duplicates || !file.is_plain {
            return None;
        }
        // A source cannot be reopened as an offer, and the receiver must be able to read the original.
        if item.name.source().is_some()
            || self.examiner.is_linked(item.stat)
            || item.stat.st_mode & 0o400 == 0
        {
            return None;
        }
        // The receiver could not make this copy, and has asked for the content.
        if item.name.offer().is_some_and(|offer| offer.is_copy) {
            return None;
        }
        let original = self.duplicates.original(item.path, file)?;
        let length = item.list.len();
        let digest = *blake3::hash(file.content()).as_bytes();
        let fits = item.list.push(&EntryExtension::Digest(ContentDigest { digest }))
            && item.list.push(&EntryExtension::CopyOf(original));
        let visited = fits.then(|| self.offer(item, pack));
        item.list.truncate(length);
        if matches!(visited, Some(Visited::Packed(_))) {
            self.offering.mark_copy();
            pack.discard(&file.encoded);
        }
        visited
    }

    fn visit_object(
        &mut self,
        item: &mut Item<'_>,
        object: &mut Object,
        pack: &mut ScatteredPack,
    ) -> Visited {
        // A file must not fail its final check for a change that happened while it waited for its pack.
        if object.examined_at.elapsed() > STATUS_AGE_MAX {
            if !object.content.has_same_stamp() {
                return Visited::Again(Demand::Complete);
            }
            self.verify_next_objects(item.name.holder.device());
        }
        // The catalog is unknown before the first handshake.
        let similar = self.examiner.sent.as_ref().map_or(SimilarFiles::NOTHING, |sent| {
            object.similar.take().unwrap_or_else(|| sent.similar_files(item.path, &object.content))
        });
        let length = item.list.len();
        similar.push_records(item.list);
        if !self.announce(item, pack) {
            item.list.truncate(length);
            return Visited::PackFull;
        }
        // A device that changes is mounted or in use, and seldom stays unchanged for a whole read.
        let reread = (kind_of(item.stat) == Some(Type::File)).then(|| {
            Box::new(Reread {
                file: Arc::clone(&object.file),
                stamp: object.content.stamp(),
                header: item.header(EntryKind::Object),
                path: item.path.to_vec(),
                is_sparse: object.is_sparse,
                reads: 1,
            })
        });
        Visited::Object(FoundObject {
            reread,
            ..FoundObject::new(self.objects, &object.content, similar, object.is_sparse)
        })
    }

    /// Checks the objects that follow a stale one concurrently, because they are as old.
    fn verify_next_objects(&mut self, device: u64) {
        let entries = self.walked.ready.iter_mut().filter(|entry| entry.device() == Some(device));
        let objects = entries.filter_map(|entry| {
            let Subject::Name(name) = &mut entry.subject else { return None };
            let Some(Ok(Examined { body: Body::File(Payload::Object(object)), .. })) = &mut name.examined
            else {
                return None;
            };
            (object.examined_at.elapsed() > STATUS_AGE_MAX / 2).then_some(object)
        });
        Window::of(device).map(Operation::Read, objects.collect(), |object| {
            if object.content.has_same_stamp() {
                object.examined_at = Instant::now();
            }
        });
    }

    /// Gives a file the next object number. Returns false if the pack is full.
    fn announce(&mut self, item: &Item<'_>, pack: &mut ScatteredPack) -> bool {
        let mut header =
            EntryHeader { size: item.size(), object: self.objects + 1, ..item.header(EntryKind::Object) };
        if self.examiner.plan.content.reads_all_volumes && kind_of(item.stat) == Some(Type::BlockDevice) {
            // As in rsync: the mtime of the node is not that of the content.
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            header.mtime_s = now.as_secs().cast_signed();
            header.mtime_ns = now.subsec_nanos();
        } else if kind_of(item.stat) == Some(Type::BlockDevice) {
            // A device's group bits are meant for a group such as `disk`, which its image usually does not get.
            header.mode &= 0o700;
        }
        let is_appended = item.append(header, &[], pack);
        self.objects += u64::from(is_appended);
        is_appended
    }

    fn visit_directory(&mut self, path: &[u8], entered: &mut Entered, pack: &mut ScatteredPack) -> Visited {
        let opening = header(EntryKind::Directory, &entered.stat);
        let is_sent = !path.is_empty() || self.sends_root(entered);
        let records = entered.records.get_or_insert_default();
        // The source directory has no closing entry for its records, because a destination may keep its own metadata.
        let opening_records = if path.is_empty() { records.list.as_bytes() } else { &[] };
        if is_sent && pack.append_with(opening, path, opening_records, &[]).is_err() {
            return Visited::PackFull;
        }
        if is_sent && path.is_empty() {
            self.root_header = Some(opening);
        }
        if let Some(flags) = entered.closing_flags {
            let closing = EntryHeader { flags, ..header(EntryKind::DirectoryFinal, &entered.stat) };
            self.dir_metadata_list.push(&closing, path, records.list.as_bytes());
        }
        if let Some(error) = records.error.take()
            && is_sent
        {
            self.follow_with(path, Subject::Broken(*error));
        }
        if entered.is_top {
            self.offering.enter(&entered.directory, path.len());
        }
        Visited::Packed(0)
    }

    /// Only the first directory whose contents are sent gets an entry.
    fn sends_root(&self, root: &Entered) -> bool {
        let is_named =
            self.examiner.is_for_transfer && self.examiner.plan.walk.sends_named_root && root.is_named_by_dot;
        self.root_header.is_none() && (!root.is_implied || is_named)
    }
}

/// A name with its status and its records.
struct Item<'a> {
    path: &'a [u8],
    name: &'a Name,
    stat: &'a FileStat,
    list: &'a mut ExtraList,
}

impl Item<'_> {
    const fn size(&self) -> u64 {
        self.stat.st_size.unsigned_abs()
    }

    fn header(&self, kind: EntryKind) -> EntryHeader {
        EntryHeader { flags: self.name.sole_flag(), ..header(kind, self.stat) }
    }

    /// Returns false if the pack is full.
    fn append(&self, header: EntryHeader, content: &[u8], pack: &mut ScatteredPack) -> bool {
        pack.append_with(header, self.path, self.list.as_bytes(), content).is_ok()
    }
}

/// Reports to the receiver that a name is left out.
pub(super) fn skip(reason: SkipReason, path: &[u8], pack: &mut ScatteredPack) -> Visited {
    if check_name(path).is_err() {
        return Visited::Packed(0);
    }
    outcome(pack.append(skip_header(reason), path, &[]))
}

fn skip_header(reason: SkipReason) -> EntryHeader {
    EntryHeader { mode: reason as u32, ..EntryHeader::bare(EntryKind::Failed) }
}

fn outcome<E>(appended: Result<(), E>) -> Visited {
    appended.map_or(Visited::PackFull, |()| Visited::Packed(0))
}

const FIRST_NAMES_AHEAD_MAX: usize = 256;
const STATUS_AGE_MAX: Duration = Duration::from_secs(1);
