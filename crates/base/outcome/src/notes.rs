//! The notes of a job: facts that its operator should know, but that are not failures.
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{CauseKind, JobChanges, NOTES_BYTES_MAX};

use crate::cause::{Cause, Side};
use crate::list;
use crate::released::Origin;

/// The first distinct notes of each kind. Further ones are counted, so no kind displaces another.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Notes(Vec<Cause>);

impl Notes {
    /// The notes in an encoded [`JobChanges`].
    #[must_use]
    pub fn of_changes(changes: &[u8]) -> Self {
        let notes = JobChanges::decode(changes).map_or(&[][..], |changes| changes.notes);
        Self(list::decode(notes, Origin::Notes))
    }

    /// Adds a receiver's note that has no path. Repeating it for every entry allocates nothing.
    pub fn add(&mut self, kind: CauseKind, reason: &str) {
        if !self.0.iter().any(|known| known.kind == kind && known.reason == reason) {
            self.push(Cause::new(kind, reason).at(Side::Receiver));
        }
    }

    /// Adds a note unless it is listed.
    pub fn push(&mut self, note: Cause) {
        let kind = note.kind;
        if self
            .0
            .iter()
            .any(|known| known.kind == kind && known.path == note.path && known.reason == note.reason)
        {
            return;
        }
        match self.0.iter_mut().filter(|known| known.kind == kind).nth(EXAMPLES_MAX - 1) {
            Some(last) => last.count = last.count.saturating_add(note.count),
            None => self.0.push(note),
        }
    }

    /// Whether there is a note of this kind.
    #[must_use]
    pub fn has(&self, kind: CauseKind) -> bool {
        self.0.iter().any(|note| note.kind == kind)
    }

    /// Encodes the notes for [`JobChanges::notes`].
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        list::encode(&self.0, NOTES_BYTES_MAX)
    }
}

impl core::ops::Deref for Notes {
    type Target = [Cause];

    fn deref(&self) -> &[Cause] {
        &self.0
    }
}

/// Each note takes one line.
impl fmt::Display for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, note) in self.0.iter().enumerate() {
            write!(f, "{}{note}", if index == 0 { "" } else { "\n" })?;
        }
        Ok(())
    }
}

/// Replaces the notes of an encoded [`JobChanges`]. The result is empty if `changes` is empty or malformed.
#[must_use]
pub fn with_notes(changes: &[u8], notes: &[u8]) -> Vec<u8> {
    let mut encoded = vec![0; changes.len() + notes.len()];
    let length =
        JobChanges::decode(changes).and_then(|changes| JobChanges { notes, ..changes }.encode(&mut encoded));
    encoded.truncate(length.unwrap_or(0));
    encoded
}

const EXAMPLES_MAX: usize = 10;
