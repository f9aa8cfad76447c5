//! This crate has no code. Its manifest enables the same features of third-party libraries for all three programs.
//!
//! `cargo install` resolves the features for each program separately. If one feature of a library differs, cargo compiles
//! that library again, and every crate that depends on it. `cargo xtask test --checks` reports such differences.
