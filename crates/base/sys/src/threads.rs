//! Decides whether the process starts optional threads, which only overlap work that their caller could do itself. Under
//! a limit on tasks, they would take the slots of the threads that a job needs.
//!
//! Only a process that has called [`adapt_to_limits`] does without them. A daemon does not, because these threads keep
//! one stalled file system from blocking its other jobs.
use std::io;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Builder};
use std::time::Duration;

use nix::sys::resource::Resource;

use crate::limits;

/// Checks the limits on tasks and on memory for stacks, and makes [`note_failure`] take effect.
pub fn adapt_to_limits() {
    ADAPTS.store(true, Ordering::Relaxed);
    let has_low_limit =
        limits::soft(Resource::RLIMIT_NPROC) < TASKS_MIN || limits::mapped_bytes() < MAPPED_BYTES_MIN;
    // The user's other processes count towards the limit too, and a cgroup has its own. Only a trial shows both.
    if has_low_limit || !can_start(TRIAL_THREADS) {
        note_failure();
    }
}

/// Whether the process does without optional threads.
#[must_use]
pub fn are_scarce() -> bool {
    ARE_SCARCE.load(Ordering::Relaxed)
}

/// Records that a thread could not be started.
pub fn note_failure() {
    ARE_SCARCE.fetch_or(ADAPTS.load(Ordering::Relaxed), Ordering::Relaxed);
}

/// Starts an optional thread by calling `spawn` with its builder.
///
/// # Errors
/// Threads are scarce, or the system refuses another one. The caller must then do without it.
pub fn optional<T>(name: &str, spawn: impl FnOnce(Builder) -> io::Result<T>) -> io::Result<T> {
    if are_scarce() {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    spawn(Builder::new().name(name.to_owned())).inspect_err(|_| note_failure())
}

/// Whether `count` more threads can exist at the same time.
fn can_start(count: usize) -> bool {
    let gate = RwLock::new(());
    let has_started = thread::scope(|scope| {
        let _closed = gate.write();
        (0..count).all(|_| Builder::new().spawn_scoped(scope, || drop(gate.read())).is_ok())
    });
    if !has_started {
        // A thread keeps its slot for a moment after its function has returned.
        thread::sleep(EXIT_TIME);
    }
    has_started
}

// Relaxed is enough for both flags, because they guard no data.
static ADAPTS: AtomicBool = AtomicBool::new(false);
static ARE_SCARCE: AtomicBool = AtomicBool::new(false);

/// A local copy on a large host can use about a third of this.
const TASKS_MIN: u64 = 256;
const MAPPED_BYTES_MIN: u64 = 1 << 30;
/// Enough for eight workers and the threads that a job needs.
const TRIAL_THREADS: usize = 20;
const EXIT_TIME: Duration = Duration::from_millis(100);
