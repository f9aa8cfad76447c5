//! One source of a move: its record, and the checks that precede its removal.
use std::os::fd::OwnedFd;

use dwcp_abi::codec::{CodecError, Reader};
use dwcp_abi::wire::FileIdentity;
use nix::errno::Errno;
use nix::sys::stat::{FileStat, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::receipt::Receipt;
use crate::paths::beneath::Links;
use crate::paths::temp_name::Escaped;
use crate::report::identity;
use crate::same_file::Verdict;
use crate::source::entry::{Name, Origin};
use crate::source::roots::Source;
use crate::spill::Spill;
use crate::storage::caches::fresh_stat;

/// A file, link or special file as it was before it was read.
pub(super) struct SentFile<'a> {
    /// The name is a link that the scan has followed. The link is removed, and its target stays.
    pub(super) is_followed: bool,
    /// The user has named or listed it, so a later scan would report it as missing.
    pub(super) is_named: bool,
    /// See [`Name::has_rival`].
    pub(super) has_rival: bool,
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
    pub(super) fn of(name: &Name, path: &'a [u8], stat: &FileStat) -> Self {
        Self {
            is_followed: name.followed.is_some(),
            is_named: name.is_listed || matches!(name.origin, Origin::Source { .. }),
            has_rival: name.has_rival,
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
            &[self.is_followed, self.is_named, self.has_rival].map(u8::from),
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
        if receipt.not_stored.contains(path) {
            return Ok(());
        }
        let source = &sources[self.source as usize];
        let last = if self.is_followed { Links::Follow } else { Links::Refuse };
        let found = source.locate(path, last).and_then(|(parent, leaf)| {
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
        if version(&stat) != self.version {
            return Err(failed("it has changed since it was sent; send it again"));
        }
        let (parent, leaf) = match last {
            Links::Follow => source.locate(path, Links::Refuse).map_err(|errno| failed(errno.desc()))?,
            Links::Refuse => (parent, leaf),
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
    let (size, seconds, nanoseconds) = (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
    let words = [stat.st_dev, stat.st_ino, size as u64, seconds as u64, nanoseconds as u64];
    std::array::from_fn(|at| words[at / 8].to_le_bytes()[at % 8])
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
