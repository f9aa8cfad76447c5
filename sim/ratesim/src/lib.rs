//! Simulates the rate controller on a link, segment by segment and in virtual time. It is not shipped.
//!
//! The link is the emulator's own model, so both replay the same recordings. The lanes run models of Linux's BBR and
//! CUBIC, which also serve as the plain connections to compare with and as cross traffic. The simulator has no send
//! buffers, jobs or CPU, so it does not show what those limit.
mod ack;
mod bbr;
mod congestion;
mod cubic;
mod flow;
mod lane;
pub mod links;
mod world;

pub use flow::{Sender, Totals};
pub use world::{FlowId, World};
