//! A locked guest on this host. It passes each [`Action`] to the module that performs it.
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::scratch::Watch;
use super::state::{self, GuestDirectory};
use super::virsh::Programs;
use super::{
    backup, checkpoint, domain, edit, fitness, migration, observe, overlays, side_files, stage, start_hook,
};
use crate::Problem;
use crate::decide::{Action, View};
use crate::record::{Record, Role};

/// One guest on this host. No other `dwcp vm` works on it until this value is dropped.
pub struct Host {
    pub(super) guest: String,
    pub(super) directory: GuestDirectory,
    pub(super) programs: Programs,
    backup: Mutex<Option<Watch>>,
}

impl Host {
    /// Locks a guest, which need not exist. `on_wait` is called if another process has it.
    ///
    /// # Errors
    /// The user is not root, or the lock was not released in time.
    pub fn open(guest: &str, patience: Duration, on_wait: impl FnOnce()) -> Result<Self, Problem> {
        state::require_root()?;
        let directory = GuestDirectory::of(guest)?;
        let programs = Programs::holding(directory.lock(patience, on_wait)?);
        Ok(Self { guest: guest.to_owned(), directory, programs, backup: Mutex::default() })
    }

    /// Performs the actions in order, and returns the view after them.
    ///
    /// # Errors
    /// An action has failed, so the later ones were not tried.
    pub fn act(&self, actions: &[Action]) -> Result<View, Problem> {
        actions.iter().try_for_each(|action| self.perform(action))?;
        observe::view(self)
    }

    /// Ends the backup that this value has begun, if there is one.
    ///
    /// # Errors
    /// The backup had been ended before, because its scratch files were running out of space.
    pub fn stop_backup(&self) -> Result<(), Problem> {
        self.backup.lock().unwrap_or_else(PoisonError::into_inner).take().map_or(Ok(()), Watch::stop)
    }

    fn perform(&self, action: &Action) -> Result<(), Problem> {
        let record = || self.record();
        match action {
            Action::Store(record) => {
                if record.role == Role::Primary && !record.logins.is_empty() {
                    start_hook::install()?;
                }
                self.directory.write(record)
            }
            Action::Forget => self.directory.forget(),
            Action::BeginBackup { basis, checkpoint } => {
                let watch = backup::begin(self, &record()?, basis.as_ref(), checkpoint.as_ref())?;
                *self.backup.lock().unwrap_or_else(PoisonError::into_inner) = watch;
                Ok(())
            }
            Action::AddOverlays => overlays::add(self, &record()?),
            Action::Thaw => self.thaw(&record()?),
            Action::Rewind => side_files::rewind(self, &record()?),
            Action::RemoveCheckpoint(removed) => checkpoint::remove(self, &record()?, removed),
            Action::Merge(overlay) => overlays::merge(self, &record()?, overlay),
            Action::RemoveOverlay(overlay) => overlays::remove(self, &record()?, overlay),
            Action::PrepareStage(file, form) => stage::prepare(self, &record()?, file, form),
            Action::RequireUnused => fitness::require_unused(self, &record()?.layout.files),
            Action::Install => {
                let record = record()?;
                stage::install(self, &record)?;
                self.seal(Record { is_staged: false, staging: Vec::new(), ..record })
            }
            Action::InstallCopy => stage::install_copy(self, &record()?),
            Action::Seal => self.seal(record()?),
            Action::RemoveStage => stage::remove(self, &record()?),
            Action::AbortMigration => migration::abort(self),
            Action::DefineGuarded => domain::define_xml(self, &edit::guarded(&record()?.layout.xml)?),
            Action::Define => domain::define(self, &record()?),
            Action::Undefine => domain::undefine(self, &record()?),
            Action::Discard => domain::discard(self, &record()?),
            Action::Flush => state::flush_definitions(),
            Action::Run => domain::run(self, &record()?),
            Action::Adopt => domain::adopt(self, &record()?),
        }
    }

    fn thaw(&self, record: &Record) -> Result<(), Problem> {
        // A lack of space has either been reported, or has come after the last read.
        drop(self.stop_backup());
        backup::end(self, record)?;
        overlays::thaw(self, &record.layout.uuid);
        side_files::remove_copies(self, record)?;
        state::remove(&self.directory.departed())
    }

    fn seal(&self, record: Record) -> Result<(), Problem> {
        let stamps = Some(observe::stamps(&self.guest, &self.directory, &record));
        self.directory.write(&Record { stamps, ..record })
    }

    pub(super) fn record(&self) -> Result<Record, Problem> {
        self.directory
            .read()?
            .ok_or_else(|| Problem::failure(format!("the record of '{}' has vanished", self.guest)))
    }
}
