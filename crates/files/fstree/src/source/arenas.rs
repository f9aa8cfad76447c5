//! The memory that small files are read into. A thread borrows an arena for a run of files, so that their entries are
//! adjacent and form one part of a pack.
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use dwcp_sys::arena::{Arena, BlockPool};

/// The arenas of one queue of entries. Queues are packed at different times, so they must not share blocks.
#[derive(Debug, Clone)]
pub(super) struct Arenas {
    pool: Arc<BlockPool>,
    idle: Arc<Mutex<Vec<Arena>>>,
}

impl Default for Arenas {
    fn default() -> Self {
        let mut shared = lock(&POOL);
        let pool = shared.upgrade().unwrap_or_else(|| Arc::new(BlockPool::new(BLOCK_BYTES, FREE_BLOCKS_MAX)));
        *shared = Arc::downgrade(&pool);
        Self { pool, idle: Arc::default() }
    }
}

impl Arenas {
    /// Lends an arena to `fill`. The next run continues in the rest of its block.
    pub(super) fn lend(&self, fill: impl FnOnce(&mut Arena)) {
        let reused = lock(&self.idle).pop();
        let mut arena = reused.unwrap_or_else(|| Arena::new(Arc::clone(&self.pool)));
        fill(&mut arena);
        lock(&self.idle).push(arena);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// All scans share one pool, which is freed after the last of them.
static POOL: Mutex<Weak<BlockPool>> = Mutex::new(Weak::new());
/// A block holds the entries of four files of the largest size.
const BLOCK_BYTES: usize = 528 << 10;
const FREE_BLOCKS_MAX: usize = 64;
