//! Compares the predictor's drift detector with the labelled change points of an RTT trace.
use dwcp_inference::predictor::{Cusum, Signal};

use crate::traces::Series;

/// A detected change matches a label that is at most this many samples away.
const TOLERANCE: usize = 8;

/// The numbers of change points.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) labelled: usize,
    pub(super) detected: usize,
    /// Each label and each detection is in at most one match.
    pub(super) matched: usize,
}

/// Runs the detector on every sample. A change is dated by the detector's estimate of its start.
pub(super) fn detect(series: &Series) -> Changes {
    let mut cusum = Cusum::new(Signal::Rtt);
    let samples = || series.samples.iter().enumerate();
    let detected: Vec<usize> = samples()
        .filter_map(|(index, sample)| Some((index + 1).saturating_sub(cusum.push(sample.value)?.samples)))
        .collect();
    let labels: Vec<usize> =
        samples().filter(|(_, sample)| sample.is_change).map(|(index, _)| index).collect();
    // Both lists are sorted, so a greedy pass finds a maximum matching.
    let mut candidates = detected.iter().peekable();
    let is_matched = |&&label: &&usize| {
        while candidates.next_if(|&&found| found + TOLERANCE < label).is_some() {}
        candidates.next_if(|&&found| found <= label + TOLERANCE).is_some()
    };
    Changes {
        labelled: labels.len(),
        detected: detected.len(),
        matched: labels.iter().filter(is_matched).count(),
    }
}
