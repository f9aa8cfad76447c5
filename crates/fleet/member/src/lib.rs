//! A member of the fleet as one sans-io core, which sequences its orders, releases, data sets and deadlines.
//!
//! A driver gives a [`Core`] the time and each [`Input`], and performs each [`Output`]. Control and the fleet simulator
//! are the two drivers. The rules are in `dwcp_orchestration`, and docs/design/member.md has the design.
pub mod calls;
mod core;
pub mod fleet;
pub mod mesh;
pub mod ports;
pub mod runtime;
pub mod swarm;

pub use crate::core::{Core, Input};
pub use crate::ports::Output;
