//! Recognises an existing small file that is already exactly what writing its entry would produce. Replacing such a
//! file would allocate, flush and free blocks for nothing. Freeing is the expensive part: some file systems wait for a
//! discard, and a snapshot keeps the old blocks.
//!
//! Unlike the quick check, this applies to every job, so it accepts no difference: content, mtime, mode and owner must
//! match, and the file must have no other name and no extended attributes.
use crate::destination::dir_cache::Directory;
use crate::metadata::Policy;
use crate::paths::regular::{is_regular, is_same};
use crate::source::source_file::{self, read_from_start};
use crate::storage::caches::drop_aliased_pages;
use crate::storage::extents::Zeros;
use dwcp_abi::wire::Entry;
use dwcp_sys::proactor::read_cached;
use dwcp_sys::writeback::await_writeback;
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::sys::stat::{FileStat, fstat};
use nix::unistd::{getegid, geteuid};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The state of one job's comparisons.
#[derive(Debug, Default, Clone)]
pub(crate) struct IdenticalFiles {
    /// The serial number of the latest directory, and the owner and group of new files in it. There are none if new
    /// files would inherit an ACL.
    directory: Option<(u64, Option<(u32, u32)>)>,
    /// By how much reads from the disk have exceeded [`READ_TIME_MAX`]. All clones share it.
    read_debt: Arc<Mutex<Duration>>,
    buffer: Vec<u8>,
}

impl IdenticalFiles {
    /// Whether the file `leaf`, whose status is `stat`, can stay in place of the entry. The caller must still flush its
    /// file system, because the file may not be durable.
    pub(crate) fn matches(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        stat: &FileStat,
        entry: &Entry<'_>,
        policy: Policy,
    ) -> bool {
        let size = entry.content.len() as u64;
        let has_metadata = is_regular(stat)
            && stat.st_nlink == 1
            && u64::try_from(stat.st_size) == Ok(size)
            && !policy.would_change(&entry.header, stat)
            && Zeros::of(size, entry.extra) == Zeros::Written;
        let has_owner = |(user, group): (u32, u32)| {
            let header = &entry.header;
            (stat.st_uid, stat.st_gid) == (user, group)
                || policy.owns_all() && (stat.st_uid, stat.st_gid) == (header.uid, header.gid)
        };
        if !has_metadata || !self.new_owner(parent).is_some_and(has_owner) {
            return false;
        }
        let Ok(file) = source_file::open(parent, leaf) else { return false };
        drop_aliased_pages(&file);
        fstat(&file).is_ok_and(|opened| is_same(&opened, stat))
            && has_no_attributes(&file)
            // After a failed write, the page cache holds data that the disk lacks.
            && await_writeback(&file).is_ok()
            && self.has_content(&file, entry.content)
    }

    fn new_owner(&mut self, parent: &Directory) -> Option<(u32, u32)> {
        if let Some((_, owner)) = self.directory.filter(|(serial, _)| *serial == parent.serial) {
            return owner;
        }
        let owner = fstat(parent).ok().filter(|_| has_no_attributes(parent)).map(|stat| {
            let inherits_group = stat.st_mode & 0o2000 != 0;
            (geteuid().as_raw(), if inherits_group { stat.st_gid } else { getegid().as_raw() })
        });
        self.directory = Some((parent.serial, owner));
        owner
    }

    /// Each read needs a seek, so on a slow disk rewriting is faster. Reads then become rare, but never stop entirely.
    fn has_content(&mut self, file: &OwnedFd, content: &[u8]) -> bool {
        self.buffer.resize(content.len(), 0);
        if read_cached(file, &mut self.buffer, 0) == Ok(content.len()) {
            return self.buffer == content;
        }
        let mut debt = self.read_debt.lock().unwrap_or_else(PoisonError::into_inner);
        if *debt > READ_DEBT_MAX {
            *debt -= READ_TIME_MAX / 10;
            return false;
        }
        drop(debt);
        let start = Instant::now();
        let length = read_from_start(file, &mut self.buffer, content.len());
        let mut debt = self.read_debt.lock().unwrap_or_else(PoisonError::into_inner);
        *debt = (*debt + start.elapsed()).saturating_sub(READ_TIME_MAX);
        length == Ok(content.len()) && self.buffer == content
    }
}

/// SELinux labels every file, so its attribute does not count.
fn has_no_attributes(file: impl AsFd) -> bool {
    matches!(xattr::list(file, &mut [0; 32]), Ok(b"" | b"security.selinux\0") | Err(Errno::EOPNOTSUPP))
}

/// The average time that reading one file from the disk may take. A local SSD needs less.
const READ_TIME_MAX: Duration = Duration::from_micros(250);
const READ_DEBT_MAX: Duration = Duration::from_millis(100);
