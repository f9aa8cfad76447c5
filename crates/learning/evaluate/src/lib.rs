//! Reads traces and files, and scores models against their baselines for `dwcp ml eval` and `dwcp-train`.
//!
//! Every evaluation runs the inference code of `dwcp-inference`, and equal seeds give equal reports.
pub mod allocator;
pub mod predictor;
pub mod report;
pub mod request;
pub mod selector;
pub mod traces;
pub mod walk;
