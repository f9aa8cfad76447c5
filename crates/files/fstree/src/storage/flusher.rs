//! The thread that flushes partial files while they are being written, so that a power loss costs only about a second
//! of received data. There is one per process, separate from the workers, because a flush can block for a long time.
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::resume_map::Partial;

/// Periodically flushes each registered file until its last strong reference is dropped.
#[derive(Debug, Default)]
pub struct Flusher {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    partials: Vec<Weak<Partial>>,
    runs: bool,
    over: bool,
}

/// The pause between two rounds. It starts when a round ends, so that flushing alone does not keep a slow disk busy.
const INTERVAL: Duration = Duration::from_millis(125);
/// Every file is flushed in the first round after this time.
const AGE_MAX: Duration = Duration::from_secs(1);
/// A file with this much new data is flushed in any round. A device with a large write cache then empties it during the
/// transfer, and the final flush is short.
const EARLY_FLUSH_BYTES: u64 = 32 << 20;

impl Flusher {
    /// Registers a partial file.
    ///
    /// # Errors
    /// The thread cannot be started. Received data then becomes durable only through normal writeback.
    pub fn add(&self, partial: &Arc<Partial>) -> std::io::Result<()> {
        let mut state = self.shared.state.lock().unwrap_or_else(PoisonError::into_inner);
        if !state.runs {
            let shared = Arc::clone(&self.shared);
            dwcp_sys::threads::optional("flush", |builder| builder.spawn(move || run(&shared)))?;
            state.runs = true;
        }
        state.partials.push(Arc::downgrade(partial));
        self.shared.changed.notify_all();
        Ok(())
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner).over = true;
        self.shared.changed.notify_all();
    }
}

fn run(shared: &Shared) {
    let mut state = shared.state.lock().unwrap_or_else(PoisonError::into_inner);
    let mut flushed_all = Instant::now();
    loop {
        let idle = |state: &mut State| state.partials.is_empty() && !state.over;
        if idle(&mut state) {
            state = shared.changed.wait_while(state, idle).unwrap_or_else(PoisonError::into_inner);
            flushed_all = Instant::now();
        }
        let waited = shared.changed.wait_timeout_while(state, INTERVAL, |state| !state.over);
        state = waited.unwrap_or_else(PoisonError::into_inner).0;
        if state.over {
            return;
        }
        state.partials.retain(|partial| partial.strong_count() > 0);
        let partials = state.partials.clone();
        drop(state);
        // Upgrade one reference at a time: the last holder closes the file, and a flush may take long.
        let is_due = flushed_all.elapsed() >= AGE_MAX;
        let open = partials.iter().filter_map(Weak::upgrade);
        open.filter(|partial| is_due || partial.unflushed_bytes() >= EARLY_FLUSH_BYTES)
            .for_each(|partial| partial.flush());
        if is_due {
            flushed_all = Instant::now();
        }
        state = shared.state.lock().unwrap_or_else(PoisonError::into_inner);
    }
}
