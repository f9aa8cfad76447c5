//! A WAN emulator for tests and benchmarks; it is not shipped. Two network namespaces are joined by a pair of TUN
//! devices and a relay thread, which applies rate, delay, loss and queueing. It works on kernels without netem.
//!
//! A sans-I/O core decides the outcome of each wire segment, including those inside the kernel's GSO packets:
//! [`direction`] models the bottleneck, buffer and delays, [`loss`] the losses, and [`packet`] handles the headers.
//! Around it, [`relay`] moves the bytes, [`namespace`] holds the ends and [`emulator`] sets everything up.
//!
//! It emulates one bottleneck per direction, whose rate may follow a [`trace`] and whose delay may follow a
//! [`delay_trace`]. The only cross traffic is what the user starts. [`star`] combines such directions into a network of
//! many sites.
#[cfg(test)]
mod accuracy_tests;
mod arena;
pub mod counters;
pub mod delay_trace;
pub mod direction;
pub mod emulator;
pub mod loss;
pub mod namespace;
pub mod packet;
pub mod policer;
mod relay;
mod rng;
pub mod spec;
pub mod star;
pub mod trace;
mod units;

pub use counters::{Counters, Snapshot};
pub use delay_trace::DelayTrace;
pub use emulator::{BlackHole, Emulator, LinkSpec, StartError, unavailable};
pub use namespace::{Namespace, TcpTotals};
pub use spec::{Spec, SpecError};
pub use trace::{Trace, TraceError};
