//! Arguments of `config`.
use std::path::PathBuf;

use clap::Subcommand;
use clap::builder::PossibleValuesParser;

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    /// Check a configuration and report each error with file, line and column; exits 0 or 78
    Validate {
        /// Configuration file [default: the running node's, then $DWCP_CONFIG, then /etc/dwcp]
        file: Option<PathBuf>,
    },
    /// Show the effective configuration of the daemon or of a file
    #[command(visible_alias = "list")]
    Show {
        /// Show this file instead of the daemon's values
        file: Option<PathBuf>,
        /// Show the source of each value
        #[arg(long)]
        origin: bool,
    },
    /// Print the value of one key
    Get {
        /// Key, such as transport.max_streams
        key: String,
    },
    /// Set keys persistently; they apply immediately if possible, otherwise at the next restart
    Set {
        /// Assignments, such as transport.max_streams=512
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_assignment)]
        assignments: Vec<(String, String)>,
        /// Set the keys on all cluster nodes; if the cluster tolerates Byzantine members, repeat the command on another
        /// member to approve it
        #[arg(long)]
        cluster: bool,
        /// Show what would change without changing it
        #[arg(long, conflicts_with = "cluster")]
        dry_run: bool,
    },
    /// Unset keys that `config set` has set
    Unset {
        /// Keys to unset
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// Unset the keys on all cluster nodes
        #[arg(long)]
        cluster: bool,
        /// Show what would change without changing it
        #[arg(long, conflicts_with = "cluster")]
        dry_run: bool,
    },
    /// Show changes in the files that the daemon has not applied yet
    Diff,
    /// Reload the files; an invalid configuration changes nothing
    Reload,
    /// Convert a file from another dialect or version to the current key names
    Migrate {
        /// File to convert, along with the files that belong to it
        file: PathBuf,
        /// Output file; an existing file is kept with the suffix .old [default: standard output]
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Apply a preset of several keys, or list the presets if no name is given
    Preset {
        /// Preset to apply
        #[arg(value_parser = PossibleValuesParser::new(dwcp_config::PRESETS.iter().map(|preset| preset.name)))]
        name: Option<String>,
        /// Show what would change without changing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Describe a key
    Explain {
        /// Key, such as transport.max_streams
        key: String,
    },
}

pub(super) fn parse_assignment(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as transport.max_streams=512")?;
    match key.trim() {
        "" => Err("missing key before `=`".into()),
        key => Ok((key.into(), value.into())),
    }
}
