//! The node's send and receive rates in the last few minutes, so that a graph is filled as soon as it opens.
use std::collections::VecDeque;
use std::sync::Mutex;

use dwcp_api::RateHistory;

use crate::util::lock;

/// One sample per second, oldest first. It is not stored.
#[derive(Debug, Default)]
pub(crate) struct RecentRates(Mutex<VecDeque<[u64; 2]>>);

impl RecentRates {
    pub(crate) fn push(&self, sent_bytes_per_s: u64, received_bytes_per_s: u64) {
        let mut samples = lock(&self.0);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back([sent_bytes_per_s, received_bytes_per_s]);
    }

    pub(crate) fn history(&self) -> RateHistory {
        let samples = lock(&self.0);
        let [sent_bytes_per_s, received_bytes_per_s] =
            [0, 1].map(|direction| samples.iter().map(|sample| sample[direction]).collect());
        RateHistory { schema: RateHistory::SCHEMA, sent_bytes_per_s, received_bytes_per_s }
    }
}

const SAMPLES_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_rates_are_kept() {
        let rates = RecentRates::default();
        (0..1000).for_each(|second| rates.push(second, second + 5000));
        let history = rates.history();
        assert_eq!(history.sent_bytes_per_s, Vec::from_iter(700..1000));
        assert_eq!(history.received_bytes_per_s, Vec::from_iter(5700..6000));
    }
}
