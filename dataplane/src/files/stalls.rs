//! Tracks which storage is stalled, for the node's health report. Workers report the jobs whose chunks wait for
//! storage. The CPU time of job threads is monitored, because it distinguishes a blocked thread from a busy one. The
//! main thread publishes the list to control.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use dwcp_engine::JobKey;
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::gettid;

/// The stalls of the process.
#[derive(Debug, Default)]
pub struct Stalls {
    state: Mutex<State>,
}

/// An export or a local path, as it is shown to the operator.
type Location = Arc<str>;

#[derive(Debug, Default)]
struct State {
    locations: HashMap<JobKey, Location>,
    /// By worker and job. A stall can outlast its job.
    reported: BTreeMap<(u16, JobKey), Location>,
    threads: Vec<WatchedThread>,
    /// When each stall was detected.
    detected: BTreeMap<Location, Instant>,
}

#[derive(Debug)]
struct WatchedThread {
    location: Location,
    is_busy: Weak<AtomicBool>,
    clock: ClockId,
    cpu_time: Option<TimeSpec>,
    /// When it was last seen to be idle or to have run.
    last_progress: Instant,
}

/// A job's thread is monitored until this value is dropped.
#[derive(Debug)]
pub struct ThreadWatch {
    is_busy: Arc<AtomicBool>,
}

impl ThreadWatch {
    /// Runs a wait that is not caused by storage, and so does not count as a stall.
    pub fn idle<T>(&self, wait: impl FnOnce() -> T) -> T {
        // Relaxed: the flag guards no data, and a late value costs one sample.
        self.is_busy.store(false, Ordering::Relaxed);
        let result = wait();
        self.is_busy.store(true, Ordering::Relaxed);
        result
    }
}

impl Stalls {
    /// Records which storage a job uses.
    pub fn add_job(&self, job: JobKey, location: &str) {
        let location: String = location.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        self.lock().locations.insert(job, location.into());
    }

    /// Forgets a job that has ended.
    pub fn remove_job(&self, job: JobKey) {
        self.lock().locations.remove(&job);
    }

    /// Replaces the list of the jobs that are stalled at a worker.
    pub fn set_stalled(&self, worker: u16, jobs: &[JobKey]) {
        let State { locations, reported, .. } = &mut *self.lock();
        reported.retain(|(of, job), _| *of != worker || jobs.contains(job));
        reported
            .extend(jobs.iter().filter_map(|job| Some(((worker, *job), Arc::clone(locations.get(job)?)))));
    }

    /// Watches the calling thread, which uses the storage of a job.
    #[must_use]
    pub fn watch_thread(&self, job: JobKey) -> ThreadWatch {
        let is_busy = Arc::new(AtomicBool::new(true));
        // The CPU clock of a thread, as pthread_getcpuclockid(3) builds it (MAKE_THREAD_CPUCLOCK in the kernel).
        let clock = ClockId::from_raw(!gettid().as_raw() << 3 | 6);
        let mut state = self.lock();
        if let Some(location) = state.locations.get(&job).cloned() {
            let (is_busy, last_progress) = (Arc::downgrade(&is_busy), Instant::now());
            state.threads.push(WatchedThread { location, is_busy, clock, cpu_time: None, last_progress });
        }
        ThreadWatch { is_busy }
    }

    /// Samples the watched threads, logs changes, and returns the text of [`dwcp_abi::shm::NODE_STALLS`].
    pub fn poll(&self, now: Instant) -> String {
        let State { reported, threads, detected, .. } = &mut *self.lock();
        threads.retain(|thread| thread.is_busy.strong_count() > 0);
        let blocked = threads
            .iter_mut()
            .filter_map(|thread| thread.is_blocked(now).then(|| Arc::clone(&thread.location)));
        let stalled: BTreeSet<Location> = blocked.chain(reported.values().cloned()).collect();
        for (location, since) in detected.extract_if(.., |location, _| !stalled.contains(location)) {
            let stalled_s = (now.saturating_duration_since(since) + DETECTION_MIN).as_secs();
            tracing::info!(%location, stalled_s, "storage responds again");
        }
        let mut text = String::new();
        for location in stalled {
            let since = detected.entry(Arc::clone(&location)).or_insert_with(|| {
                tracing::warn!(%location, "storage is stalled; transfers that use it wait");
                now
            });
            let seconds = (now.saturating_duration_since(*since) + DETECTION_MIN).as_secs();
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{location}\t{seconds}");
        }
        text
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchedThread {
    fn is_blocked(&mut self, now: Instant) -> bool {
        let is_busy = self.is_busy.upgrade().is_some_and(|flag| flag.load(Ordering::Relaxed));
        let cpu_time = clock_gettime(self.clock).ok();
        if std::mem::replace(&mut self.cpu_time, cpu_time) != cpu_time || cpu_time.is_none() || !is_busy {
            self.last_progress = now;
        }
        now.saturating_duration_since(self.last_progress) > BLOCKED_MIN
    }
}

/// A busy thread that has not run for this long is blocked. An ordinary flush takes less.
const BLOCKED_MIN: Duration = Duration::from_secs(5);
/// A stall has lasted at least this long when it is detected.
const DETECTION_MIN: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use crossbeam_channel::bounded;
    use dwcp_engine::{Owner, PeerId};

    use super::*;

    const JOB: JobKey = JobKey { peer: PeerId(0), owner: Owner::Remote, id: 1 };

    #[test]
    fn a_stall_is_listed_once_and_outlasts_its_job() {
        let (stalls, start) = (Stalls::default(), Instant::now());
        stalls.add_job(JOB, "/a\nb");
        (0..2).for_each(|worker| stalls.set_stalled(worker, &[JOB]));
        assert_eq!(stalls.poll(start), "/a b\t3\n");
        stalls.remove_job(JOB);
        stalls.set_stalled(0, &[]);
        stalls.set_stalled(1, &[JOB]);
        assert_eq!(stalls.poll(start + Duration::from_secs(7)), "/a b\t10\n");
        stalls.set_stalled(1, &[]);
        assert_eq!(stalls.poll(start + Duration::from_secs(8)), "");
    }

    #[test]
    fn a_thread_is_stalled_only_if_it_is_busy_and_does_not_run() {
        let (stalls, start) = (Stalls::default(), Instant::now());
        stalls.add_job(JOB, "/a");
        let mut times = (1..).map(|step| start + 2 * step * BLOCKED_MIN);
        let mut is_stalled = || !stalls.poll(times.next().unwrap()).is_empty();
        let own = stalls.watch_thread(JOB);
        assert!(!is_stalled() && !is_stalled(), "this thread runs");
        drop(own);
        let (step, stepped) = bounded(0);
        std::thread::scope(|scope| {
            let step = step;
            scope.spawn(|| {
                let watch = stalls.watch_thread(JOB);
                watch.idle(|| stepped.iter().take(2).count());
                assert!(stepped.recv().is_err());
            });
            step.send(()).unwrap();
            assert!((0..100).all(|_| !is_stalled()), "it is idle");
            step.send(()).unwrap();
            while !is_stalled() {
                assert!(start.elapsed() < Duration::from_secs(60), "it is blocked");
                std::thread::yield_now();
            }
        });
        assert!(!is_stalled(), "it has ended");
    }
}
