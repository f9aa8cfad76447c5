//! Benchmarks of clusters: consensus, replication and a long run of mixed work.
mod consensus;
mod fleet;
mod soak;

use crate::runner::Benchmark;

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "consensus", run: consensus::run },
    Benchmark { name: "fleet", run: fleet::run },
    Benchmark { name: "soak", run: soak::run },
];
