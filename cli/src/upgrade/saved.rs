//! The version from before an upgrade: its package, a backup of its database, and a record. They are kept outside the
//! state directory, because the service's user must not be able to change what root installs.
//!
//! `pending` holds them during an upgrade, and becomes `previous` if the upgrade succeeds. Other versions of the command
//! read these files, so their names and the record's fields must not change.
use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dwcp_api::HealthStatus;
use serde::{Deserialize, Serialize};

use super::package;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::service::file_error;

pub(super) const DIRECTORY: &str = "/var/backups/dwcp";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: String,
    /// The newest database schema that the version can open.
    pub(super) schema: u64,
    /// The components that were not healthy.
    pub(super) unhealthy: Vec<String>,
}

/// One saved version.
#[derive(Debug)]
pub(super) struct Saved {
    directory: PathBuf,
    pub(super) record: Record,
}

impl Saved {
    pub(super) fn package(&self) -> PathBuf {
        self.directory.join("dwcp.deb")
    }

    pub(super) fn backup(&self) -> PathBuf {
        self.directory.join("state.db")
    }

    pub(super) fn remove(self) -> Result<(), CliError> {
        remove(&self.directory)
    }
}

/// The directory of saved versions, locked against a second upgrade.
#[derive(Debug)]
pub(super) struct Store {
    path: PathBuf,
    handle: File,
}

impl Store {
    pub(super) fn lock(path: &Path) -> Result<Self, CliError> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        let handle = created.and_then(|()| File::open(path)).map_err(file_error(path))?;
        handle
            .try_lock()
            .map_err(|_| CliError::new(Code::Refused, "another upgrade or rollback is running"))?;
        Ok(Self { path: path.to_owned(), handle })
    }

    /// Saves the running version durably. Nothing else is changed.
    pub(super) async fn save(&self, context: &Context, version: String) -> Result<Saved, CliError> {
        let directory = self.path.join(PENDING);
        if directory.join(RECORD).exists() {
            let hint =
                format!("run `dwcp rollback`, or remove {} to keep what is installed", directory.display());
            return Err(CliError::new(Code::Refused, "an earlier upgrade did not finish").with_hint(hint));
        }
        let client = context.client_with_timeout(BACKUP_TIMEOUT)?;
        let health = client.health().await?;
        if health.status == HealthStatus::Unhealthy {
            let why = "the node is unhealthy, so a failure of the new version could not be detected";
            let hint = "fix the node first (`dwcp doctor`), or install the package with dpkg";
            return Err(CliError::new(Code::Refused, why).with_hint(hint));
        }
        let mut backup = Vec::new();
        client.back_up(&mut backup).await?;
        let schema = client.restore(backup.clone(), true).await?.layout;
        let saved =
            Saved { directory, record: Record { version, schema, unhealthy: health.unhealthy_components } };
        remove(&saved.directory)?;
        let failed = file_error(&saved.directory);
        fs::create_dir(&saved.directory).and_then(|()| fs::write(saved.backup(), backup)).map_err(&failed)?;
        package::repack(&saved.package())?;
        // The record comes last, because it marks the directory as complete.
        let draft = saved.directory.join("record.new");
        fs::write(&draft, serde_json::json!(saved.record).to_string()).map_err(&failed)?;
        let sync = |path: &PathBuf| File::open(path)?.sync_all();
        [saved.backup(), saved.package(), draft.clone()].iter().try_for_each(sync).map_err(&failed)?;
        let renamed = fs::rename(draft, saved.directory.join(RECORD));
        renamed
            .and_then(|()| sync(&saved.directory))
            .and_then(|()| self.handle.sync_all())
            .map_err(&failed)?;
        Ok(saved)
    }

    /// Makes `saved` the version that `dwcp rollback` returns to.
    pub(super) fn keep(&self, saved: Saved) -> Result<(), CliError> {
        let previous = self.path.join(PREVIOUS);
        remove(&previous)?;
        fs::rename(saved.directory, &previous)
            .and_then(|()| self.handle.sync_all())
            .map_err(file_error(&previous))
    }

    /// The version from before an unfinished upgrade, or else from before the last successful one.
    pub(super) fn latest(&self) -> Result<Saved, CliError> {
        let mut directories = [PENDING, PREVIOUS].map(|name| self.path.join(name)).into_iter();
        let directory = directories.find(|directory| directory.join(RECORD).exists()).ok_or_else(|| {
            CliError::new(Code::Refused, "no previous version is saved; only `dwcp upgrade` saves one")
                .with_hint("to undo a rollout of models or settings, use `dwcp rollout rollback`")
        })?;
        let path = directory.join(RECORD);
        let record = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let saved = Saved { record: record.map_err(file_error(&path))?, directory };
        package::inspect(&saved.package())?;
        Ok(saved)
    }
}

fn remove(directory: &Path) -> Result<(), CliError> {
    if directory.exists() { fs::remove_dir_all(directory).map_err(file_error(directory)) } else { Ok(()) }
}

const PENDING: &str = "pending";
const PREVIOUS: &str = "previous";
const RECORD: &str = "record.json";
const BACKUP_TIMEOUT: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_upgrade_runs_at_a_time_and_an_incomplete_copy_is_no_version() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::lock(directory.path()).unwrap();
        assert!(Store::lock(directory.path()).unwrap_err().message.contains("another upgrade"));
        fs::create_dir(directory.path().join(PENDING)).unwrap();
        assert!(store.latest().unwrap_err().message.contains("no previous version"));
    }
}
