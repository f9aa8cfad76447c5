//! Divides the traces into a training part and a validation part.
use dwcp_evaluate::traces::{Content, Series, Trace};

/// With fewer traces, each is split by time, because a fifth of the files would be too small a sample.
const TRACES_MIN: usize = 10;
/// A shorter trace is not split by time.
const SAMPLES_MIN: usize = 100;

/// The two parts of the data. Both hold only series.
pub(super) struct Split {
    pub(super) training: Vec<Series>,
    pub(super) validation: Vec<Trace>,
}

impl Split {
    pub(super) fn new(mut traces: Vec<Trace>) -> Self {
        traces.retain(|trace| matches!(trace.content, Content::Series(_)));
        let held_out = traces.iter().filter(|trace| trace.is_held_out()).count();
        let is_by_trace = traces.len() >= TRACES_MIN && held_out > 0 && held_out * 2 <= traces.len();
        let mut split = Self { training: Vec::new(), validation: Vec::new() };
        for trace in traces {
            if is_by_trace && trace.is_held_out() {
                split.validation.push(trace);
                continue;
            }
            let Content::Series(mut series) = trace.content else { continue };
            if !is_by_trace && series.samples.len() >= SAMPLES_MIN {
                let samples = series.samples.split_off(series.samples.len() * 4 / 5);
                split
                    .validation
                    .push(Trace { content: Content::Series(Series { samples, ..series }), ..trace });
            }
            split.training.push(series);
        }
        split
    }
}
