//! The capacity traces of the benchmark: the files in `DWCP_BENCH_TRACE`, or a generated one.
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use dwcp_wan::Trace;

/// A trace and its origin.
#[derive(Clone)]
pub(crate) struct NamedTrace {
    /// One word for the label of a row.
    pub(crate) name: String,
    pub(crate) origin: String,
    pub(crate) trace: Trace,
}

/// Returns the first `seconds` of each configured trace.
pub(crate) fn configured(seconds: u64) -> Result<Vec<NamedTrace>> {
    let Some(paths) = std::env::var_os("DWCP_BENCH_TRACE") else {
        let origin = format!("not a recording, seed {SEED}; DWCP_BENCH_TRACE selects recorded traces");
        return Ok(vec![NamedTrace { name: "generated".to_owned(), origin, trace: generated(seconds)? }]);
    };
    let read = |path: &Path| -> Result<Trace> {
        Ok(fs::read_to_string(path)?.parse::<Trace>()?.truncated(seconds.saturating_mul(1_000_000_000))?)
    };
    let mut traces = Vec::new();
    for (number, path) in (1..).zip(std::env::split_paths(&paths)) {
        let origin = path.display().to_string();
        let trace = read(&path).with_context(|| format!("DWCP_BENCH_TRACE: {origin}"))?;
        traces.push(NamedTrace { name: format!("trace-{number}"), origin, trace });
    }
    Ok(traces)
}

/// Returns a trace whose logarithm is an AR(1) process plus white noise.
pub(crate) fn generated(seconds: u64) -> Result<Trace> {
    let mut random = blake3::Hasher::new().update(&SEED.to_le_bytes()).finalize_xof();
    let mut uniform = || {
        let mut bytes = [0; 2];
        random.fill(&mut bytes);
        f64::from(i16::from_le_bytes(bytes)) / f64::from(i16::MAX)
    };
    let (mut level, mut text) = (0.0, String::new());
    for time_s in (0..seconds + STEP_S).step_by(STEP_S as usize) {
        level = PERSISTENCE * level + LEVEL_STEP_MAX * uniform();
        text += &format!("{time_s} {}\n", (level + NOISE_MAX * uniform()).exp());
    }
    Ok(text.parse()?)
}

const SEED: u64 = 1;
const STEP_S: u64 = 2;
/// The level has a time constant of 20 s and a standard deviation of about a quarter.
const PERSISTENCE: f64 = 0.9;
const LEVEL_STEP_MAX: f64 = 0.2;
const NOISE_MAX: f64 = 0.2;
