//! Benchmarks of files, trees and images on real storage.
mod disks;
mod images;
mod nas;
mod sync;
mod vm;
mod watch;

use crate::runner::Benchmark;

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "disks", run: disks::run },
    Benchmark { name: "images", run: images::run },
    Benchmark { name: "nas", run: nas::run },
    Benchmark { name: "sync", run: sync::run },
    Benchmark { name: "vm", run: vm::run },
    Benchmark { name: "watch", run: watch::run },
];
