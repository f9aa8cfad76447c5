//! Arguments of `dwcp vm`.
use std::time::Duration;

use clap::{Args, Subcommand};
use dwcp_vm::libvirt::PathMap;

use super::Progress;
use crate::units::parse_age;

/// Subcommands of `vm`.
#[derive(Debug, Subcommand)]
pub(crate) enum Vm {
    /// Show each guest's role, and the age of its standby (the default)
    List(VmList),
    /// Create or refresh a standby on another host, while the guest runs
    Sync {
        /// The guest's name in libvirt
        guest: String,
        /// The destination, as ssh reaches it
        #[arg(value_name = "[USER@]HOST")]
        host: String,
        #[command(flatten)]
        options: VmOptions,
    },
    /// Move a guest to another host, without stopping it
    #[command(allow_missing_positional = true)]
    Move {
        /// The guest's name in libvirt
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        guest: Option<String>,
        /// The destination, as ssh reaches it
        #[arg(value_name = "[USER@]HOST")]
        host: String,
        /// Move every guest of this host, one after another
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        options: VmOptions,
    },
    /// Start this host's standby, after the guest's own host has died
    Start {
        /// The guest's name
        guest: String,
        /// Confirm that no other host runs the guest, instead of being asked
        #[arg(short, long, alias = "force")]
        yes: bool,
    },
    /// Boot a throwaway copy of this host's standby without a network, and report whether it runs
    Drill {
        /// The guest's name
        guest: String,
        /// How long the copy must run, unless its guest agent answers earlier
        #[arg(long, value_name = "DURATION", value_parser = parse_age, default_value = "30s")]
        duration: Duration,
    },
    /// Fail if a standby of the guest has been started; libvirt's hook runs this
    #[command(hide = true)]
    CheckStart {
        /// The guest's name
        guest: String,
    },
    /// Drop this host's record of a guest; the guest and its disks stay
    Forget {
        /// The guest's name
        guest: String,
    },
}

/// Arguments of `vm list`.
#[derive(Debug, Default, Args)]
pub(crate) struct VmList {
    /// Show only this guest
    pub(crate) guest: Option<String>,
    /// Exit with 1 if a guest has a conflict, or no intact standby as recent as this, such as 90m
    #[arg(long, value_name = "AGE", value_parser = parse_age)]
    pub(crate) max_age: Option<Duration>,
}

/// The options of `vm sync` and `vm move`.
#[derive(Debug, Args)]
pub(crate) struct VmOptions {
    /// Use another path at the destination for a file, device or directory; can be repeated
    #[arg(long, value_name = "HERE=THERE")]
    pub(crate) map: Vec<PathMap>,
    /// Only run the checks, and estimate the bytes and the time
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Replace disks at the destination that are not a standby of the guest
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// The remote shell [default: ssh]
    #[arg(short = 'e', long, value_name = "COMMAND")]
    pub(crate) rsh: Option<String>,
    /// The command that runs dwcp at the destination, such as 'sudo dwcp'
    #[arg(long, value_name = "COMMAND")]
    pub(crate) dwcp_path: Option<String>,
    /// Copy DWCP to the destination first, if it has none
    #[arg(long, conflicts_with = "dwcp_path")]
    pub(crate) install_remote: bool,
    /// How to show progress
    #[arg(long, value_enum, default_value_t = Progress::Auto, value_name = "MODE")]
    pub(crate) progress: Progress,
}
