//! Benchmarks of the transport on links between network namespaces, and on RDMA.
mod emulator;
mod kernel;
mod lab;
mod paths;
mod rdma;
mod sweep;
mod tunnel;
mod varying;
mod wan;

use crate::runner::Benchmark;

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "emulator", run: emulator::run },
    Benchmark { name: "kernel", run: kernel::run },
    Benchmark { name: "lab", run: lab::run },
    Benchmark { name: "paths", run: paths::run },
    Benchmark { name: "rdma", run: rdma::run },
    Benchmark { name: "sweep", run: sweep::run },
    Benchmark { name: "tunnel", run: tunnel::run },
    Benchmark { name: "varying", run: varying::run },
    Benchmark { name: "wan", run: wan::run },
];
