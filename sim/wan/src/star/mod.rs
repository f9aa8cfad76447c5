//! A star of sites. Each site is a network namespace with one IPv4 address. A segment passes three hops, each of which
//! is a [`Direction`](crate::direction::Direction) with its own rate, buffer, delay and loss:
//!
//! ```text
//! sender ─► its uplink ─► the path of this pair of sites ─► the receiver's downlink ─► receiver
//! ```
//!
//! [`Topology`] describes the hops, `model` is the sans-I/O core, `relay` moves the packets, and [`Star`] sets
//! everything up.
mod emulator;
mod model;
mod relay;
mod snapshot;
mod topology;

pub use emulator::Star;
pub use snapshot::{SiteCounters, StarSnapshot};
pub use topology::{Hop, Topology, TopologyError};
