//! Tests the engine through its public interface, with one worker, one peer and a driver that completes operations
//! immediately.
mod admission;
mod buffers;
mod driver;
mod jobs;
mod lanes;
mod objects;
mod path_table;
mod signatures;
mod speculation;
mod stalls;
mod workers;
