//! The previous values of tuned settings, stored in the state directory until they are reverted. The file is made
//! durable before each change, so the values survive any interruption.
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};

use dwcp_sys::fs::{Durability, PRIVATE, replace};
use dwcp_sys::state_dir::{STATE_MODE, make};
use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};

use super::plan::Step;
use crate::exit::CliError;

/// The file's content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    schema: String,
    /// The value of `/proc/sys/kernel/random/boot_id` when the file was written.
    boot: String,
    /// In the order in which they were applied.
    pub(super) steps: Vec<Step>,
}

impl Saved {
    /// Records that a step set `value`. The first saved value is kept, however often the setting is changed.
    pub(super) fn note(&mut self, step: &Step, value: &str) {
        match self.steps.iter_mut().find(|kept| kept.change == step.change) {
            Some(kept) => value.clone_into(&mut kept.wanted),
            None => self.steps.push(Step { wanted: value.to_owned(), ..step.clone() }),
        }
    }
}

/// The file that holds the saved values.
#[derive(Debug)]
pub(super) struct Store {
    path: PathBuf,
    boot: String,
}

impl Store {
    pub(super) fn new(state_directory: &Path, root: &Path) -> Self {
        let boot = fs::read_to_string(root.join("proc/sys/kernel/random/boot_id")).unwrap_or_default();
        Self { path: state_directory.join(NAME), boot: boot.trim().to_owned() }
    }

    /// The values saved during this boot. A reboot reverts all changes by itself.
    ///
    /// # Errors
    /// The file is unreadable or damaged. The caller must then change nothing.
    pub(super) fn load(&self) -> Result<Saved, CliError> {
        let none = || Saved { schema: SCHEMA.into(), boot: self.boot.clone(), steps: Vec::new() };
        let place = self.path.display();
        let damaged = |error: &dyn std::fmt::Display| {
            let hint = "repair the file, or remove it and lose the saved values";
            CliError::general(format!("{place}: {error}")).with_hint(hint)
        };
        let text = match read_own(&self.path) {
            Ok(text) if text.len() > BYTES_MAX => return Err(damaged(&"too large")),
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(none()),
            Err(error) => return Err(damaged(&error)),
        };
        let saved: Saved = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
        if saved.schema != SCHEMA {
            return Err(damaged(&format!("has schema {}, but this command supports {SCHEMA}", saved.schema)));
        }
        Ok(if saved.boot == self.boot { saved } else { none() })
    }

    /// Stores the values durably.
    ///
    /// # Errors
    /// The write failed. The caller must then change nothing.
    pub(super) fn keep(&self, saved: &Saved) -> Result<(), CliError> {
        self.write(saved).map_err(|error| CliError::general(format!("{}: {error}", self.path.display())))
    }

    fn write(&self, saved: &Saved) -> io::Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        if !directory.is_dir() {
            make(directory, STATE_MODE)?;
            // The node runs as the owner of the parent directory and needs access.
            let above = fs::metadata(directory.join(".."))?;
            lchown(directory, Some(above.uid()), Some(above.gid()))?;
        }
        if saved.steps.is_empty() {
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => File::open(directory)?.sync_all(),
            };
        }
        replace(&self.path, &serde_json::to_vec_pretty(saved)?, PRIVATE, Durability::Synced)
    }
}

/// Reads the file only if this user owns it, because its steps will be executed.
fn read_own(path: &Path) -> io::Result<Vec<u8>> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::Error::other("belongs to another user"));
    }
    let mut text = Vec::new();
    file.take(BYTES_MAX as u64 + 1).read_to_end(&mut text)?;
    Ok(text)
}

const NAME: &str = "tune.json";
const SCHEMA: &str = "dwcp.tuned/1";
const BYTES_MAX: usize = 1 << 20;
