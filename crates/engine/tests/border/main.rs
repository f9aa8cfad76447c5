//! What an engine does, seen at its border: one worker, one peer, and a driver that answers at once.
mod admission;
mod ahead;
mod buffers;
mod driver;
mod jobs;
mod lanes;
mod objects;
mod signatures;
mod stalls;
mod workers;
