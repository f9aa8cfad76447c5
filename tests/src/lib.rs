//! Code shared by several test binaries: the engine simulator and a byte mutator.
mod mutate;
pub mod sim;

pub use mutate::mutate;
