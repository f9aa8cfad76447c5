//! Arguments of `watches`.
use clap::{Args, Subcommand};

/// Arguments of `watches`.
#[derive(Debug, Args)]
pub(crate) struct Watches {
    #[command(subcommand)]
    pub(crate) command: Option<WatchesCommand>,
}

/// Subcommands of `watches`.
#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum WatchesCommand {
    /// List the stored watches with their state, last change and last error (the default)
    List,
    /// Start a watch that a restore has paused
    Resume {
        /// Watch ID
        id: u64,
    },
    /// Remove a watch and cancel its transfer; the destination stays as it is
    Remove {
        /// Watch ID
        id: u64,
    },
}
