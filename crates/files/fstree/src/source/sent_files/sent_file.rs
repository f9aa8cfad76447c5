//! One source of a move: its record, and the checks that precede its removal.
use std::os::fd::OwnedFd;

use dwcp_abi::codec::{CodecError, Reader};
use dwcp_abi::wire::FileIdentity;
use nix::errno::Errno;
use nix::sys::stat::{FileStat, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::SentAs;
use super::receipt::Receipt;
use crate::paths::beneath::Links;
use crate::paths::temp_name::Escaped;
use crate::report::identity;
use crate::same_file::Verdict;
use crate::source::entry::{Name, Origin};
use crate::source::roots::Source;
use crate::spill::Spill;
use crate::storage::caches::fresh_stat;
use crate::storage::stamp::FileStamp;

/// A file, link or special file as it was before it was read.
pub(super) struct SentFile<'a> {
    /// The name is a link that the scan has followed. The link is removed, and its target stays.
    pub(super) is_followed: bool,
    /// The user has named or listed it, so a later scan would report it as missing.
    pub(super) is_named: bool,
    /// See [`Name::has_rival`].
    pub(super) has_rival: bool,
    /// It was sent as a hard link to an earlier name.
    pub(super) is_link: bool,
    source: u32,
    version: Version,
    ctime_ns: i64,
    links: u16,
    pub(super) path: &'a [u8],
}

/// What a removal does to the mtime of the file's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryTime {
    Updated,
    /// A later scan sends the time, so it must stay.
    Kept,
}

/// The device, inode, size and mtime. The ctime is left out, because removing another name of the file changes it.
type Version = [u8; 40];

impl<'a> SentFile<'a> {
    pub(super) fn of(name: &Name, path: &'a [u8], stat: &FileStat, sent_as: SentAs) -> Self {
        Self {
            is_followed: name.followed.is_some(),
            is_named: name.is_listed || matches!(name.origin, Origin::Source { .. }),
            has_rival: name.has_rival,
            is_link: sent_as == SentAs::HardLink,
            source: name.source_index as u32,
            version: version(stat),
            ctime_ns: identity(stat).ctime_ns,
            links: link_count(stat),
            path,
        }
    }

    /// Returns false if there is no space for the record.
    pub(super) fn store(&self, records: &mut Spill) -> bool {
        let parts: [&[u8]; _] = [
            &[self.is_followed, self.is_named, self.has_rival, self.is_link].map(u8::from),
            &self.source.to_le_bytes(),
            &self.version,
            &self.ctime_ns.to_le_bytes(),
            &self.links.to_le_bytes(),
            self.path,
        ];
        records.push(&parts).is_some()
    }

    pub(super) fn parse(record: &'a [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(record);
        Ok(Self {
            is_followed: reader.u8()? != 0,
            is_named: reader.u8()? != 0,
            has_rival: reader.u8()? != 0,
            is_link: reader.u8()? != 0,
            source: reader.u32()?,
            version: reader.array()?,
            ctime_ns: reader.i64()?,
            links: reader.u16()?,
            path: reader.rest(),
        })
    }

    /// The device and the inode number.
    pub(super) fn inode(&self) -> [u8; 16] {
        std::array::from_fn(|at| self.version[at])
    }

    pub(super) fn device(&self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|at| self.version[at]))
    }

    pub(super) const fn has_other_names(&self) -> bool {
        self.links > 1
    }

    /// The directory and the name of the file, or of the target of a followed link.
    pub(super) fn locate(&self, sources: &[Source]) -> Result<(OwnedFd, Vec<u8>), Errno> {
        let last = if self.is_followed { Links::Follow } else { Links::Refuse };
        sources[self.source as usize].locate(self.path, last)
    }

    /// Removes the file, unless the receiver has declined it. `verify_sources` decides if it is missing. The error
    /// names the file, and says why it stays.
    pub(super) fn remove(
        &self,
        sources: &[Source],
        receipt: &mut Receipt<'_>,
        time: DirectoryTime,
        verify_sources: &dyn Fn() -> Result<(), String>,
    ) -> Result<(), String> {
        let Self { path, ctime_ns, .. } = *self;
        let failed = |why: &str| format!("{}: {why}", Escaped(path));
        if receipt.changed.contains(path) {
            return Err(failed("it changed while it was read; send it again"));
        }
        // Such a link stays with its first name, which accounts for both.
        let is_unstored_link = self.is_link && receipt.unstored_inodes.contains(&self.inode());
        if receipt.not_stored.contains(path) || is_unstored_link {
            return Ok(());
        }
        let source = &sources[self.source as usize];
        let found = self.locate(sources).and_then(|(parent, leaf)| {
            let stat = fresh_stat(&parent, &leaf)?;
            Ok((parent, leaf, stat))
        });
        let (parent, leaf, stat) = match found {
            // Either another program has removed the file, or its file system was unmounted.
            Err(Errno::ENOENT) => return verify_sources().map_err(|why| failed(&why)),
            found => found.map_err(|errno| failed(errno.desc()))?,
        };
        let verdict = receipt.verdicts.judge(&parent, path, FileIdentity { inode: stat.st_ino, ctime_ns });
        // Removing one name of a file changes the ctime of its other names.
        let is_untouched = identity(&stat).ctime_ns == ctime_ns || link_count(&stat) < self.links;
        match verdict {
            Verdict::Same => return Err(failed(SAME)),
            Verdict::Unknown => return Err(failed(UNPROVEN)),
            Verdict::DifferentIfUntouched if !is_untouched => return Err(failed(TOUCHED)),
            Verdict::DifferentIfUntouched | Verdict::Different => {}
        }
        // A writer can restore the mtime, but not the ctime. A new or a removed name explains another ctime.
        let is_written = identity(&stat).ctime_ns != ctime_ns && link_count(&stat) == self.links;
        if version(&stat) != self.version || is_written {
            return Err(failed("it has changed since it was sent; send it again"));
        }
        if let Some(why) = receipt.unconfirmed.get(path) {
            return Err(failed(why));
        }
        let (parent, leaf) = if self.is_followed {
            source.locate(path, Links::Refuse).map_err(|errno| failed(errno.desc()))?
        } else {
            (parent, leaf)
        };
        let unlink =
            || unlinkat(&parent, &leaf[..], UnlinkatFlags::NoRemoveDir).map_err(|errno| failed(errno.desc()));
        // The directory of a file that is itself a source is not sent.
        if time == DirectoryTime::Updated || path == source.arrives_as() {
            return unlink();
        }
        let timeless =
            |errno: Errno| failed(&format!("cannot keep the time of its directory: {}", errno.desc()));
        let before = fresh_stat(&parent, b".").map_err(timeless)?;
        // Only the directory's owner can restore its time, so this is tried before anything changes.
        set_mtime(&parent, &before).map_err(timeless)?;
        unlink()?;
        set_mtime(&parent, &before).map_err(timeless)
    }
}

fn set_mtime(directory: &OwnedFd, stat: &FileStat) -> Result<(), Errno> {
    let mtime = TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec);
    utimensat(directory, c".", &TimeSpec::UTIME_OMIT, &mtime, UtimensatFlags::NoFollowSymlink)
}

fn version(stat: &FileStat) -> Version {
    FileStamp::of(stat).without_ctime()
}

fn link_count(stat: &FileStat) -> u16 {
    u16::try_from(stat.st_nlink).unwrap_or(u16::MAX)
}

const SAME: &str = "the source and the destination are the same file; choose a destination that does not show the \
    source, such as another branch of the pool";
const UNPROVEN: &str = "the destination already had such a file, and the source's file system cannot show that it is \
    another one; check that, and remove the source yourself";
const TOUCHED: &str = "it has changed since it was sent, perhaps because the destination shows \
    the source's own files; check that";
