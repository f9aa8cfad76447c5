//! Prometheus metrics in text format 0.0.4. [`table`] declares every name once. [`render`] writes the monitor's latest
//! snapshot, so a scrape adds no load to the dataplane.
mod cluster;
mod families;
mod histogram;
mod http;
mod incoming;
mod process;
mod render;
mod sync;
mod text;

pub(crate) use histogram::Histogram;
pub(crate) use http::HttpCounters;
pub(crate) use process::{cpu_ns, resident_bytes};
pub(crate) use render::render;
