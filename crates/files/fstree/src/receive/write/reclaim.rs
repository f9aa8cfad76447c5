//! Removes the partial files of earlier runs if the current run needs their space. This applies to temporary nodes,
//! whose runs share one tag, so that a run may find partial files whose sources no longer exist.
use std::collections::HashSet;

use super::room::free_bytes;
use super::write_entry::Store;
use crate::destination::dir_cache::Directory;
use crate::destination::stale_cleanup;
use crate::spill::name_hash;

impl Store<'_> {
    /// Accounts for `bytes` that are about to be written into `parent`.
    pub(super) fn reclaim_space(&mut self, parent: &Directory, bytes: u64) {
        let Some(headroom) = self.objects.headroom else { return };
        // The estimate ignores the space of replaced files, so it is measured again when it runs out.
        self.objects.headroom = headroom.checked_sub(bytes.saturating_add(OVERHEAD_BYTES)).or_else(|| {
            free_bytes(parent)
                .checked_sub(self.objects.unwritten_bytes().max(bytes).saturating_add(OVERHEAD_BYTES))
        });
        if self.objects.headroom.is_some() {
            return;
        }
        let mut used: HashSet<u64> =
            self.objects.temporary_names(self.names).iter().map(|name| name_hash(name)).collect();
        let listed =
            self.waiting.for_each(|_, name| used.extend(self.names.is_object(name).then(|| name_hash(name))));
        // Without the whole list, a file that waits for its rename could be taken for a stale one.
        if listed.is_ok() {
            stale_cleanup::remove_matching(self.root, &|name| {
                self.names.is_object(name) && !used.contains(&name_hash(name))
            });
        }
    }
}

/// An allowance per file for its last block, its resume map and its directory.
const OVERHEAD_BYTES: u64 = 64 << 10;
