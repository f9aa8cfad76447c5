//! The threads of one file system. They start when work is waiting, and end after they have been idle.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dwcp_sys::loan::Loan;
use nix::sys::resource::{Resource, getrlimit};

use super::usage::Usage;
use super::width::{Sample, Width};
use super::{Operation, lock};

pub(super) enum Work {
    /// An invitation to take items of a batch.
    Shared(Loan),
    Single(Box<dyn FnOnce() + Send>),
}

pub(super) struct Pool {
    state: Mutex<State>,
    has_work: Condvar,
    /// A copy of [`State::is_slow`], which is read for each file. Relaxed is enough, because it guards no data.
    is_slow: AtomicBool,
    /// One less than the limit on the width, because the caller works too.
    threads_max: usize,
}

struct State {
    /// One per [`Operation`].
    queues: [Queue; OPERATIONS],
    /// The queue that was served last.
    turn: usize,
    threads: usize,
    /// Threads that wait on `has_work`.
    sleeping: usize,
    /// Those of them that have been notified, but have not run yet.
    waking: usize,
}

struct Queue {
    waiting: VecDeque<Work>,
    /// Threads of the pool that have taken work from this queue.
    serving: usize,
    /// Slices that are running, also on the threads of callers.
    in_flight: usize,
    width: Width,
}

/// Consecutive operations of one thread. They are measured when it is dropped.
pub(super) struct Slice<'a> {
    pool: &'a Arc<Pool>,
    operation: Operation,
    round: u64,
    in_flight: usize,
    start: Instant,
    usage: Usage,
    pub(super) operations: u32,
}

impl Pool {
    pub(super) fn new(width_max: usize, cores: usize) -> Self {
        let queues = std::array::from_fn(|index| Queue {
            waiting: VecDeque::new(),
            serving: 0,
            in_flight: 0,
            width: initial_width(index, width_max, cores),
        });
        let state = Mutex::new(State { queues, turn: 0, threads: 0, sleeping: 0, waking: 0 });
        Self { state, has_work: Condvar::new(), is_slow: AtomicBool::new(false), threads_max: width_max - 1 }
    }

    /// Discards the measurements if no job uses the pool. Its idle threads outlive an unmount, and the kernel gives the
    /// device number to the next mount.
    pub(super) fn reset_if_unused(self: &Arc<Self>, cores: usize) {
        let mut state = lock(&self.state);
        if Arc::strong_count(self) <= state.threads + 1 {
            self.is_slow.store(false, Ordering::Relaxed);
            for (index, queue) in state.queues.iter_mut().enumerate() {
                queue.width = initial_width(index, self.threads_max + 1, cores);
            }
        }
    }

    pub(super) fn width(&self, operation: Operation) -> usize {
        lock(&self.state).queues[operation as usize].width.current()
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// Whether another slice would exceed the width.
    pub(super) fn is_too_wide(&self, operation: Operation) -> bool {
        let queue = &lock(&self.state).queues[operation as usize];
        queue.in_flight >= queue.width.current()
    }

    /// The number of further threads that are worth waking for this many items.
    pub(super) fn useful_threads(&self, operation: Operation, items: usize) -> usize {
        let width = &lock(&self.state).queues[operation as usize].width;
        let shares = width.latency().map_or(items, |latency| {
            (latency.as_nanos() * items as u128 / SHARE_MIN.as_nanos()).min(items as u128) as usize
        });
        shares.min(width.current()).saturating_sub(1)
    }

    pub(super) fn begin(self: &Arc<Self>, operation: Operation) -> Slice<'_> {
        let mut state = lock(&self.state);
        let queue = &mut state.queues[operation as usize];
        queue.in_flight += 1;
        let in_flight = queue.in_flight;
        let round = queue.width.round();
        drop(state);
        Slice {
            pool: self,
            operation,
            round,
            in_flight,
            start: Instant::now(),
            usage: Usage::now(),
            operations: 0,
        }
    }

    /// Queues work. Returns false, and drops it, if there is no thread that could run it.
    pub(super) fn submit(
        self: &Arc<Self>,
        operation: Operation,
        work: impl IntoIterator<Item = Work>,
    ) -> bool {
        let mut state = lock(&self.state);
        state.queues[operation as usize].waiting.extend(work);
        self.wake(state)
    }

    /// Wakes or starts a thread for each work item that may run. Returns whether the pool has a thread.
    fn wake(self: &Arc<Self>, mut state: MutexGuard<'_, State>) -> bool {
        let wanted: usize = state.queues.iter().map(|queue| queue.serving + queue.runnable()).sum();
        let asleep = state.sleeping - state.waking;
        let woken = wanted.saturating_sub(state.threads - asleep).min(asleep);
        state.waking += woken;
        // A new thread starts the next one, so that the caller does not pay for all of them.
        if state.threads < wanted.min(self.threads_max) && self.start_thread() {
            state.threads += 1;
        }
        let has_threads = state.threads > 0;
        if !has_threads {
            state.queues.iter_mut().for_each(|queue| queue.waiting.clear());
        }
        drop(state);
        (0..woken).for_each(|_| self.has_work.notify_one());
        has_threads
    }

    fn start_thread(self: &Arc<Self>) -> bool {
        let running = THREADS.load(Ordering::Relaxed);
        if running >= THREADS_MAX.load(Ordering::Relaxed) {
            return false;
        }
        let pool = Arc::clone(self);
        let started = dwcp_sys::threads::optional("window", |builder| builder.spawn(move || pool.serve()));
        if let Err(error) = &started {
            tracing::debug!(%error, running, "cannot start another thread for a window");
            // Jobs cannot run without threads of their own, so the pools give half of theirs back.
            THREADS_MAX.store((running / 2).max(THREADS_MIN), Ordering::Relaxed);
        } else {
            THREADS.fetch_add(1, Ordering::Relaxed);
        }
        started.is_ok()
    }

    fn serve(self: &Arc<Self>) {
        dwcp_sys::topology::unpin_current_thread();
        self.wake(lock(&self.state));
        let mut state = lock(&self.state);
        let mut is_idle = false;
        // The last thread stays until the queues are empty, because `submit` has promised that the work will run.
        while state.threads == 1 || THREADS.load(Ordering::Relaxed) <= THREADS_MAX.load(Ordering::Relaxed) {
            if let Some((index, work)) = state.take() {
                drop(state);
                match work {
                    Work::Shared(loan) => loan.call(),
                    Work::Single(call) => call(),
                }
                state = lock(&self.state);
                state.queues[index].serving -= 1;
                is_idle = false;
            } else if is_idle {
                break;
            } else {
                state.sleeping += 1;
                let waited =
                    self.has_work.wait_timeout(state, IDLE_TIME).unwrap_or_else(PoisonError::into_inner);
                is_idle = waited.1.timed_out();
                state = waited.0;
                state.sleeping -= 1;
                // A thread that has timed out looks for work too, so it counts like a notified one.
                state.waking = state.waking.saturating_sub(1);
            }
        }
        state.threads -= 1;
        // The shortage that lowered the limit may be over when the next job starts.
        if THREADS.fetch_sub(1, Ordering::Relaxed) == 1 {
            THREADS_MAX.store(*THREADS_ALLOWED, Ordering::Relaxed);
        }
        // This thread may have been woken for work that it leaves behind.
        if !is_idle {
            self.has_work.notify_one();
        }
    }
}

impl State {
    fn is_slow(&self) -> bool {
        let waits = |width: &Width| width.is_waiting() && width.latency().is_some();
        (0..OPERATIONS).any(|index| index != Operation::Flush as usize && waits(&self.queues[index].width))
    }

    /// Serves the queues in turn.
    fn take(&mut self) -> Option<(usize, Work)> {
        let mut order = (1..=OPERATIONS).map(|step| (self.turn + step) % OPERATIONS);
        self.turn = order.find(|index| self.queues[*index].runnable() > 0)?;
        let queue = &mut self.queues[self.turn];
        queue.serving += 1;
        Some((self.turn, queue.waiting.pop_front()?))
    }
}

impl Queue {
    fn runnable(&self) -> usize {
        self.waiting.len().min(self.width.current().saturating_sub(self.serving))
    }
}

impl Drop for Slice<'_> {
    fn drop(&mut self) {
        let time = self.start.elapsed();
        let has_slept = self.usage.has_waited(time, self.operations);
        let mut state = lock(&self.pool.state);
        let queue = &mut state.queues[self.operation as usize];
        let in_flight = self.in_flight.max(queue.in_flight);
        queue.in_flight -= 1;
        let before = queue.width.current();
        queue.width.add(Sample {
            round: self.round,
            operations: self.operations,
            time,
            in_flight,
            has_slept,
        });
        self.pool.is_slow.store(state.is_slow(), Ordering::Relaxed);
        let queue = &state.queues[self.operation as usize];
        if queue.width.current() > before {
            if queue.width.is_waiting() && self.operation != Operation::Flush {
                // The other operations probably wait too, and need not find that out one by one.
                let unmeasured = state.queues.iter_mut().filter(|queue| queue.width.latency().is_none());
                unmeasured.for_each(|queue| queue.width.expect_waiting());
            }
            self.pool.wake(state);
        }
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Pool")
    }
}

fn initial_width(operation: usize, width_max: usize, cores: usize) -> Width {
    let mut width = Width::new(width_max, cores);
    if operation == Operation::Flush as usize {
        width.expect_waiting();
    }
    width
}

/// The lowest `pids.max` of this process's cgroup and its ancestors, which systemd's `TasksMax=` sets.
fn cgroup_tasks_max() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let version_1 = groups.lines().find_map(|line| Some(format!("/pids{}", line.split_once(":pids:")?.1)));
    let own = version_1.as_deref().or_else(|| groups.lines().find_map(|line| line.strip_prefix("0::")))?;
    let own = std::path::PathBuf::from(format!("/sys/fs/cgroup{own}"));
    let limits = own.ancestors().filter_map(|group| std::fs::read_to_string(group.join("pids.max")).ok());
    limits.filter_map(|limit| limit.trim().parse().ok()).min()
}

const OPERATIONS: usize = Operation::Delete as usize + 1;
/// Waking a thread for less work than this gains nothing.
const SHARE_MIN: Duration = Duration::from_micros(100);
const IDLE_TIME: Duration = Duration::from_secs(5);
const THREADS_MIN: usize = 2;

/// The threads of all pools, and their limit. Relaxed is enough, because neither guards data.
static THREADS: AtomicUsize = AtomicUsize::new(0);
static THREADS_MAX: LazyLock<AtomicUsize> = LazyLock::new(|| AtomicUsize::new(*THREADS_ALLOWED));
/// The pools take at most a quarter of a limit on tasks or on mapped memory.
static THREADS_ALLOWED: LazyLock<usize> = LazyLock::new(|| {
    // A stack, and an arena of glibc's allocator.
    const THREAD_BYTES: u64 = 66 << 20;
    let user_max = getrlimit(Resource::RLIMIT_NPROC).map_or(u64::MAX, |(soft, _)| soft);
    let tasks_max = user_max.min(cgroup_tasks_max().unwrap_or(u64::MAX));
    (tasks_max.min(dwcp_sys::limits::mapped_bytes() / THREAD_BYTES) / 4).min(2048) as usize
});
