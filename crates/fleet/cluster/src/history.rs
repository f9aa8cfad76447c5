//! The roots that a cluster's only voter has signed. If a non-voter holds a signed root that is missing here, the voter
//! has returned to an older state. Versions alone would stop showing that once the voter has made enough new changes.
use std::collections::VecDeque;

use dwcp_abi::wire::ExcerptVersion;

type Digest = [u8; 32];

/// The latest signed roots, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    entries: VecDeque<SignedRoot>,
    /// The version of the voter's state; `None` until it has caught up, and while there are other voters.
    pub(crate) current: Option<ExcerptVersion>,
}

/// One publication.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SignedRoot {
    /// The history has every root that was signed after this version, up to `version`.
    pub(crate) after: ExcerptVersion,
    pub(crate) version: ExcerptVersion,
    pub(crate) root: Digest,
}

impl History {
    pub(crate) fn new(entries: Vec<SignedRoot>) -> Self {
        Self { entries: entries.into(), current: None }
    }

    pub(crate) fn contains(&self, root: &Digest) -> bool {
        self.entries.iter().rev().any(|entry| entry.root == *root)
    }

    /// The entry for the next publication, unless it was already signed before a restart.
    pub(crate) fn entry_for(&self, version: ExcerptVersion, root: Digest) -> Option<SignedRoot> {
        // The time before a start is unknown, because release 0.3.0 may have run, which records no roots.
        let after = self.current.unwrap_or(version);
        (self.current.is_some() || !self.contains(&root)).then_some(SignedRoot { after, version, root })
    }

    pub(crate) fn push(&mut self, entry: SignedRoot) {
        if self.entries.len() >= HISTORY_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(entry);
    }

    /// Whether this voter has certainly signed exactly one root of this version.
    pub(crate) fn has_single_root(&self, version: ExcerptVersion) -> bool {
        let last = self.entries.iter().rfind(|entry| entry.version == version);
        last.is_some_and(|entry| is_older(entry.after, version))
    }

    pub(crate) fn is_behind(&self, version: ExcerptVersion) -> bool {
        self.current.is_some_and(|current| is_older(current, version))
    }

    /// Whether a root that this voter has signed is certainly not in the past of its state.
    pub(crate) fn has_lost(&self, version: ExcerptVersion, root: &Digest) -> bool {
        let covers = |entry: &SignedRoot| is_older(entry.after, version) && !is_older(entry.version, version);
        !self.contains(root) && (self.is_behind(version) || self.entries.iter().any(covers))
    }
}

pub(crate) fn is_older(version: ExcerptVersion, other: ExcerptVersion) -> bool {
    (version.epoch, version.revision) < (other.epoch, other.revision)
}

/// A version of a large cluster has two roots.
pub(crate) const HISTORY_MAX: usize = 32_768;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_root_is_lost_only_if_the_history_covers_its_version() {
        let version = |revision: u8| ExcerptVersion { epoch: 0, revision: revision.into() };
        let mut history = History::default();
        for run in [[2, 4], [7, 8]] {
            history.current = None;
            for revision in run {
                history.push(history.entry_for(version(revision), [revision; 32]).unwrap());
                history.current = Some(version(revision));
            }
        }
        let lost: Vec<u8> = (1..10).filter(|it| history.has_lost(version(*it), &[0; 32])).collect();
        assert_eq!(lost, [3, 4, 8, 9]);
        assert_eq!([3, 4, 7].map(|it| history.has_single_root(version(it))), [false, true, false]);
        assert!(!history.has_lost(version(4), &[4; 32]));
    }
}
