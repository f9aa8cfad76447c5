//! A locked guest on this host: its [`View`], and the [`Action`]s on it.
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use super::state::{self, GuestDirectory};
use super::virsh::Programs;
use super::{definition, migration, overlays, stage};
use crate::Problem;
use crate::decide::{Action, State, View};
use crate::record::{Handover, Record, Role};

/// One guest on this host. No other `dwcp vm` works on it until this value is dropped.
pub struct Host {
    pub(super) guest: String,
    pub(super) directory: GuestDirectory,
    pub(super) programs: Programs,
}

/// The names and views of all guests that libvirt or a record knows. It takes no lock.
///
/// # Errors
/// libvirt cannot be reached, or a record cannot be read.
pub fn guests() -> Result<Vec<(String, View)>, Problem> {
    state::require_root()?;
    let programs = Programs::default();
    let mut names = BTreeSet::from_iter(GuestDirectory::names());
    names.extend(programs.domains()?.into_iter().map(|(_, name)| name));
    let mut guests = Vec::new();
    for name in names {
        let record = GuestDirectory::of(&name)?.read()?;
        let domain = programs.domain(&name)?;
        if record.is_some() || domain.is_some() {
            guests.push((name, View { record, domain, ..View::default() }));
        }
    }
    Ok(guests)
}

impl Host {
    /// Locks a guest, which need not exist. `on_wait` is called if another process has it.
    ///
    /// # Errors
    /// The user is not root, or the lock was not released in time.
    pub fn open(guest: &str, patience: Duration, on_wait: impl FnOnce()) -> Result<Self, Problem> {
        state::require_root()?;
        let directory = GuestDirectory::of(guest)?;
        let lock = directory.lock(patience, on_wait)?;
        Ok(Self { guest: guest.to_owned(), directory, programs: Programs { lock: Some(lock) } })
    }

    /// Performs the actions in order, and returns the view after them.
    ///
    /// # Errors
    /// An action has failed, so the later ones were not tried.
    pub fn act(&self, actions: &[Action]) -> Result<View, Problem> {
        actions.iter().try_for_each(|action| self.perform(action))?;
        let record = self.directory.read()?;
        let mut view = View { domain: self.programs.domain(&self.guest)?, ..View::default() };
        if let Some(record) = record.as_ref().filter(|record| record.has_overlays) {
            view.overlay_bytes = overlays::bytes(self, record);
            if matches!(record.role, Role::Leaving(Handover { is_live: false, .. })) && view.domain.is_none()
            {
                view.is_overlay_written = overlays::are_written(self, record)?;
            }
        }
        Ok(View { record, ..view })
    }

    fn perform(&self, action: &Action) -> Result<(), Problem> {
        let record = || self.record();
        match action {
            Action::Store(record) => self.directory.write(record),
            Action::Forget => self.directory.forget(),
            Action::Freeze => overlays::freeze(self, &record()?),
            Action::Merge => overlays::merge(self, &record()?),
            Action::RemoveOverlays => overlays::remove(self, &record()?),
            Action::PrepareStage => stage::prepare(self, &record()?),
            Action::Install => stage::install(self, &record()?),
            Action::InstallCopy => stage::install_copy(self, &record()?),
            Action::RemoveStage => stage::remove(self, &record()?),
            Action::AbortMigration => migration::abort(self),
            Action::Define => self.define(&overlays::definition(self, &record()?)?),
            Action::Undefine => {
                let record = record()?;
                self.require_unchanged(&record)?;
                self.undefine(&record.layout.uuid)
            }
            Action::Discard => self.discard(&record()?),
            Action::Flush => state::flush_definitions(),
            Action::Run => self.run(&record()?),
            Action::SetAutostart => {
                let layout = record()?.layout;
                if layout.autostart {
                    self.programs.virsh(&["autostart", &layout.uuid])?;
                }
                state::flush_definitions()
            }
        }
    }

    pub(super) fn record(&self) -> Result<Record, Problem> {
        self.directory
            .read()?
            .ok_or_else(|| Problem::failure(format!("the record of '{}' has vanished", self.guest)))
    }

    pub(super) fn define(&self, xml: &str) -> Result<(), Problem> {
        self.programs.virsh_with_xml(&["define"], xml)?;
        state::flush_definitions()
    }

    fn undefine(&self, uuid: &str) -> Result<(), Problem> {
        self.programs.virsh(&["undefine", uuid, "--keep-nvram"])?;
        state::flush_definitions()
    }

    /// The far host gets the definition in the record, so an edit during the copy would be lost.
    pub(super) fn require_unchanged(&self, record: &Record) -> Result<(), Problem> {
        let layout = &record.layout;
        let present =
            definition::rewritten(&self.programs.persistent_xml(&layout.uuid)?, &layout.files, &[])?;
        if present.split_whitespace().eq(layout.xml.split_whitespace()) {
            return Ok(());
        }
        Err(Problem::failure(format!("the definition of '{}' has changed during the copy", self.guest))
            .with_hint("run the command again"))
    }

    fn discard(&self, record: &Record) -> Result<(), Problem> {
        let uuid = &record.layout.uuid;
        let mut failure = None;
        // libvirt may be ending the domain itself, or be about to define it, so each attempt looks again.
        for _ in 0..DISCARD_ATTEMPTS {
            let Some(domain) = self.programs.domain(&self.guest)?.filter(|domain| domain.uuid == *uuid)
            else {
                return state::flush_definitions();
            };
            let discarded = match domain.state {
                State::Running => {
                    return Err(Problem::refusal(
                        format!(
                            "CONFLICT: '{}' was resumed by hand during its move, so two copies may be running",
                            self.guest
                        ),
                        "destroy the copy that you give up; to keep the destination's, run `dwcp vm start` there",
                    ));
                }
                State::Paused => self.programs.virsh(&["destroy", uuid]).map(drop),
                State::Off => self.undefine(uuid),
            };
            failure = discarded.err();
            if failure.is_some() {
                std::thread::sleep(Duration::from_millis(500));
            }
        }
        Err(failure.unwrap_or_else(|| {
            Problem::failure(format!("libvirt keeps the incomplete copy of '{}'", self.guest))
        }))
    }

    fn run(&self, record: &Record) -> Result<(), Problem> {
        let uuid = &record.layout.uuid;
        // The source deletes its overlays next, so the mirrored writes must be durable here.
        if record.is_staged {
            record.layout.files.iter().try_for_each(|file| state::flush(Path::new(&file.path)))?;
        }
        // The guest is waiting, so the likely case goes first.
        let Err(problem) = self.programs.virsh(&["resume", uuid]) else { return Ok(()) };
        match self.programs.domain(&self.guest)?.map(|domain| domain.state) {
            Some(State::Running) => Ok(()),
            Some(State::Off) => self.programs.virsh(&["start", uuid]).map(drop),
            Some(State::Paused) | None => Err(problem),
        }
    }
}

const DISCARD_ATTEMPTS: usize = 20;
