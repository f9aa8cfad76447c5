//! Filled packs that wait to be sent or acknowledged. Any worker with a lane may send them, so the table is shared. It
//! is locked twice per pack, not per chunk.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_engine::PackId;
use dwcp_fstree::ScatteredPack;

/// Packs of the process by number.
#[derive(Debug, Default)]
pub struct PackTable {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    last: u64,
    packs: HashMap<PackId, Pack>,
}

/// A filled pack.
#[derive(Debug, Clone)]
pub struct Pack {
    /// The encoded pack.
    pub bytes: Arc<ScatteredPack>,
    /// The total size of the files whose content it carries.
    pub content_bytes: u64,
    /// Whether it has been sent before.
    pub is_sent: bool,
}

impl PackTable {
    /// Adds a pack and returns its ID.
    pub fn insert(&self, bytes: Arc<ScatteredPack>, content_bytes: u64) -> PackId {
        let mut table = self.lock();
        table.last += 1;
        let id = PackId(table.last);
        table.packs.insert(id, Pack { bytes, content_bytes, is_sent: false });
        id
    }

    /// Returns the pack for sending, unless it was removed, and marks it as sent for the next call.
    pub fn to_send(&self, id: PackId) -> Option<Pack> {
        let mut table = self.lock();
        let pack = table.packs.get_mut(&id)?;
        let unmarked = pack.clone();
        pack.is_sent = true;
        Some(unmarked)
    }

    /// Removes the pack.
    pub fn remove(&self, id: PackId) {
        let pack = self.lock().packs.remove(&id);
        // Its memory is freed after the table is unlocked.
        drop(pack);
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
