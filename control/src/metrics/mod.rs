//! Prometheus metrics in text format 0.0.4. [`table`] declares every name once. [`render`] writes the monitor's latest
//! snapshot, so a scrape adds no load to the dataplane.
mod cluster;
mod http;
mod incoming;
mod process;
mod render;
mod sync;
mod table;
mod text;
mod times;

pub(crate) use http::HttpCounters;
pub(crate) use process::{cpu_ns, resident_bytes};
pub(crate) use render::render;
pub(crate) use times::Histogram;
