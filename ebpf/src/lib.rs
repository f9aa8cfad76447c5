//! The pure logic of the eBPF programs: header parsing ([`parse`]), classification ([`class`]), and rate limits for
//! connections ([`pacing`]), aggregates ([`edt`]) and unknown sources ([`gcra`]). `main.rs` calls it in the kernel, and
//! tests call it on the host. It accesses no maps and has no `unsafe` code.
#![cfg_attr(not(test), no_std)]

pub mod class;
pub mod edt;
pub mod gcra;
pub mod pacing;
pub mod parse;
