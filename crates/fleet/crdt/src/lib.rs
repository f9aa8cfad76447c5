//! Eventually consistent state that needs no consensus. Every node writes locally without waiting, and all nodes
//! converge.
//!
//! [`Store`] is a replicated map that can be used as registers, sets and counters. [`Replica`] synchronizes stores by
//! anti-entropy between all nodes. [`Star`] carries the state of further nodes that talk to only one of those.
//! The crate is sans-io: the driver supplies the time, messages and writes, and sends the outputs.
//!
//! The design follows delta-state CRDTs with causal contexts (Almeida, Shoker, Baquero: Delta state replicated data
//! types, 2018). All members are trusted, so do not store anything here that must tolerate Byzantine members.
#![no_std]
extern crate alloc;

mod hlc;
mod io;
mod message;
#[cfg(feature = "mutations")]
mod mutation;
mod replica;
mod star;
mod store;
mod version_ranges;

pub use hlc::{Clock, Dot, NodeId, Stamp};
pub use io::{Input, Now, Output, RejectReason, Settings, Stats};
pub use message::{Message, NodeContext, Offer, Source, SyncRequest, SyncResponse};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use replica::Replica;
pub use star::Star;
pub use store::{Entry, Full, KEY_BYTES_MAX, Limits, Section, Store, VALUE_BYTES_MAX};
pub use version_ranges::Spans;

/// Whether a deliberate bug is enabled. Always false in production builds.
macro_rules! mutant {
    ($mutation:expr, $name:ident) => {{
        #[cfg(feature = "mutations")]
        let on = $mutation == Some($crate::mutation::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let on = false;
        on
    }};
}
pub(crate) use mutant;
