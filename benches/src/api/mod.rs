//! Benchmarks of control's HTTP interface.
mod control;
mod health;
mod selector;

use crate::runner::Benchmark;

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "control", run: control::run },
    Benchmark { name: "health", run: health::run },
    Benchmark { name: "selector", run: selector::run },
];
