//! Arguments of the commands that change the installed service: `upgrade` and `grant`.
use std::path::PathBuf;

use clap::Args;

/// Arguments of `upgrade`.
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// The new Debian package
    #[arg(value_hint = clap::ValueHint::FilePath, required_unless_present = "rollback")]
    pub(crate) package: Option<PathBuf>,
    /// Return to the version from before the last upgrade, keeping the transfers
    #[arg(long, conflicts_with = "package")]
    rollback: bool,
}

/// Arguments of `grant`.
#[derive(Debug, Args)]
pub(crate) struct Grant {
    /// Directories, files or block devices that the service may read; without any, list the grants
    #[arg(value_name = "PATH", value_hint = clap::ValueHint::AnyPath)]
    pub(crate) paths: Vec<PathBuf>,
    /// Also let it write there; a missing directory is created
    #[arg(long, requires = "paths", conflicts_with = "revoke")]
    pub(crate) write: bool,
    /// Let it set owners and create devices, as receiving with -a needs
    #[arg(long)]
    pub(crate) owners: bool,
    /// Take these grants back
    #[arg(long)]
    pub(crate) revoke: bool,
    /// Print the systemd drop-in and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
