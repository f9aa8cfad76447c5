//! Updates the metadata of kept files that have several names, without changing the names outside the job.
//!
//! All names of an inode share its mode, owner, mtime and extended attributes, so an update in place would also alter the
//! snapshots that `--link-dest` or `cp -al` have linked to the file. Only the end of the job shows whether all names
//! belong to it, so the update waits until then. If they do, the file is updated in place. Otherwise it is copied, and the
//! job's names go to the copy. An interrupted job changes nothing, so the next attempt finds the same difference.
use std::collections::{BTreeMap, HashSet};
use std::ffi::CStr;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsFd as _;
use std::path::Path;

use dwcp_abi::codec::{CodecError, Reader};
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY};
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat};
use nix::unistd::linkat;

use super::hard_links::{RELINKED_NAMES_MAX, link_error};
use super::replace::replace;
use super::writer::Writer;
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failures, TreeError};
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, atime, open_up};
use crate::paths::regular::{is_same, open_leaf};
use crate::paths::temp_name::NameBuffer;
use crate::receive::compare::quick_check::{Known, Same};
use crate::receive::context::Context;
use crate::receive::deletion::backups::{self, copy::copy};
use crate::receive::tree::{Existing, Lookup};
use crate::spill::{Key, Spill, SpillMap};
use crate::storage::stamp::FileStamp;
use crate::window::{Operation, Window};

/// The updates that wait for the end of the job.
#[derive(Debug, Default)]
pub(crate) struct LinkedUpdates {
    /// Each is an [`Update`].
    records: Spill,
    /// The inode of each record, and the record's offset.
    by_inode: SpillMap<0>,
}

/// The metadata for one name.
struct Update<'a> {
    /// The device, inode, size and mtime of the file when it was compared.
    version: Version,
    is_by_time: bool,
    entry: Entry<'a>,
}

type Version = [u8; 40];

/// A file with an update, and the names that the job has for it.
struct LinkedFile<'a> {
    update: Update<'a>,
    existing: Existing,
    other_names: Vec<Vec<u8>>,
    /// The number in the temporary name of its copy.
    number: u64,
}

/// Which inode has got the metadata.
#[derive(Debug, PartialEq, Eq)]
enum Updated {
    Original,
    Copy,
}

impl LinkedUpdates {
    pub(super) fn spill_to(&mut self, state: &Path) {
        self.records.spill_to(state);
        self.by_inode.spill_to(state);
    }

    /// Records the update of a file that matches its entry. Returns false if there is no space.
    pub(super) fn push(&mut self, same: &Same, entry: &Entry<'_>) -> bool {
        let header = &entry.header;
        let parts: [&[u8]; _] = [
            &version(&same.stat),
            &[same.is_by_time.into(), header.flags],
            &header.mode.to_le_bytes(),
            &header.uid.to_le_bytes(),
            &header.gid.to_le_bytes(),
            &header.mtime_s.to_le_bytes(),
            &header.mtime_ns.to_le_bytes(),
            &(entry.name.len() as u16).to_le_bytes(),
            entry.name,
            entry.extra,
        ];
        let offset = self.records.push(&parts);
        offset.is_some_and(|offset| self.by_inode.insert(key(&version(&same.stat), offset), []))
    }

    /// Reads the next inodes from the offset `next`, and advances it. Each inode has the records of all its names.
    fn next_batch(&self, next: &mut u64) -> io::Result<Vec<Vec<Vec<u8>>>> {
        let mut batch = Vec::new();
        let mut record = Vec::new();
        while *next < self.records.length() && batch.len() < dwcp_sys::limits::descriptors(BATCH_FILES_MAX) {
            let offset = *next;
            *next = self.records.read(offset, &mut record)?;
            let version = record.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
            let inode = key(version, 0).with_any(u64::MAX);
            // The first record of an inode stands for all of them.
            let earlier = self.by_inode.scan(inode.clone(), |key, []| match key.member < offset {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            })?;
            if earlier.is_some() {
                continue;
            }
            let mut offsets = Vec::new();
            self.by_inode.scan(inode, |key, []| {
                offsets.push(key.member);
                ControlFlow::<()>::Continue(())
            })?;
            let mut records = vec![Vec::new(); offsets.len()];
            for (offset, record) in offsets.into_iter().zip(&mut records) {
                self.records.read(offset, record)?;
            }
            batch.push(records);
        }
        Ok(batch)
    }
}

impl Writer {
    /// Applies the updates. This must precede the job's hard links, which expect their targets to have the new mtime.
    pub(super) fn update_linked_files(
        &mut self,
        cx: &mut Context,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        let updates = std::mem::take(&mut self.linked_updates);
        let mut next = 0;
        while next < updates.records.length() {
            let Ok(batch) = updates.next_batch(&mut next) else {
                return cx.ledger.fail_late(
                    EntryError::new(ErrorCode::Io, b"tree", UNREADABLE),
                    b"",
                    failures,
                );
            };
            let files: Vec<_> = batch.iter().filter_map(|records| self.find_names(cx, records)).collect();
            let (policy, attributes, names) = (cx.policy, &cx.attributes, &cx.names);
            let results = Window::map_each(
                Operation::Flush,
                files.iter().collect(),
                |file| &file.existing.parent.window,
                |file| file.apply(policy, attributes, names.inline(file.number, &mut NameBuffer::new())),
            );
            for (file, result) in files.iter().zip(results) {
                if let Err(entry_error) = file.conclude(cx, result) {
                    // The digest of such a file would confirm it, although it lacks its metadata.
                    cx.ledger.receipts.stop();
                    cx.ledger.fail_late(entry_error, file.update.entry.name, failures)?;
                }
            }
        }
        Ok(())
    }

    /// Collects the names that still lead to an inode: those of its records, and the hard links to them.
    fn find_names<'a>(&self, cx: &mut Context, records: &'a [Vec<u8>]) -> Option<LinkedFile<'a>> {
        let mut first = None;
        let mut other_names = Vec::new();
        // A pack can arrive twice, and two paths can lead to one directory.
        let mut counted = HashSet::new();
        for update in records.iter().filter_map(|record| Update::parse(record).ok()) {
            let mut find = |name: &[u8], sole| {
                // A file that has changed since the comparison must not get the entry's mtime.
                look_up(cx, name, sole).filter(|found| {
                    version(&found.stat) == update.version
                        && counted.insert((found.parent.inode, found.leaf().to_vec()))
                })
            };
            let name = update.entry.name;
            let is_sole = update.entry.header.flags & FLAG_ONLY_ENTRY != 0;
            let Some(existing) = find(name, if is_sole { IsOnlyEntry::Yes } else { IsOnlyEntry::No }) else {
                continue;
            };
            let links = self.links.names_of(name, RELINKED_NAMES_MAX);
            other_names.extend(links.filter(|link| find(link, IsOnlyEntry::No).is_some()));
            if first.is_none() {
                first = Some((update, existing));
            } else {
                other_names.push(name.to_vec());
            }
        }
        let (update, existing) = first?;
        Some(LinkedFile { update, existing, other_names, number: cx.names.take_number() })
    }
}

impl LinkedFile<'_> {
    /// Sets the metadata of the file, or of a copy that gets the name `temporary`.
    fn apply(
        &self,
        policy: Policy,
        attributes: &Attributes,
        temporary: &[u8],
    ) -> Result<(Updated, UnappliedMetadata), Errno> {
        let (parent, leaf, stat) = (&*self.existing.parent, self.existing.leaf(), self.existing.stat);
        let entry = &self.update.entry;
        let finish = |name: &[u8], stat| {
            let same = Same { stat, known: Known::default(), is_by_time: self.update.is_by_time };
            same.finish(policy, attributes, parent, name, entry)
        };
        let has_only_own_names = stat.st_nlink as usize <= 1 + self.other_names.len();
        if has_only_own_names && let Some(unapplied) = finish(leaf, stat) {
            return Ok((Updated::Original, unapplied));
        }
        let update_copy = |size| {
            let mut original = stat;
            original.st_size = size;
            let old = backups::Existing { directory: parent.as_fd(), leaf, path: entry.name };
            remove(parent, temporary);
            in_writable(parent, || copy(old, &original, parent, temporary))?;
            let copied = fstatat(parent, temporary, AtFlags::AT_SYMLINK_NOFOLLOW)?;
            let unapplied = finish(temporary, copied).ok_or(Errno::EPERM)?;
            // If the file system refuses the change, a copy in each snapshot would only waste space.
            let is_useless =
                metadata_of(parent, temporary).is_some_and(|new| Some(new) == metadata_of(parent, leaf));
            Ok((if is_useless { Updated::Original } else { Updated::Copy }, unapplied))
        };
        // An empty copy shows that more cheaply than a large one.
        if stat.st_size > UNTRIED_BYTES_MAX
            && let refused @ (Updated::Original, _) = update_copy(0)?
        {
            return Ok(refused);
        }
        update_copy(stat.st_size)
    }

    /// Handles the result of [`LinkedFile::apply`]: a copy gets all of the job's names.
    fn conclude(
        &self,
        cx: &mut Context,
        result: Result<(Updated, UnappliedMetadata), Errno>,
    ) -> Result<(), EntryError> {
        let (parent, leaf) = (&*self.existing.parent, self.existing.leaf());
        let entry = &self.update.entry;
        let mut space = NameBuffer::new();
        let temporary = cx.names.inline(self.number, &mut space);
        cx.tree.directories.volumes.mark(parent);
        let (updated, unapplied) = result.map_err(|errno| {
            remove(parent, temporary);
            EntryError::system(
                errno,
                "copy it to change its metadata without that of its other names",
                entry.name,
            )
        })?;
        cx.tree.directories.volumes.refused.add(unapplied, entry.name);
        let rename = |directory: &Directory, leaf: &[u8], path: &[u8]| {
            replace(directory, temporary, leaf).map_err(|error| {
                remove(directory, temporary);
                error.of(directory, path)
            })
        };
        if updated == Updated::Original {
            remove(parent, temporary);
        } else {
            rename(parent, leaf, entry.name)?;
            for name in &self.other_names {
                let found = look_up(cx, name, IsOnlyEntry::No);
                let Some(other) = found.filter(|other| is_same(&other.stat, &self.existing.stat)) else {
                    continue;
                };
                in_writable(&other.parent, || {
                    linkat(parent, leaf, &*other.parent, temporary, AtFlags::empty())
                })
                .map_err(|errno| link_error(errno, name))?;
                cx.tree.directories.volumes.mark(&other.parent);
                rename(&other.parent, other.leaf(), name)?;
            }
        }
        atime::set_by_name(parent, leaf, entry.extra);
        Ok(())
    }
}

impl<'a> Update<'a> {
    fn parse(record: &'a [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(record);
        let version = reader.array()?;
        let is_by_time = reader.u8()? != 0;
        let header = EntryHeader {
            flags: reader.u8()?,
            mode: reader.u32()?,
            uid: reader.u32()?,
            gid: reader.u32()?,
            mtime_s: reader.i64()?,
            mtime_ns: reader.u32()?,
            ..EntryHeader::bare(EntryKind::Offered)
        };
        let name_length = reader.u16()?;
        let name = reader.bytes(name_length.into())?;
        Ok(Self { version, is_by_time, entry: Entry { header, name, extra: reader.rest(), content: &[] } })
    }
}

fn look_up(cx: &mut Context, name: &[u8], sole: IsOnlyEntry) -> Option<Existing> {
    match cx.tree.look_up(name, sole) {
        Ok(Ok(Lookup::Found(existing))) => Some(*existing),
        Ok(Ok(Lookup::Missing | Lookup::Denied) | Err(_)) | Err(_) => None,
    }
}

/// Calls `create`, and again if the directory is read-only.
fn in_writable(directory: &Directory, create: impl Fn() -> Result<(), Errno>) -> Result<(), Errno> {
    match create() {
        Err(Errno::EACCES) => open_up(directory).and_then(|()| create()),
        other => other,
    }
}

/// All that an update can change.
#[derive(PartialEq, Eq)]
struct Metadata {
    mode: u32,
    owners: (u32, u32),
    mtime: (i64, i64),
    attributes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

fn metadata_of(parent: &Directory, leaf: &[u8]) -> Option<Metadata> {
    let file = open_leaf(parent, leaf).ok()?;
    let stat = fstat(&file).ok()?;
    let mut names = vec![0; XATTR_BYTES_MAX];
    let mut buffer = vec![0; XATTR_BYTES_MAX];
    let names = xattr::list(&file, &mut names).unwrap_or_default().split_inclusive(|byte| *byte == 0);
    let attributes = names.filter_map(|name| CStr::from_bytes_with_nul(name).ok()).map(|name| {
        (name.to_bytes().to_vec(), xattr::value(&file, name, &mut buffer).ok().map(<[u8]>::to_vec))
    });
    Some(Metadata {
        mode: stat.st_mode,
        owners: (stat.st_uid, stat.st_gid),
        mtime: (stat.st_mtime, stat.st_mtime_nsec),
        attributes: attributes.collect(),
    })
}

fn version(stat: &FileStat) -> Version {
    FileStamp::of(stat).without_ctime()
}

fn key(version: &Version, offset: u64) -> Key {
    Key { group: crate::spill::name_hash(&version[..16]), member: offset }
}

/// Each file of a batch holds its directory open.
const BATCH_FILES_MAX: usize = 64;
const UNTRIED_BYTES_MAX: i64 = 128 << 10;
/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX` in linux/limits.h.
const XATTR_BYTES_MAX: usize = 64 << 10;
const UNREADABLE: &str =
    "some files keep their old metadata: their list cannot be read back from the receiver's state directory";
