//! Access control for baselines at the receiver. A peer may use a file as a baseline if it may read the file, or if it
//! sent the file and the file is unmodified. It must not learn that any other file exists, even by guessing its
//! content.
use std::os::fd::OwnedFd;

use dwcp_engine::JobKey;

use crate::shared::SharedState;
use dwcp_baselines::{Candidate, FileBaseline, MatchKind, PendingHash};
use dwcp_fstree::IncomingFile;

/// One job's access to baselines, and its budgets for guesses and searches.
#[derive(Debug)]
pub(super) struct BaselineAccess {
    job: JobKey,
    /// The peer may read the job's destination.
    may_read: bool,
    /// Baselines chosen only by their names.
    guesses: u32,
    /// Failed searches for files that are no longer at their recorded paths.
    searches: u32,
}

/// Limit per job on baselines chosen by name. Numbered files, such as photographs, may have nothing else in common.
const GUESSES_MAX: u32 = 16;
/// Limit per job on failed searches. If all received files were deleted, scanning directories for each would be
/// wasteful.
const SEARCHES_MAX: u32 = 64;

impl BaselineAccess {
    pub(super) const fn new(job: JobKey, may_read: bool) -> Self {
        Self { job, may_read, guesses: 0, searches: 0 }
    }

    /// Returns the file that an object will replace, if the peer may use it.
    pub(super) fn replaced(&self, node: &SharedState, file: &OwnedFd) -> Option<PendingHash> {
        let pending = PendingHash::new(file.try_clone().ok()?).ok()?;
        if self.may_read {
            return Some(pending);
        }
        let content = node.received_catalog.content_from(node.identity(self.job.peer)?, file)?;
        Some(pending.only(content))
    }

    /// Returns the file that a stream or a sparse file will replace, if the peer may use it. The file is not hashed, so
    /// for a write-only peer its metadata must prove that it is unmodified.
    pub(super) fn replaced_unhashed(&self, node: &SharedState, file: OwnedFd) -> Option<FileBaseline> {
        if self.may_read {
            return FileBaseline::unhashed(file).ok();
        }
        let seen = node.received_catalog.untouched_from(node.identity(self.job.peer)?, &file)?;
        Some(FileBaseline::unhashed(file).ok()?.while_unmodified(seen))
    }

    /// Finds a similar file for an object that replaces none.
    pub(super) fn find_similar(
        &mut self,
        node: &SharedState,
        incoming: IncomingFile<'_>,
    ) -> Option<PendingHash> {
        for candidate in node.received_catalog.like(node.identity(self.job.peer)?, incoming) {
            let is_guess = candidate.match_kind == MatchKind::Series;
            if is_guess && self.guesses >= GUESSES_MAX {
                return None;
            }
            let found = self.open(node, &candidate, |_| true);
            if found.is_some() {
                self.guesses += u32::from(is_guess);
                return found;
            }
        }
        None
    }

    /// Opens the files that the sender listed as containing parts of an object. A different file at the same path is
    /// not used, because the sender could not identify the resulting concatenation.
    pub(super) fn parts(&mut self, node: &SharedState, incoming: IncomingFile<'_>) -> Vec<PendingHash> {
        let Some(peer) = node.identity(self.job.peer) else { return Vec::new() };
        let mut parts = Vec::new();
        for candidates in node.received_catalog.parts(peer, incoming) {
            let open = |candidate: &Candidate| self.open(node, candidate, |file| candidate.is(file));
            parts.extend(candidates.iter().find_map(open));
        }
        parts
    }

    /// Opens a candidate, or the file now at its path if `accepts` allows that.
    fn open(
        &mut self,
        node: &SharedState,
        candidate: &Candidate,
        accepts: impl Fn(&OwnedFd) -> bool,
    ) -> Option<PendingHash> {
        let (config, peer) = (node.config(), node.peer_name(self.job.peer));
        let is_listed = candidate.is_own && candidate.match_kind == MatchKind::Listed;
        let is_searched = is_listed && self.searches < SEARCHES_MAX;
        let may_read_it = || config.source(&peer, candidate.path()).is_ok();
        let own = candidate.open_own(is_searched);
        let own = own.map(|own| if may_read_it() { own.for_reader() } else { own });
        self.searches += u32::from(is_searched && own.is_none());
        let readable = || {
            let file = config.source(&peer, candidate.path()).ok()?.open_if_file()?;
            if accepts(&file) { PendingHash::new(file).ok() } else { None }
        };
        own.or_else(readable)
    }
}
