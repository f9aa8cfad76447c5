//! The dataplane's side of the IPC with control. It starts the workers when control first attaches, passes it the
//! shared memory, and receives runtime configurations. If control exits, the workers keep running until it attaches
//! again.
mod config_builder;
mod server;
mod startup;
mod watchdog;
mod worker_count;

pub use server::{Paths, ServeError, ServiceManager, serve};
