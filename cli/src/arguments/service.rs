//! Arguments of the commands that concern the installed service: `upgrade`, `grant` and `reload-service`.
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

/// Arguments of `reload-service`.
#[derive(Debug, Args)]
pub(crate) struct ReloadService {
    /// The service, such as nginx; root allows it with `systemctl enable --now dwcp-reload@NAME.socket`
    #[arg(value_parser = parse_service)]
    pub(crate) name: String,
    /// Answer the requests on the listening socket that is standard input
    #[arg(long, hide = true)]
    pub(crate) serve: bool,
}

/// Accepts the characters of systemd.unit(5), which exclude paths and patterns.
fn parse_service(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix(".service").unwrap_or(text);
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || ":-_.@\\".contains(character);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err("expected the name of a systemd service, such as nginx");
    }
    Ok(name.to_owned())
}
