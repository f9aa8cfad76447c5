//! `dwcp-control --backup verify|restore`, which implements `dwcp backup verify` and `dwcp restore state` while control is
//! not running. It reads the backup from standard input, prints the result and exits.
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail};
use dwcp_api::BackupCheck;

use crate::arguments::{BackupCommand, STORE_NAME};
use crate::store::{BACKUP_BYTES_MAX, TempFile, check_backup, is_in_use, stage_restore};

/// Reads and verifies a backup, and stages it if requested.
///
/// # Errors
/// The backup is invalid, or control is running and must do the restore.
pub(crate) fn take(command: BackupCommand, state_dir: &Path) -> anyhow::Result<BackupCheck> {
    let store = state_dir.join(STORE_NAME);
    let temp = match command {
        // A user who only verifies may not have write access to the state directory.
        BackupCommand::Verify => TempFile::next_to(&std::env::temp_dir().join(STORE_NAME)),
        BackupCommand::Restore => TempFile::next_to(&store),
    };
    if command == BackupCommand::Restore && is_in_use(&store) {
        bail!(
            "a running dwcp-control uses {}: connect to it with --socket, or stop it first",
            store.display()
        );
    }
    receive(temp.path()).with_context(|| format!("{} cannot be written", temp.path().display()))?;
    let check = check_backup(&temp)?;
    if command == BackupCommand::Restore {
        stage_restore(&temp, &store)?;
    }
    Ok(BackupCheck { waits_for_restart: command == BackupCommand::Restore, ..check })
}

fn receive(target: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(target)?;
    let length = std::io::copy(&mut std::io::stdin().take(BACKUP_BYTES_MAX + 1), &mut file)?;
    if length > BACKUP_BYTES_MAX {
        return Err(std::io::Error::other(format!(
            "the backup exceeds the limit of {BACKUP_BYTES_MAX} bytes"
        )));
    }
    file.sync_all()
}
