//! Inference for the learned components: the compression selector, the bandwidth predictor and the allocator.
//!
//! The crate is pure: time and seeds are arguments, and it does no I/O. `dwcp-train` makes the models, and
//! `dwcp-evaluate` scores them with the code in this crate.
pub mod allocator;
pub mod catalog;
pub mod gate;
pub mod model;
pub mod nn;
pub mod predictor;
pub mod selector;
