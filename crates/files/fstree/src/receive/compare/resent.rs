//! Notices that a job without a quick check sends files which the destination already has, so that its result can
//! mention `--skip-unchanged`. It checks a sample, because each check costs a system call.
use std::fmt::Debug;

use dwcp_abi::wire::{Entry, EntryKind};
use nix::time::{ClockId, clock_gettime};

use super::quick_check::{Examined, status};
use crate::destination::dir_cache::Directory;
use crate::paths::regular::{is_regular, is_unchanged};

/// The search for the first such file.
#[derive(Debug)]
pub(crate) struct ResentFiles {
    /// A file with a later ctime may come from this job, because a pack can arrive twice.
    started: (i64, i64),
    files: u64,
}

impl ResentFiles {
    pub(crate) fn start() -> Option<Self> {
        // File timestamps come from the coarse clock.
        let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE).ok()?;
        Some(Self { started: (now.tv_sec(), now.tv_nsec()), files: 0 })
    }

    /// Whether the entry is in the sample and equals the existing file by size and mtime.
    pub(crate) fn is_resent(
        &mut self,
        examined: Option<&Examined>,
        parent: &Directory,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> bool {
        let kind = entry.header.kind;
        if !matches!(kind, EntryKind::InlineFile | EntryKind::Object) || entry.header.size == 0 {
            return false;
        }
        self.files += 1;
        let is_sampled =
            kind == EntryKind::Object || self.files <= SAMPLE || self.files.is_multiple_of(SAMPLE);
        is_sampled
            && status(examined, parent, leaf).is_ok_and(|stat| {
                is_regular(&stat)
                    && (stat.st_ctime, stat.st_ctime_nsec) < self.started
                    && is_unchanged(&stat, &parent.as_stored(&entry.header, &stat))
            })
    }
}

pub(crate) const RESENT: &str = "files that were already there with the same size and modification time were written \
    again; --skip-unchanged skips them";
/// The first 64 files are checked, then every 64th, and all large ones.
const SAMPLE: u64 = 64;
