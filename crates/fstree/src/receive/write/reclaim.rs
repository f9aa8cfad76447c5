//! Removes the partial files of earlier runs if the current run needs their space. This applies to temporary nodes,
//! whose runs share one tag, so that a run may find partial files whose sources no longer exist.
use std::collections::HashSet;

use nix::sys::statvfs::fstatvfs;

use super::write_entry::Store;
use crate::destination::dir_cache::Directory;
use crate::destination::stale_cleanup;

impl Store<'_> {
    /// Accounts for `bytes` that are about to be written into `parent`.
    pub(super) fn reclaim_space(&mut self, parent: &Directory, bytes: u64) {
        let Some(headroom) = self.objects.headroom else { return };
        // The estimate ignores the space of replaced files, so it is measured again when it runs out.
        self.objects.headroom = headroom.checked_sub(bytes.saturating_add(OVERHEAD_BYTES)).or_else(|| {
            // A mount without a size limit reports no blocks.
            let disk = fstatvfs(parent).ok().filter(|disk| disk.blocks() > 0);
            let free =
                disk.map_or(u64::MAX, |disk| disk.blocks_available().saturating_mul(disk.fragment_size()));
            free.checked_sub(self.objects.unwritten_bytes().max(bytes).saturating_add(OVERHEAD_BYTES))
        });
        if self.objects.headroom.is_some() {
            return;
        }
        let open = self.objects.temporary_names(self.names);
        let used: HashSet<&[u8]> =
            open.iter().map(Vec::as_slice).chain(self.waiting.temporary_names()).collect();
        stale_cleanup::remove_matching(self.root, &|name| self.names.is_object(name) && !used.contains(name));
    }
}

/// An allowance per file for its last block, its resume map and its directory.
const OVERHEAD_BYTES: u64 = 64 << 10;
