//! Keeps many operations in flight on one file system. On NFS, SMB and cloud disks each call waits for a round trip, so
//! the rate depends on the number of concurrent calls. On a local disk, the window spreads the work over the cores.
//!
//! Each file system has its own threads, so a stalled mount delays only its own jobs. The caller always works too, so a
//! job finishes even if no thread can be started.
mod pool;
mod task;
#[cfg(test)]
mod tests;
mod usage;
mod width;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use dwcp_sys::loan::{Loan, lend};
use dwcp_sys::{limits, threads};

use pool::{Pool, Work};
pub use task::Task;

/// A kind of work. Each has its own width, because a server that scales for reads may not scale for creations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A task that runs other operations in the background. Only those operations are measured.
    Batch,
    /// Opening and listing directories.
    List,
    /// Reading metadata.
    Examine,
    /// Reading small files.
    Read,
    /// Reading and hashing large files.
    Hash,
    /// Creating directories and empty files.
    Create,
    /// Writing small files and metadata.
    Write,
    /// `fsync`.
    Flush,
    /// Renaming and linking.
    Name,
    /// Removing names.
    Delete,
}

/// The window of one file system, which all jobs share.
#[derive(Debug, Clone)]
pub struct Window(Arc<Pool>);

impl Window {
    /// Sets the limit on the operations in flight per file system, and the width for work that uses only the CPU.
    pub fn configure(width_max: usize, cores: usize) {
        WIDTH_MAX.store(width_max.max(1), Ordering::Relaxed);
        CORES.store(cores.max(1), Ordering::Relaxed);
    }

    /// Gives the calling thread windows without threads from now on. A thread that has credentials of its own needs
    /// this, because it must not share threads with the rest of the process.
    pub fn isolate_current_thread() {
        IS_ISOLATED.set(true);
    }

    /// The window of the file system with this `st_dev`.
    #[must_use]
    pub fn of(device: u64) -> Self {
        if IS_ISOLATED.get() || threads::are_scarce() {
            return Self(Arc::new(Pool::new(1, 1)));
        }
        // Each operation holds a few descriptors.
        let width_max = limits::descriptors(WIDTH_MAX.load(Ordering::Relaxed));
        let key = (device, width_max, CORES.load(Ordering::Relaxed));
        let mut pools = lock(&POOLS);
        let known = pools.iter().filter(|(known, _)| *known == key).find_map(|(_, pool)| pool.upgrade());
        Self(known.inspect(|pool| pool.reset_if_unused(key.2)).unwrap_or_else(|| {
            let pool = Arc::new(Pool::new(width_max, key.2));
            pools.retain(|(_, pool)| pool.strong_count() > 0);
            pools.push((key, Arc::downgrade(&pool)));
            pool
        }))
    }

    /// The number of operations of this kind that may be in flight now.
    #[must_use]
    pub fn width(&self, operation: Operation) -> usize {
        self.0.width(operation)
    }

    /// Whether operations other than flushes have lately waited for the storage.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.0.is_slow()
    }

    /// Starts `call` after the earlier tasks of its kind. This costs some microseconds.
    pub fn spawn<R: Send + 'static>(
        &self,
        operation: Operation,
        call: impl FnOnce() -> R + Send + 'static,
    ) -> Task<R> {
        Task::start(&self.0, operation, Box::new(call))
    }

    /// Calls `call` for all items concurrently, and returns the results in the order of the items. The items are started
    /// in that order too. `call` may use the window again.
    pub fn map<T: Send, R: Send>(
        &self,
        operation: Operation,
        items: Vec<T>,
        call: impl Fn(T) -> R + Sync,
    ) -> Vec<R> {
        let count = items.len();
        let items: Vec<_> = items.into_iter().map(|item| Mutex::new(Some(item))).collect();
        let results: Vec<_> = (0..count).map(|_| Mutex::new(None)).collect();
        self.for_each_index(operation, count, &|index| {
            let item = lock(&items[index]).take();
            *lock(&results[index]) = item.map(&call);
        });
        results.into_iter().filter_map(|result| result.into_inner().ok().flatten()).collect()
    }

    /// As [`Window::map`], for items that may be on different file systems.
    pub fn map_each<T: Send, R: Send>(
        operation: Operation,
        items: Vec<T>,
        window_of: impl Fn(&T) -> &Self,
        call: impl Fn(T) -> R + Sync,
    ) -> Vec<R> {
        let mut results = Vec::with_capacity(items.len());
        let mut left: Vec<_> = items.into_iter().enumerate().collect();
        while let Some(window) = left.first().map(|(_, item)| window_of(item).clone()) {
            let own = left.extract_if(.., |(_, item)| Arc::ptr_eq(&window_of(item).0, &window.0)).collect();
            results.extend(window.map(operation, own, |(index, item)| (index, call(item))));
        }
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    fn for_each_index(&self, operation: Operation, count: usize, call: &(dyn Fn(usize) + Sync)) {
        let pool = &self.0;
        // Relaxed: the counters guard no data, and the end of the loan orders the results.
        let next = AtomicUsize::new(0);
        let invited = AtomicUsize::new(0);
        let left = || count.saturating_sub(next.load(Ordering::Relaxed));
        let lent = OnceLock::<Loan>::new();
        let run_slice = || {
            let mut slice = pool.begin(operation);
            // The width may have grown since the previous slice. This thread takes one item itself.
            let wanted =
                pool.useful_threads(operation, left()).saturating_sub(invited.load(Ordering::Relaxed));
            if wanted > 0
                && let Some(loan) = lent.get()
            {
                invited.fetch_add(wanted, Ordering::Relaxed);
                pool.submit(operation, (0..wanted).map(|_| Work::Shared(loan.clone())));
            }
            let end = Instant::now() + SLICE;
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                if index >= count {
                    return;
                }
                call(index);
                slice.operations += 1;
                if Instant::now() >= end {
                    return;
                }
            }
        };
        let panic = Mutex::new(None);
        let help = || {
            let helped = catch_unwind(AssertUnwindSafe(|| {
                while left() > 0 && !pool.is_too_wide(operation) {
                    run_slice();
                }
            }));
            invited.fetch_sub(1, Ordering::Relaxed);
            if let Err(payload) = helped {
                *lock(&panic) = Some(payload);
            }
        };
        lend(&help, |loan| {
            lent.get_or_init(|| loan.clone());
            while left() > 0 {
                run_slice();
            }
        });
        if let Some(payload) = lock(&panic).take() {
            resume_unwind(payload);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fast operations are measured together for this long, so that the measurement costs little.
const SLICE: Duration = Duration::from_micros(200);

/// The device and the settings of a pool. After the settings change, new jobs get a new pool.
type PoolKey = (u64, usize, usize);

static POOLS: Mutex<Vec<(PoolKey, Weak<Pool>)>> = Mutex::new(Vec::new());
static WIDTH_MAX: AtomicUsize = AtomicUsize::new(64);
static CORES: AtomicUsize = AtomicUsize::new(2);

thread_local! {
    static IS_ISOLATED: Cell<bool> = const { Cell::new(false) };
}
