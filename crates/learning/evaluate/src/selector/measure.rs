//! Encodes chunks with every candidate codec, so that any rule can be replayed on the results.
use std::time::Duration;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_compression::selector::{
    CANDIDATES, FeatureProbe, Features, Outcome, PerCandidate, candidate_index, reference_ns_per_byte,
};
use dwcp_compression::{Choice, Encoder, Limits, encoded_length_max};
use nix::time::{ClockId, clock_gettime};

use super::sampling::Run;

/// The source of encoding times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speeds {
    /// The reference host's time for the ratio that the codec achieved. Results are reproducible.
    Table,
    /// The CPU time on this host.
    Measured,
}

/// The features of a chunk and the result of every candidate.
#[derive(Debug, Clone, Copy)]
pub struct Chunk {
    /// The selector's input.
    pub features: Features,
    /// The results.
    pub outcomes: PerCandidate<Outcome>,
}

impl Chunk {
    /// The result of `choice`, which is raw or a candidate.
    pub fn outcome(&self, choice: Choice) -> Outcome {
        let raw = Outcome::raw(self.outcomes[0].plain_length);
        candidate_index(choice).map_or(raw, |index| self.outcomes[index])
    }
}

/// The chunks of a [`Run`].
#[derive(Debug, Clone)]
pub struct MeasuredRun {
    /// The run's family.
    pub family: String,
    /// The chunks, in order.
    pub chunks: Vec<Chunk>,
}

/// The codecs and buffers for measuring chunks.
pub struct Meter {
    speeds: Speeds,
    encoder: Encoder,
    feature_probe: FeatureProbe,
    out: Vec<u8>,
}

impl Meter {
    /// A meter whose encoder accepts any saving, whatever `compression.min_compression_ratio` a node uses.
    pub fn new(speeds: Speeds) -> Self {
        let limits = Limits::new(CHUNK_BYTES, 1000).expect("a chunk is shorter than the longest block");
        Self {
            speeds,
            encoder: Encoder::new(limits),
            feature_probe: FeatureProbe::new(),
            out: vec![0; encoded_length_max(CHUNK_BYTES as usize)],
        }
    }

    /// Measures every chunk of a run.
    pub fn run(&mut self, run: &Run) -> MeasuredRun {
        let chunks = run.bytes.chunks(CHUNK_BYTES as usize).map(|plain| self.chunk(plain)).collect();
        MeasuredRun { family: run.family.clone(), chunks }
    }

    /// Measures one chunk.
    ///
    /// # Panics
    /// If `plain` is longer than a chunk.
    pub fn chunk(&mut self, plain: &[u8]) -> Chunk {
        let features = self.feature_probe.features(plain);
        let outcomes = std::array::from_fn(|index| {
            let start = thread_cpu_time();
            let encoded =
                self.encoder.encode(plain, CANDIDATES[index], &mut self.out).expect("the chunk fits");
            let took = thread_cpu_time().saturating_sub(start);
            let mut outcome = Outcome::new(CANDIDATES[index], plain.len(), encoded, took);
            if self.speeds == Speeds::Table {
                outcome.encode_ns =
                    (reference_ns_per_byte(index, outcome.ratio()) * plain.len() as f32) as u64;
            }
            outcome
        });
        Chunk { features, outcomes }
    }
}

/// Measures all runs. It uses up to eight threads, unless it times the codecs.
pub fn measure_all(runs: &[Run], speeds: Speeds) -> Vec<MeasuredRun> {
    let threads = match speeds {
        Speeds::Table => std::thread::available_parallelism().map_or(1, |cores| cores.get().min(8)),
        Speeds::Measured => 1,
    };
    let measure = |part: &[Run]| {
        let mut meter = Meter::new(speeds);
        part.iter().map(|run| meter.run(run)).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let parts = runs.chunks(runs.len().div_ceil(threads).max(1));
        let handles: Vec<_> = parts.map(|part| scope.spawn(move || measure(part))).collect();
        handles.into_iter().flat_map(|handle| handle.join().expect("measuring does not panic")).collect()
    })
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux has this clock").into()
}
