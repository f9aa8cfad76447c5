//! Benchmarks of the scheduler and the predictor.
mod deadlines;
mod learning;
mod scheduler;

use crate::runner::Benchmark;

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "deadlines", run: deadlines::run },
    Benchmark { name: "handover", run: deadlines::handover::run },
    Benchmark { name: "learning", run: learning::run },
    Benchmark { name: "scheduler", run: scheduler::run },
    Benchmark { name: "site", run: deadlines::site::run },
];
