//! The directory `models` in the state directory. Each component has up to three files, one for each [`Role`]. If it
//! has no active file, it runs its built-in model.
//!
//! A change first saves the old model, and then replaces the active file with one rename. A crash at any point
//! therefore leaves a usable active model. Changes hold a lock on the directory, because both control and `dwcp ml`
//! make them.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::Component;
use dwcp_sys::fs::Durability;

use crate::stored::{ReadError, Role, Stored, read_model};

/// The model files of one node.
#[derive(Debug, Clone)]
pub struct ModelDirectory {
    path: PathBuf,
}

/// Identifies one state of a file, to detect a change without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    inode: u64,
    bytes: u64,
    changed_s: i64,
    changed_ns: i64,
}

/// The reason why the active model did not change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// There is nothing to promote.
    #[error("{0} has no candidate model; `dwcp ml retrain` or `dwcp ml import` creates one")]
    NoCandidate(Component),
    /// The candidate file is invalid.
    #[error("the candidate model is unusable: {0}; `dwcp ml import` replaces it")]
    InvalidCandidate(String),
    /// There is nothing to roll back to.
    #[error("{0} already uses its built-in model, so there is nothing to roll back")]
    AlreadyShipped(Component),
    /// A file operation failed.
    #[error("cannot write to {}: {source}", path.display())]
    Write {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl ModelDirectory {
    /// The directory in `state_dir`. It is created by the first change.
    pub fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join("models") }
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the node's own training data for `component`.
    pub fn training_data(&self, component: Component) -> PathBuf {
        self.path.join("training").join(component.name())
    }

    /// The version of the active file, if there is one.
    pub fn active_version(&self, component: Component) -> Option<Version> {
        let metadata = fs::metadata(self.file(component, Role::Active)).ok()?;
        Some(Version {
            inode: metadata.ino(),
            bytes: metadata.len(),
            changed_s: metadata.ctime(),
            changed_ns: metadata.ctime_nsec(),
        })
    }

    /// Reads the active model. If its file is invalid, the built-in model is not used instead, because the operator
    /// chose a different model.
    pub fn active(&self, component: Component) -> Stored {
        self.read(component, Role::Active).unwrap_or_else(|| Stored {
            role: Role::Active,
            path: None,
            model: AnyModel::shipped(component).map_err(|error| error.to_string()),
        })
    }

    /// Reads the candidate and the previous model, if they exist.
    pub fn inactive(&self, component: Component) -> Vec<Stored> {
        [Role::Candidate, Role::Previous].into_iter().filter_map(|role| self.read(component, role)).collect()
    }

    /// Stores `model` as its component's candidate, in place of any other.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn propose(&self, model: &AnyModel) -> Result<(), ChangeError> {
        let _lock = self.lock()?;
        self.write(model, Role::Candidate)
    }

    /// Makes `model` active, and keeps the active one as the previous model.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn activate(&self, model: &AnyModel) -> Result<(), ChangeError> {
        let _lock = self.lock()?;
        self.replace_active(model)
    }

    /// Makes the candidate active, and keeps the active one as the previous model.
    ///
    /// # Errors
    /// If there is no valid candidate, or a file cannot be written.
    pub fn promote(&self, component: Component) -> Result<(), ChangeError> {
        let _lock = self.lock()?;
        let candidate = self.read(component, Role::Candidate).ok_or(ChangeError::NoCandidate(component))?;
        self.replace_active(&candidate.model.map_err(ChangeError::InvalidCandidate)?)?;
        self.remove(component, Role::Candidate)
    }

    /// Activates the previous model, or the built-in one if there is no valid previous model. The active model becomes
    /// the candidate, so that a promotion undoes the rollback.
    ///
    /// # Errors
    /// If the built-in model is already active, or a file cannot be written.
    pub fn roll_back(&self, component: Component) -> Result<(), ChangeError> {
        let _lock = self.lock()?;
        let active = self.read(component, Role::Active).ok_or(ChangeError::AlreadyShipped(component))?;
        match &active.model {
            Ok(model) => self.write(model, Role::Candidate)?,
            Err(_) => self.set_aside(component)?,
        }
        match self.read(component, Role::Previous).and_then(|previous| previous.model.ok()) {
            Some(previous) => self.write(&previous, Role::Active)?,
            None => self.remove(component, Role::Active)?,
        }
        self.remove(component, Role::Previous)
    }

    fn replace_active(&self, model: &AnyModel) -> Result<(), ChangeError> {
        let component = model.component();
        match self.read(component, Role::Active).map(|active| active.model) {
            // A repeated request must not overwrite the previous model.
            Some(Ok(active)) if active.file() == model.file() => return Ok(()),
            Some(Ok(active)) => self.write(&active, Role::Previous)?,
            Some(Err(_)) => self.set_aside(component)?,
            // Without a previous file, a rollback returns to the built-in model.
            None => self.remove(component, Role::Previous)?,
        }
        self.write(model, Role::Active)
    }

    /// Keeps an invalid active file for inspection. It may be a newer version's model.
    fn set_aside(&self, component: Component) -> Result<(), ChangeError> {
        let active = self.file(component, Role::Active);
        fs::rename(&active, active.with_extension("invalid")).map_err(|error| self.write_error(error))
    }

    fn read(&self, component: Component, role: Role) -> Option<Stored> {
        let path = self.file(component, role);
        let model = match open_regular(&path) {
            // If `models` is not a directory, it contains no model.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return None;
            }
            file => file.map_err(ReadError::Io).and_then(|file| read_model(file, Some(component))),
        };
        Some(Stored { role, path: Some(path), model: model.map_err(|error| error.to_string()) })
    }

    fn write(&self, model: &AnyModel, role: Role) -> Result<(), ChangeError> {
        let path = self.file(model.component(), role);
        dwcp_sys::fs::replace(&path, model.file().bytes(), 0o644, Durability::Synced)
            .map_err(|error| self.write_error(error))
    }

    fn remove(&self, component: Component, role: Role) -> Result<(), ChangeError> {
        match fs::remove_file(self.file(component, role)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(&self.path)?.sync_all()),
        }
        .map_err(|error| self.write_error(error))
    }

    /// Creates the directory and locks it until the result is dropped.
    fn lock(&self) -> Result<File, ChangeError> {
        let lock = || {
            fs::create_dir_all(&self.path)?;
            File::open(dwcp_sys::fs::parent(&self.path))?.sync_all()?;
            let directory = File::open(&self.path)?;
            directory.lock()?;
            Ok(directory)
        };
        lock().map_err(|error| self.write_error(error))
    }

    fn file(&self, component: Component, role: Role) -> PathBuf {
        let stem = match component {
            Component::Compression => "compression_selector",
            Component::Predictor | Component::Allocator => component.name(),
        };
        self.path.join(match role {
            Role::Active => format!("{stem}.safetensors"),
            Role::Candidate | Role::Previous => format!("{stem}.{}.safetensors", role.name()),
        })
    }

    fn write_error(&self, source: io::Error) -> ChangeError {
        ChangeError::Write { path: self.path.clone(), source }
    }
}

/// Opens a regular file, without blocking if the path is a FIFO or a device instead.
fn open_regular(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
}
