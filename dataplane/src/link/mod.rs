//! The dataplane's side of the IPC with control. It starts the workers when control first attaches, passes it the
//! shared memory, and receives runtime configurations. If control exits, the workers keep running until it attaches
//! again.
mod plan;
mod pulse;
mod serve;
mod start;

pub use serve::{Manager, Paths, ServeError, serve};
