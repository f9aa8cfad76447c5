//! Runs real DWCP daemons for the tests, the benchmarks and the demo. It is not shipped, and it links none of the
//! product's crates, so it can run the programs of any release.
//!
//! - A [`Node`] is both daemons under `dwcp server`, and a [`Fleet`] is several nodes in a cluster.
//! - A [`Daemon`] is control or the dataplane alone.
//! - [`data`] generates bytes, text and trees from a seed, and a [`mount::Mount`] is a file system for them.
//! - [`until`] and [`Wait`] poll a condition with a timeout.
//! - A [`FaultProxy`] stalls, cuts or damages the TCP connections between two nodes.
//! - A [`Browser`] uses the web page in headless Chromium.
//! - [`guests`] has hosts with libvirt, and a guest that checks its RAM and disks.
//! - A [`Log`] takes a daemon's output. If the test panics, all of its logs are printed and kept.
//! - [`Permits`] limit the number of daemons that the tests on one machine run at a time.
//! - [`require`] skips a test if the machine does not meet a [`Need`].
//!
//! Functions that return no `Result` panic on failure, as tests expect. Benchmarks and the demo use the others.
pub mod bench;
mod browser;
mod budget;
mod daemon;
pub mod data;
mod fleet;
pub mod fuse;
pub mod guests;
pub mod logs;
pub mod mount;
mod needs;
mod node;
mod ports;
pub mod postgres;
pub mod process;
mod proxy;
pub mod seccomp;
mod wait;

pub use browser::Browser;
pub use budget::Permits;
pub use daemon::Daemon;
pub use fleet::Fleet;
pub use logs::Log;
pub use needs::{NOBODY, Need, require};
pub use node::{Arguments, Client, Finished, Host, Network, Node, Running, Setup, dwcp};
pub use ports::{address, free_port};
pub use process::{OutputInTime, Process};
pub use proxy::{FaultProxy, Segment};
pub use wait::{Poll, TIMEOUT, Wait, try_until, until};
