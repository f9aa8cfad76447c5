//! One source that a move cannot take, and the rules for a run that meets it.
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use super::machine::{Machine, Slot};
use super::model::State;
use super::oracle::Violation;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Unreadable,
    /// A program has the file open for writing, and pauses.
    Recording,
}

/// An obstacle, until this is dropped.
pub(super) struct Obstructed {
    pub(super) kind: Obstacle,
    name: PathBuf,
    file: File,
    permissions: Permissions,
}

impl Obstructed {
    /// Returns `None` if the source has no file.
    pub(super) fn place(kind: Obstacle, machine: &Machine<'_>, choice: u64) -> Option<Self> {
        let source = machine.state().source;
        let name = source.keys().nth(choice.checked_rem(source.len() as u64)? as usize)?.clone();
        let path = machine.locate(Slot::Source, &name);
        let permissions = fs::metadata(&path).unwrap().permissions();
        let file = File::options().read(true).append(kind == Obstacle::Recording).open(path).unwrap();
        if kind == Obstacle::Unreadable {
            file.set_permissions(Permissions::from_mode(0o000)).unwrap();
        }
        Some(Self { kind, name, file, permissions })
    }

    /// `is_only_fault` means that nothing else has kept the run from succeeding.
    pub(super) fn violations(&self, after: &State, is_only_fault: bool) -> Vec<Violation> {
        if !after.source.contains_key(&self.name) {
            return vec![("an open or unreadable source is removed", self.name.clone())];
        }
        let others = after.source.keys().filter(|name| is_only_fault && **name != self.name);
        others.map(|name| ("one file keeps another in the source", name.clone())).collect()
    }
}

impl Drop for Obstructed {
    fn drop(&mut self) {
        self.file.set_permissions(self.permissions.clone()).unwrap();
    }
}
