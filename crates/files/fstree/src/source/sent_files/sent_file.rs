//! One source of a move: its record, and the checks that precede its removal.
use std::os::fd::OwnedFd;

use dwcp_abi::codec::{CodecError, Reader};
use dwcp_abi::wire::FileIdentity;
use nix::errno::Errno;
use nix::sys::stat::FileStat;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::SentAs;
use super::receipt::Receipt;
use crate::paths::beneath::Links;
use crate::paths::regular::is_regular;
use crate::paths::temp_name::split;
use crate::report::identity;
use crate::same_file::Verdict;
use crate::source::entry::{Name, Origin};
use crate::source::roots::Source;
use crate::source::source_file;
use crate::spill::Spill;
use crate::storage::caches::fresh_stat;
use crate::storage::consistency::has_writer;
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
    /// It follows a file of another directory, so it may be the only reason why a scan sends its own directory.
    pub(super) is_first_in_directory: bool,
    pub(super) is_regular: bool,
    pub(super) source: u32,
    version: Version,
    ctime_ns: i64,
    links: u16,
    pub(super) path: &'a [u8],
}

/// What has become of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Removed,
    /// The receiver has not stored it, and has reported that if it is a failure.
    Declined,
    /// Either another program has removed it, or its file system was unmounted.
    Missing,
    /// It stays for this reason.
    Kept(&'static str),
}

impl From<Errno> for Fate {
    fn from(errno: Errno) -> Self {
        if errno == Errno::ENOENT { Self::Missing } else { Self::Kept(errno.desc()) }
    }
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
            is_first_in_directory: false,
            is_regular: is_regular(stat),
            source: name.source_index as u32,
            version: version(stat),
            ctime_ns: identity(stat).ctime_ns,
            links: link_count(stat),
            path,
        }
    }

    /// Returns the offset of the record, or `None` if there is no space.
    pub(super) fn store(&self, records: &mut Spill) -> Option<u64> {
        let parts: [&[u8]; _] = [
            &[self.is_followed, self.is_named, self.has_rival, self.is_link].map(u8::from),
            &[self.is_first_in_directory, self.is_regular].map(u8::from),
            &self.source.to_le_bytes(),
            &self.version,
            &self.ctime_ns.to_le_bytes(),
            &self.links.to_le_bytes(),
            self.path,
        ];
        records.push(&parts)
    }

    pub(super) fn parse(record: &'a [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(record);
        Ok(Self {
            is_followed: reader.u8()? != 0,
            is_named: reader.u8()? != 0,
            has_rival: reader.u8()? != 0,
            is_link: reader.u8()? != 0,
            is_first_in_directory: reader.u8()? != 0,
            is_regular: reader.u8()? != 0,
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

    /// Removes the name from its `directory`, if the receiver has this very version as another file.
    pub(super) fn remove(&self, directory: &OwnedFd, sources: &[Source], receipt: &Receipt) -> Fate {
        let leaf = split(self.path).1;
        let checked = if self.is_followed {
            self.locate(sources)
                .map_err(Fate::from)
                .and_then(|(parent, leaf)| self.check(&parent, &leaf, receipt))
        } else {
            self.check(directory, leaf, receipt)
        };
        match checked {
            Ok(()) => unlinkat(directory, leaf, UnlinkatFlags::NoRemoveDir)
                .map_or_else(Fate::from, |()| Fate::Removed),
            Err(fate) => fate,
        }
    }

    /// The fate of the file if the report alone decides it.
    pub(super) fn reported_fate(&self, receipt: &Receipt) -> Option<Fate> {
        // Such a link stays with its first name, which accounts for both.
        let is_unstored_link = self.is_link && receipt.unstored_inodes.contains(&self.inode());
        if receipt.changed.contains(self.path) {
            Some(Fate::Kept("it changed while it was read; send it again"))
        } else {
            (receipt.not_stored.contains(self.path) || is_unstored_link).then_some(Fate::Declined)
        }
    }

    fn check(&self, parent: &OwnedFd, leaf: &[u8], receipt: &Receipt) -> Result<(), Fate> {
        let Self { path, ctime_ns, .. } = *self;
        // This precedes the status, which then shows the last write of a program that has just closed the file.
        if self.is_regular
            && source_file::open(parent, leaf).is_ok_and(|file| has_writer(&file) == Some(true))
        {
            return Err(Fate::Kept(OPEN));
        }
        let stat = fresh_stat(parent, leaf)?;
        let verdict = receipt.verdicts.judge(parent, path, FileIdentity { inode: stat.st_ino, ctime_ns });
        // Removing one name of a file changes the ctime of its other names.
        let is_untouched = identity(&stat).ctime_ns == ctime_ns || link_count(&stat) < self.links;
        match verdict {
            Verdict::Same => return Err(Fate::Kept(SAME)),
            Verdict::Unknown => return Err(Fate::Kept(UNPROVEN)),
            Verdict::DifferentIfUntouched if !is_untouched => return Err(Fate::Kept(TOUCHED)),
            Verdict::DifferentIfUntouched | Verdict::Different => {}
        }
        // A writer can restore the mtime, but not the ctime. A new or a removed name explains another ctime.
        let is_written = identity(&stat).ctime_ns != ctime_ns && link_count(&stat) == self.links;
        if version(&stat) != self.version || is_written {
            return Err(Fate::Kept("it has changed since it was sent; send it again"));
        }
        receipt.unconfirmed.get(path).map_or(Ok(()), |why| Err(Fate::Kept(why)))
    }
}

fn version(stat: &FileStat) -> Version {
    FileStamp::of(stat).without_ctime()
}

fn link_count(stat: &FileStat) -> u16 {
    u16::try_from(stat.st_nlink).unwrap_or(u16::MAX)
}

const OPEN: &str = "a program has it open for writing; run the command again when that has finished";
const SAME: &str = "the source and the destination are the same file; choose a destination that does not show the \
    source, such as another branch of the pool";
const UNPROVEN: &str = "the destination already had such a file, and the source's file system cannot show that it is \
    another one; check that, and remove the source yourself";
const TOUCHED: &str = "it has changed since it was sent, perhaps because the destination shows \
    the source's own files; check that";
