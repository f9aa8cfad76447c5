//! Figures for Prometheus, text format 0.0.4: every name is declared once, in [`table`]; [`render`] writes what the
//! monitor has read last, so that a scrape costs the dataplane nothing.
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
pub(crate) use times::Times;
