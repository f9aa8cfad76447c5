//! Finds the changed files that a program still has open for writing. A release must not contain such a file.
//!
//! A lease gives the exact answer, but only to the file's owner and to root. Otherwise the events decide: a file is open from
//! a write until the next close.
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::{Duration, Instant};

use crate::recheck::{Recheck, RecheckScope};
use crate::sources::Sources;

/// What is known about the writers.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    /// The time of the last write to each file that has not been closed since.
    unclosed: BTreeMap<Vec<u8>, Instant>,
    /// The file that the last search has found.
    found: Option<Vec<u8>>,
}

impl Writers {
    pub(crate) fn handle_write(&mut self, path: &[u8]) {
        if self.unclosed.len() >= FILES_MAX {
            self.unclosed.retain(|_, written_at| written_at.elapsed() < UNCLOSED_MAX);
        }
        if self.unclosed.len() < FILES_MAX {
            self.unclosed.insert(path.to_vec(), Instant::now());
        }
    }

    pub(crate) fn handle_close(&mut self, path: &[u8]) {
        self.unclosed.remove(path);
    }

    /// An open file among those that have changed since a wall-clock time.
    pub(crate) fn find(&mut self, sources: &Sources, since_s: i64) -> Option<&[u8]> {
        // A search reads all directories, so none is made while the last file stays open.
        let mut found = self.found.take().filter(|path| self.is_open(sources, path));
        let mut search = Recheck::new(sources, RecheckScope::ChangedSince(since_s));
        while found.is_none() {
            let step =
                search.step(sources, |path| found = self.is_open(sources, path).then(|| path.to_vec()));
            if step.is_break() {
                break;
            }
        }
        self.found = found;
        self.found.as_deref()
    }

    fn is_open(&self, sources: &Sources, path: &[u8]) -> bool {
        let by_events =
            || self.unclosed.get(path).is_some_and(|written_at| written_at.elapsed() < UNCLOSED_MAX);
        let flags = nix::libc::O_NONBLOCK | nix::libc::O_NOFOLLOW;
        let open = |local| File::options().read(true).custom_flags(flags).open(local).ok();
        let mut files = sources.roots.iter().filter_map(|source| open(source.locate(path)));
        files.any(|file| dwcp_fstree::has_writer(&file.into()).unwrap_or_else(by_events))
    }
}

/// truncate(2) and utimensat(2) cause the event of a write, but no close follows.
const UNCLOSED_MAX: Duration = Duration::from_secs(120);
const FILES_MAX: usize = 1 << 16;
