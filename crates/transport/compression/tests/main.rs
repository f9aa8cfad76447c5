//! Tests of the codecs and delta methods through their public interface.
mod archive;
mod common;
mod data;
mod delta;
mod exchange;
mod hostile;
mod patch;
mod repeats;
mod round_trip;
