//! Arguments of `backup` and `restore`.
use std::path::PathBuf;

use clap::Subcommand;

/// Subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Write a consistent backup (an SQLite file) while the node runs
    State {
        /// Output file, or `-` for standard output
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
        /// Encrypt the backup with the passphrase in this file
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
    },
    /// Check that a backup is intact and compatible with this version; the node need not be running
    Verify {
        /// Backup file
        file: PathBuf,
        /// File with the passphrase of an encrypted backup
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
    },
    /// List the backups in a directory, newest first
    List {
        /// Directory to search
        directory: PathBuf,
    },
}

/// Subcommands of `restore`.
#[derive(Debug, Subcommand)]
pub(crate) enum Restore {
    /// Restore transfers and their history; the node must be drained or stopped
    State {
        /// Backup file
        #[arg(long, value_name = "FILE")]
        input: PathBuf,
        /// File with the passphrase of an encrypted backup
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
        /// Verify the backup without restoring it
        #[arg(long)]
        dry_run: bool,
        /// State directory of a stopped node [default: /var/lib/dwcp/state, if it holds state]
        #[arg(long, value_name = "DIR", env = "DWCP_STATE_DIR", hide_env_values = true)]
        state_dir: Option<PathBuf>,
    },
}
