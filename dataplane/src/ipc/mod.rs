//! The dataplane's side of the IPC with control. It starts the workers when control first attaches, passes it the
//! shared memory, and receives runtime configurations. If control exits, the workers keep running until it attaches
//! again. A temporary node has no control, and runs an [`Embedded`] dataplane instead.
mod config_builder;
mod embedded;
mod path_driver;
mod route_watch;
mod server;
mod startup;
mod watchdog;

pub use embedded::{Embedded, EmbeddedSettings, Scale};
pub use server::{Paths, ServeError, ServiceManager, serve};
