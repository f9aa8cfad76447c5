//! The selector's training data: the operator's files, a node's log of trials, and generated chunks.
use std::collections::{BTreeSet, VecDeque};
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_compression::selector::{FeatureProbe, MODEL_BYTES_MIN};
use dwcp_evaluate::selector::measure::{Chunk, MeasuredRun, Meter, Speeds};
use dwcp_evaluate::selector::{sampling::sample, synthetic::FAMILIES};
use dwcp_evaluate::walk::walk;
use dwcp_inference::selector::log::{HEAD_BYTES, TrialRecord, is_log};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

/// Only this many trials are used, the newest ones.
const TRIALS_MAX: usize = 10_000;
/// The number of additional samples of each chunk of the operator's files.
const RESAMPLES: usize = 4;
/// A longer line of a log is damaged.
const LINE_BYTES_MAX: u64 = 4096;

/// A run of the operator's files.
pub(super) struct FileRun {
    /// A number for the data path, and the number of the file below it.
    file: [usize; 2],
    pub(super) run: MeasuredRun,
    /// Additional examples. One is a prefix of the run, as a short chunk. The others repeat each chunk with features
    /// that were sampled at other offsets.
    pub(super) variants: Vec<Chunk>,
}

/// Measures the operator's data and generates more.
pub(super) struct Collector {
    meter: Meter,
    probe: FeatureProbe,
    rng: StdRng,
    pub(super) runs: Vec<FileRun>,
    /// The oldest comes first.
    pub(super) trials: VecDeque<TrialRecord>,
}

impl Collector {
    pub(super) fn new(rng: StdRng) -> Self {
        Self {
            meter: Meter::new(Speeds::Table),
            probe: FeatureProbe::new(),
            rng,
            runs: Vec::new(),
            trials: VecDeque::new(),
        }
    }

    /// Reads the logs below `root`, and measures up to `bytes_max` of its other files.
    pub(super) fn add(&mut self, root: &Path, bytes_max: u64, deadline: Option<Instant>) -> Result<()> {
        walk(root, |file| self.read_log(file.content).map_err(|error| error.to_string()))?;
        let source = self.runs.len();
        for run in sample(root, self.rng.random(), bytes_max)?.runs {
            if has_passed(deadline) {
                break;
            }
            let length = self.short_length().min(run.bytes.len());
            let (measured, mut variants) =
                (self.meter.run(&run), vec![self.meter.chunk(&run.bytes[..length])]);
            for (chunk, plain) in measured.chunks.iter().zip(run.bytes.chunks(CHUNK_BYTES as usize)) {
                variants.extend((0..RESAMPLES).map(|_| self.resample(chunk, plain)));
            }
            self.runs.push(FileRun { file: [source, run.file], run: measured, variants });
        }
        Ok(())
    }

    /// Moves the probe's windows, so that the trees do not fit the noise of one sample. This needs no further encoding.
    fn resample(&mut self, chunk: &Chunk, plain: &[u8]) -> Chunk {
        let [start, end] = [(); 2].map(|()| self.rng.random_range(0..=plain.len() / 16));
        let features = self.probe.features(&plain[start..plain.len() - end]).with_length(plain.len());
        Chunk { features, ..*chunk }
    }

    fn read_log(&mut self, content: &mut dyn Read) -> std::io::Result<()> {
        let mut line = Vec::new();
        content.take(HEAD_BYTES).read_to_end(&mut line)?;
        if !is_log(&line) {
            return Ok(());
        }
        let mut lines = BufReader::new(content);
        while lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
            self.trials.extend(TrialRecord::from_line(&line));
            if self.trials.len() > TRIALS_MAX {
                self.trials.pop_front();
            }
            line.clear();
        }
        Ok(())
    }

    /// Generates `rounds` chunks of each family, of at most `bytes_max`. The first round ignores the deadline, because
    /// every candidate needs some measurements.
    pub(super) fn generate(
        &mut self,
        rounds: usize,
        bytes_max: usize,
        deadline: Option<Instant>,
    ) -> Vec<Chunk> {
        let mut chunks = Vec::new();
        for round in (0..rounds).take_while(|round| *round == 0 || !has_passed(deadline)) {
            for family in FAMILIES {
                let length = if round % 3 == 2 { self.short_length() } else { CHUNK_BYTES as usize };
                let plain = family.generate(self.rng.random(), length.min(bytes_max));
                chunks.push(self.meter.chunk(&plain));
            }
        }
        chunks
    }

    /// Returns for each run whether it is held out. A fifth of the files, rounded up, are held out.
    pub(super) fn held_out(&mut self) -> Vec<bool> {
        let mut files = self.files();
        files.shuffle(&mut self.rng);
        files.truncate(files.len().div_ceil(5));
        self.runs.iter().map(|run| files.contains(&run.file)).collect()
    }

    /// The distinct files that the runs come from.
    pub(super) fn files(&self) -> Vec<[usize; 2]> {
        self.runs.iter().map(|run| run.file).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Draws a log-uniform length from the range of chunk lengths that the model handles.
    fn short_length(&mut self) -> usize {
        let span = f64::from(CHUNK_BYTES) / MODEL_BYTES_MIN as f64;
        (MODEL_BYTES_MIN as f64 * span.powf(self.rng.random())) as usize
    }
}

fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}
