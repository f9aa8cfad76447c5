//! `--remove-source-files`: remembers the files that a scan has sent, and removes them once the receiver's report shows
//! that they are durable there, as [other files](crate::same_file).
use std::collections::HashSet;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{FileIdentity, ReportRecord};
use nix::errno::Errno;
use nix::sys::stat::FileStat;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::roots::Source;
use crate::paths::beneath::Links;
use crate::paths::temp_name::Escaped;
use crate::report::identity;
use crate::same_file::{Verdict, Verdicts};
use crate::spill::Spill;
use crate::storage::caches::fresh_stat;

/// The sent files, links and special files.
#[derive(Debug)]
pub struct SentFiles {
    sources: Vec<Source>,
    /// For each: whether it is a followed link, its source's index, its [`Version`], ctime, link count and path.
    pub(super) records: Spill,
    /// The number of files that could not be recorded.
    dropped: u64,
}

/// The device, inode, size and mtime. The ctime is left out, because removing another name of the file changes it.
type Version = [u8; 40];

fn version(stat: &FileStat) -> Version {
    let (size, seconds, nanoseconds) = (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
    let words = [stat.st_dev, stat.st_ino, size as u64, seconds as u64, nanoseconds as u64];
    std::array::from_fn(|at| words[at / 8].to_le_bytes()[at % 8])
}

fn link_count(stat: &FileStat) -> u16 {
    u16::try_from(stat.st_nlink).unwrap_or(u16::MAX)
}

impl SentFiles {
    pub(super) fn new(sources: Vec<Source>) -> Self {
        Self { sources, records: Spill::new(MEMORY_MAX), dropped: 0 }
    }

    /// Records an entry with the status that it had before it was read.
    pub(super) fn push(&mut self, source: usize, path: &[u8], stat: &FileStat, last: Links) {
        let (source, ctime) = ((source as u16).to_le_bytes(), identity(stat).ctime_ns.to_le_bytes());
        let links = link_count(stat).to_le_bytes();
        self.dropped += u64::from(
            self.records.push(&[&[last as u8], &source, &version(stat), &ctime, &links, path]).is_none(),
        );
    }

    /// Removes the files that the receiver has stored and that have not changed since they were read.
    ///
    /// # Errors
    /// A message that names the first file that stays, or the reason why all stay.
    pub fn remove(self, report: &[u8]) -> Result<(), String> {
        let mut receiver = ReceiverState::parse(report)?;
        let (mut record, mut kept, mut first) = (Vec::new(), self.dropped, None);
        // A followed link is checked through its target, which may be removed too. Links therefore go first.
        for last in [Links::Follow, Links::Refuse] {
            let mut next = 0;
            while next < self.records.length() {
                next = self
                    .records
                    .read(next, &mut record)
                    .map_err(|error| format!("source files remain: {error}"))?;
                if let Some(record) = record.strip_prefix(&[last as u8])
                    && let Err(why) = self.remove_one(record, last, &mut receiver)
                {
                    kept += 1;
                    first.get_or_insert(why);
                }
            }
        }
        match (kept, first.as_deref().unwrap_or("the sender's state directory is full")) {
            (0, _) => Ok(()),
            (kept, why) => Err(format!("source files that were not removed: {kept}; {why}")),
        }
    }

    fn remove_one(&self, record: &[u8], last: Links, receiver: &mut ReceiverState<'_>) -> Result<(), String> {
        let mut reader = Reader::new(record);
        let (Ok(source), Ok(sent), Ok(ctime_ns), Ok(links)) =
            (reader.u16(), reader.array(), reader.i64(), reader.u16())
        else {
            return Err("the list of sent files is damaged".to_owned());
        };
        let path = reader.rest();
        if receiver.not_stored.contains(path) {
            return Ok(());
        }
        let failed = |why: &str| format!("{}: {why}", Escaped(path));
        let source = &self.sources[usize::from(source)];
        let found = source.locate(path, last).and_then(|(parent, leaf)| {
            let stat = fresh_stat(&parent, &leaf)?;
            Ok((parent, leaf, stat))
        });
        let (parent, leaf, stat) = match found {
            Err(Errno::ENOENT) => return Ok(()),
            found => found.map_err(|errno| failed(errno.desc()))?,
        };
        let verdict = receiver.verdicts.judge(&parent, path, FileIdentity { inode: stat.st_ino, ctime_ns });
        // Removing one name of a file changes the ctime of its other names.
        let is_untouched = identity(&stat).ctime_ns == ctime_ns || link_count(&stat) < links;
        match verdict {
            Verdict::Same => return Err(failed(SAME)),
            Verdict::Unknown => return Err(failed(UNPROVEN)),
            Verdict::DifferentIfUntouched if !is_untouched => return Err(failed(TOUCHED)),
            Verdict::DifferentIfUntouched | Verdict::Different => {}
        }
        if version(&stat) != sent {
            return Err(failed("it has changed since it was sent; send it again"));
        }
        let (parent, leaf) = match last {
            Links::Follow => source.locate(path, Links::Refuse).map_err(|errno| failed(errno.desc()))?,
            Links::Refuse => (parent, leaf),
        };
        unlinkat(&parent, &leaf[..], UnlinkatFlags::NoRemoveDir).map_err(|errno| failed(errno.desc()))
    }
}

/// What the receiver's report says about the sent files.
struct ReceiverState<'a> {
    not_stored: HashSet<&'a [u8]>,
    verdicts: Verdicts,
}

impl<'a> ReceiverState<'a> {
    fn parse(report: &'a [u8]) -> Result<Self, String> {
        let mut state = Self { not_stored: HashSet::new(), verdicts: Verdicts::default() };
        let (mut reader, mut is_clean) = (Reader::new(report), false);
        while reader.remaining() > 0 {
            is_clean = false;
            match ReportRecord::read(&mut reader) {
                Ok(ReportRecord::NotStored(path)) => _ = state.not_stored.insert(path),
                Ok(ReportRecord::Found(found)) => state.verdicts.insert(found),
                Ok(ReportRecord::Summary(summary)) => is_clean = summary.errors == 0 && !summary.is_truncated,
                Ok(
                    ReportRecord::Item(_)
                    | ReportRecord::Failure(_)
                    | ReportRecord::Matched(_)
                    | ReportRecord::Remark(_),
                ) => {}
                Err(_) => break,
            }
        }
        is_clean.then_some(state).ok_or_else(|| NONE_REMOVED.to_owned())
    }
}

/// Further records spill to a file.
const MEMORY_MAX: usize = 16 << 20;
const SAME: &str = "the source and the destination are the same file; choose a destination that does not show the \
    source, such as another branch of the pool";
const UNPROVEN: &str = "the destination already had such a file, and the source's file system cannot show that it is \
    another one; check that, and remove the source yourself";
const TOUCHED: &str = "it has changed since it was sent, perhaps because the destination shows \
    the source's own files; check that";
const NONE_REMOVED: &str =
    "no source file is removed, because the transfer has failures or its report is incomplete";
