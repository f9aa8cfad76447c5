//! Chooses between direct and buffered I/O for each disk, by its rate in consecutive periods. The kernel's `rotational`
//! flag cannot decide that, because most virtual disks set it.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Read,
    Write,
}

/// The choice for one direction of one disk. Relaxed ordering is enough, because either choice is correct.
#[derive(Debug)]
pub(super) struct Trial {
    direction: Direction,
    is_direct: AtomicBool,
    /// The bytes of the current period.
    bytes: AtomicU64,
    /// The sum of the latencies in the current period.
    waited_us: AtomicU64,
    /// Nobody waits for this lock, so a worker may record its reads.
    period: Mutex<Period>,
}

#[derive(Debug)]
struct Period {
    phase: Phase,
    start: Instant,
    last_access: Instant,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// I/O is direct, and a period in which the disk is slow starts a comparison.
    Watching,
    /// I/O is buffered for one period.
    Comparing { direct_bytes_per_s: f64 },
    /// The result of a comparison applies.
    Decided { is_direct: bool, until: Instant },
}

impl Trial {
    /// The trial outlasts its files, because a file may end within one period.
    pub(super) fn of(device: u64, direction: Direction) -> Arc<Self> {
        static TRIALS: Mutex<BTreeMap<(u64, Direction), Arc<Trial>>> = Mutex::new(BTreeMap::new());
        let mut trials = TRIALS.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(
            trials
                .entry((device, direction))
                .or_insert_with(|| Arc::new(Self::new(direction, Instant::now()))),
        )
    }

    fn new(direction: Direction, now: Instant) -> Self {
        Self {
            direction,
            is_direct: AtomicBool::new(true),
            bytes: AtomicU64::new(0),
            waited_us: AtomicU64::new(0),
            period: Mutex::new(Period { phase: Phase::Watching, start: now, last_access: now }),
        }
    }

    pub(super) fn is_direct(&self) -> bool {
        self.is_direct.load(Ordering::Relaxed)
    }

    /// Records an access of either kind that has just ended.
    pub(super) fn record(&self, bytes: usize, started: Instant, now: Instant) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.waited_us
            .fetch_add(now.saturating_duration_since(started).as_micros() as u64, Ordering::Relaxed);
        let Ok(mut period) = self.period.try_lock() else { return };
        let was_idle = started.saturating_duration_since(period.last_access) > PERIOD / 2;
        period.last_access = now;
        let elapsed = now.saturating_duration_since(period.start);
        if !was_idle && elapsed < PERIOD {
            return;
        }
        period.start = now;
        let bytes_per_s = self.bytes.swap(0, Ordering::Relaxed) as f64 / elapsed.as_secs_f64();
        let waited = Duration::from_micros(self.waited_us.swap(0, Ordering::Relaxed));
        // If the disk mostly has no request, the network limits the rate.
        let is_slow = bytes_per_s < FAST_BYTES_PER_S && waited > elapsed * 3 / 4;
        period.phase = match period.phase {
            Phase::Decided { until, .. } if now < until => period.phase,
            // After a pause, the period's rate says nothing about the disk.
            _ if was_idle => Phase::Watching,
            Phase::Watching if is_slow => Phase::Comparing { direct_bytes_per_s: bytes_per_s },
            Phase::Watching | Phase::Decided { .. } => Phase::Watching,
            Phase::Comparing { direct_bytes_per_s } => {
                let is_direct = bytes_per_s < direct_bytes_per_s * GAIN_MIN;
                tracing::debug!(direction = ?self.direction, direct_bytes_per_s, bytes_per_s, is_direct, "compared direct I/O with the page cache");
                Phase::Decided { is_direct, until: now + DECIDED_FOR }
            }
        };
        let is_direct = matches!(period.phase, Phase::Watching | Phase::Decided { is_direct: true, .. });
        self.is_direct.store(is_direct, Ordering::Relaxed);
    }
}

const PERIOD: Duration = Duration::from_millis(500);
/// The slower method thus runs for less than 2 % of the time.
const DECIDED_FOR: Duration = Duration::from_secs(30);
/// A disk that keeps this rate does not suffer from seeks, and the page cache would take a large share of a core.
const FAST_BYTES_PER_S: f64 = 500e6;
/// The page cache must be this much faster to be worth its CPU time.
const GAIN_MIN: f64 = 1.1;

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of two minutes for which I/O is direct. The rates are in MB/s.
    fn direct_share(direct: u32, buffered: u32, network: u32) -> f64 {
        let start = Instant::now();
        let trial = Trial::new(Direction::Write, start);
        let mut now = start;
        let mut direct_time = Duration::ZERO;
        while now - start < Duration::from_secs(120) {
            let rate = if trial.is_direct() { direct } else { buffered };
            let step = Duration::from_secs(1) / rate.min(network);
            direct_time += step * u32::from(trial.is_direct());
            trial.record(1_000_000, now, now + Duration::from_secs(1) / rate);
            now += step;
        }
        direct_time.div_duration_f64(now - start)
    }

    #[test]
    fn a_disk_that_seeks_gets_the_page_cache() {
        assert!(direct_share(40, 150, 1000) < 0.02);
        assert!(direct_share(1, 20, 10) < 0.04);
    }

    #[test]
    fn a_disk_that_is_equally_slow_with_both_methods_stays_direct() {
        assert!(direct_share(125, 125, 1000) > 0.98);
    }

    #[test]
    fn a_disk_that_is_fast_or_waits_for_the_network_is_never_compared() {
        assert!(direct_share(900, 1500, 2000) > 0.9999);
        assert!(direct_share(40, 150, 10) > 0.9999);
    }
}
