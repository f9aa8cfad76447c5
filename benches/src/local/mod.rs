//! Benchmarks of two dataplanes on one host.
mod bookkeeping;
mod file;
mod limits;
mod loopback;
mod memory;
mod small;
mod tls;

use crate::runner::Benchmark;

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "bookkeeping", run: bookkeeping::run },
    Benchmark { name: "file", run: file::run },
    Benchmark { name: "limits", run: limits::run },
    Benchmark { name: "loopback", run: loopback::run },
    Benchmark { name: "memory", run: memory::run },
    Benchmark { name: "small", run: small::run },
    Benchmark { name: "tls", run: tls::run },
];
