//! Verifies and restores backups while control is not running. The `dwcp-control` binary does the work, as the daemon
//! would, and stages a restore for its next start. This module knows nothing about the store's format.
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dwcp_api::BackupCheck;
use dwcp_sys::identity::STATE_DIRECTORY;

use crate::exit::CliError;
use crate::server::locate;

/// Verifies a backup and summarizes its contents.
pub(super) fn verify(file: &Path, backup: &[u8]) -> Result<BackupCheck, CliError> {
    run_control(file, backup, "verify", None)
}

/// Stages a backup for the next start.
pub(super) fn restore(
    file: &Path,
    backup: &[u8],
    state_dir: Option<PathBuf>,
) -> Result<BackupCheck, CliError> {
    let usual = || Some(PathBuf::from(STATE_DIRECTORY)).filter(|place| holds_node(place));
    let state_dir = state_dir.or_else(usual).ok_or_else(|| {
        let text = format!("no node state found in {STATE_DIRECTORY}");
        CliError::usage(text).with_hint("specify the state directory with --state-dir DIR")
    })?;
    run_control(file, backup, "restore", Some(&state_dir))
}

/// A node that is being rebuilt has its key, but no database yet.
fn holds_node(directory: &Path) -> bool {
    ["control.db", "identity.pem"].iter().any(|name| directory.join(name).exists())
}

fn run_control(
    file: &Path,
    backup: &[u8],
    what: &str,
    state_dir: Option<&Path>,
) -> Result<BackupCheck, CliError> {
    let failed = |error: std::io::Error| CliError::general(format!("dwcp-control cannot be run: {error}"));
    let ourselves = std::env::current_exe().map_err(failed)?;
    let mut command = Command::new(locate::program("dwcp-control", &ourselves)?);
    command.args(["--backup", what]);
    if let Some(state_dir) = state_dir {
        command.arg("--state-dir").arg(state_dir);
    }
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().map_err(failed)?;
    if let Some(mut input) = child.stdin.take() {
        // If the child stops reading early, it reports why on stderr.
        drop(input.write_all(backup));
    }
    let output = child.wait_with_output().map_err(failed)?;
    if !output.status.success() {
        // The child does not know the file name, so add it.
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(CliError::general(format!("{}: {}", file.display(), why.trim())));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| CliError::general(format!("unexpected output from dwcp-control: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_only_the_key_can_be_restored() {
        let directory = tempfile::tempdir().unwrap();
        assert!(!holds_node(directory.path()));
        std::fs::write(directory.path().join("identity.pem"), "").unwrap();
        assert!(holds_node(directory.path()));
    }
}
