//! Splits the traces into parts for training, for choosing a checkpoint, and for the final comparison.

use anyhow::{Result, ensure};
use dwcp_evaluate::allocator::{CapacityTrace, Corpus};

/// Three corpora with no sample in common.
pub(super) struct Split {
    pub(super) training: Corpus,
    pub(super) validation: Corpus,
    pub(super) test: Corpus,
}

impl Split {
    /// Splits by trace if every part then gets a few traces, and otherwise splits each trace by time.
    pub(super) fn new(corpus: &Corpus) -> Result<Self> {
        let part = |number: usize, capacities| {
            let gaps = &corpus.gaps_s;
            let at = |fraction: f64| (fraction * gaps.len() as f64) as usize;
            Corpus { capacities, gaps_s: gaps[at(BOUNDS[number])..at(BOUNDS[number + 1])].to_vec() }
        };
        let traces = || corpus.capacities.iter();
        let mut parts: [Corpus; 3] = std::array::from_fn(|number| {
            part(number, traces().filter(|trace| part_number(trace) == number).cloned().collect())
        });
        if parts.iter().any(|part| part.capacities.len() < TRACES_MIN) {
            parts = std::array::from_fn(|number| {
                part(
                    number,
                    traces().filter_map(|trace| trace.part(BOUNDS[number]..BOUNDS[number + 1])).collect(),
                )
            });
        }
        let duration_s: f64 = traces().map(CapacityTrace::duration_s).sum();
        ensure!(
            duration_s >= DURATION_MIN_S && parts.iter().all(|part| !part.capacities.is_empty()),
            "the allocator needs at least 30 minutes of capacity traces, some longer than a minute; found {:.0} minutes",
            (duration_s / 60.0).floor()
        );
        let [training, validation, test] = parts;
        Ok(Self { training, validation, test })
    }
}

/// A fifth of the traces that are not held out go to validation. The choice depends only on the file name up to its
/// first `=`, as it does for held-out traces. This keeps the traces of one Puffer viewer together.
fn part_number(trace: &CapacityTrace) -> usize {
    let file_name = trace.name.rsplit('/').next().unwrap_or_default();
    let checksum: usize = file_name.bytes().take_while(|byte| *byte != b'=').map(usize::from).sum();
    if trace.is_held_out { 2 } else { usize::from(checksum.is_multiple_of(5)) }
}

/// The bounds of the three parts, as fractions of time.
const BOUNDS: [f64; 4] = [0.0, 0.6, 0.8, 1.0];
const TRACES_MIN: usize = 3;
const DURATION_MIN_S: f64 = 1800.0;
