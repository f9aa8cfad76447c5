//! The names that a directory had when the job created it, or listed it on a server. The kernel asks the server about
//! every missing name, and holds the directory's lock meanwhile, although the listing has already given the answer.
use std::time::{Duration, Instant};

use dwcp_abi::wire::checksum;

use super::dir_cache::Directory;
use crate::folded_names::fold;

#[derive(Debug)]
pub(super) struct ListedNames {
    since: Instant,
    /// Sorted checksums of the folded names, so that another spelling does not count as missing.
    keys: Vec<u32>,
}

impl ListedNames {
    /// `keys` are those of a complete listing.
    pub(super) fn new(mut keys: Vec<u32>) -> Self {
        keys.sort_unstable();
        Self { since: Instant::now(), keys }
    }

    pub(super) fn key(name: &[u8]) -> u32 {
        checksum(&fold(name))
    }
}

impl Directory {
    /// Whether a recent listing lacks this name. It may have been created since, so the answer may only save work. It
    /// must not decide whether an existing file is protected.
    pub(crate) fn was_missing(&self, leaf: &[u8]) -> bool {
        let Some(Some(listed)) = self.listed.get() else { return false };
        // A listing does not show short names such as `LONGNA~1.TXT`.
        listed.since.elapsed() < AGE_MAX
            && !leaf.contains(&b'~')
            && (listed.keys.is_empty() || listed.keys.binary_search(&ListedNames::key(leaf)).is_err())
    }
}

/// NFS caches a missing name for at least as long (`acdirmin` in nfs(5)).
const AGE_MAX: Duration = Duration::from_secs(30);
