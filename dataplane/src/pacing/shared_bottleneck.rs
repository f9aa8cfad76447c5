//! Detects paths to one peer that pass through the same bottleneck: their queueing delays rise and fall together (RFC
//! 8382). All but one of them then yield to every queue, so that together they take one path's share (RFC 6356). A
//! wrong detection costs little, because such a path still fills a link that nothing else uses.
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use dwcp_engine::PathId;

use super::{Measurement, Paths};

/// A path's recent queueing delays.
#[derive(Debug, Default)]
pub(super) struct DelayHistory {
    /// In milliseconds, newest first.
    samples: VecDeque<(Instant, f64)>,
    /// The path to which this one yields, and until when.
    leader: Option<(PathId, Instant)>,
}

impl Paths {
    pub(super) fn detect_shared_bottleneck(&mut self, id: PathId, measured: &Measurement, now: Instant) {
        let has_sibling = self.siblings(id).next().is_some();
        // Paths start together, so the queues that their startups build prove nothing.
        let Some(path) =
            self.paths.get_mut(&id).filter(|path| has_sibling && path.bottleneck_rate().is_some())
        else {
            return;
        };
        let delay_ms = measured.rtt_ns.saturating_sub(measured.rtt_min_ns) as f64 / 1e6;
        if measured.busy == 0 || !path.delays.record(delay_ms, now) {
            return;
        }
        let own = &self.paths[&id].delays;
        let leader = self
            .siblings(id)
            .find(|(other_id, other)| **other_id < id && own.matches(&other.delays))
            .map(|(id, _)| *id);
        if let Some((path, leader)) = self.paths.get_mut(&id).zip(leader) {
            path.delays.leader = Some((leader, now + MEMORY));
        }
    }

    /// Whether a path has the same bottleneck as another one that is in use.
    pub(super) fn yields(&self, id: PathId, now: Instant) -> bool {
        let leader =
            self.paths.get(&id).and_then(|path| path.delays.leader).filter(|(_, until)| now < *until);
        leader
            .and_then(|(leader, _)| self.paths.get(&leader))
            .is_some_and(|leader| !leader.is_held && leader.established(now) > 0)
    }
}

impl DelayHistory {
    /// Returns false if the previous sample is too recent.
    fn record(&mut self, delay_ms: f64, now: Instant) -> bool {
        let is_due = self.samples.front().is_none_or(|(at, _)| now >= *at + SPACING);
        if is_due {
            self.samples.truncate(SAMPLES_MAX - 1);
            self.samples.push_front((now, delay_ms));
        }
        is_due
    }

    /// Whether both paths have seen the same queue: the delays are correlated, and equal in size.
    fn matches(&self, other: &Self) -> bool {
        let pairs: Vec<[f64; 2]> =
            self.samples.iter().filter_map(|&(at, own)| Some([own, other.delay_at(at)?])).collect();
        if pairs.len() < SAMPLES_MIN {
            return false;
        }
        let mean_of =
            |value: &dyn Fn(&[f64; 2]) -> f64| pairs.iter().map(value).sum::<f64>() / pairs.len() as f64;
        let means = [0, 1].map(|path| mean_of(&|pair| pair[path]));
        let variances = [0, 1].map(|path| mean_of(&|pair| (pair[path] - means[path]).powi(2)));
        let covariance = mean_of(&|pair| (pair[0] - means[0]) * (pair[1] - means[1]));
        // The concordance correlation coefficient (Lin 1989, doi:10.2307/2532051).
        let concordance = 2.0 * covariance / (variances[0] + variances[1] + (means[0] - means[1]).powi(2));
        variances[0].min(variances[1]) >= VARIANCE_MIN_MS2 && concordance >= CONCORDANCE_MIN
    }

    fn delay_at(&self, time: Instant) -> Option<f64> {
        let distance = |at: Instant| at.max(time) - at.min(time);
        let nearest = self.samples.iter().min_by_key(|(at, _)| distance(*at));
        nearest.filter(|(at, _)| distance(*at) <= SPACING).map(|&(_, delay_ms)| delay_ms)
    }
}

const SPACING: Duration = Duration::from_millis(75);
const SAMPLES_MIN: usize = 24;
const SAMPLES_MAX: usize = 48;
/// The scheduling of threads causes this much variation on all paths at once.
const VARIANCE_MIN_MS2: f64 = 1.0;
const CONCORDANCE_MIN: f64 = 0.7;
/// A path that yields sends little, and so measures little. The detection must outlast that.
const MEMORY: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_queue_matches() {
        let start = Instant::now();
        let history = |delay_ms: &dyn Fn(u32) -> u32| {
            let mut history = DelayHistory::default();
            (0..40).for_each(|step| assert!(history.record(delay_ms(step).into(), start + SPACING * step)));
            history
        };
        let sawtooth = history(&|step| step % 17);
        assert!(sawtooth.matches(&history(&|step| step % 17 + step % 3)), "with noise");
        assert!(!sawtooth.matches(&history(&|step| step % 11)), "another rhythm");
        assert!(!sawtooth.matches(&history(&|step| step % 17 * 5)), "another size");
        assert!(!history(&|step| step % 2).matches(&history(&|step| step % 2)), "no queue");
    }
}
