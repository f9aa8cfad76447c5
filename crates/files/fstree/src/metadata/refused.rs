//! Metadata that the destination refused to set. The content has arrived, so this is a note at the end of the job and
//! not a failure.
use dwcp_outcome::{CauseKind, Notes};

use crate::error::shortened;

/// The result of setting the metadata of one entry.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnappliedMetadata {
    /// A call was refused, even if the entry has the wanted value anyway.
    pub(crate) is_refused: bool,
    /// The owner or the group differs from the source.
    pub(crate) owner: bool,
    /// The mode differs.
    pub(crate) mode: bool,
    /// The modification time differs.
    pub(crate) time: bool,
}

/// Counts the entries of one job whose metadata could not be set.
#[derive(Debug, Default)]
pub(crate) struct RefusedMetadata {
    any: bool,
    owners: u64,
    modes: u64,
    times: u64,
    first: Option<String>,
}

impl RefusedMetadata {
    /// Counts one entry.
    pub(crate) fn add(&mut self, unset: UnappliedMetadata, path: &[u8]) {
        self.any |= unset.is_refused;
        self.owners += u64::from(unset.owner);
        self.modes += u64::from(unset.mode);
        self.times += u64::from(unset.time);
        if self.first.is_none() && (unset.owner || unset.mode || unset.time) {
            self.first = Some(shortened(path));
        }
    }

    /// Adds a note with the counts, if any entry differs from its source.
    pub(crate) fn report(&self, notes: &mut Notes) {
        let Some(first) = &self.first else { return };
        let counts =
            [("owner or group", self.owners), ("mode", self.modes), ("modification time", self.times)];
        let parts = counts.into_iter().filter(|(_, count)| *count > 0).map(|(what, count)| {
            format!("the {what} of {count} {}", if count == 1 { "entry" } else { "entries" })
        });
        let kind = if self.owners > 0 { CauseKind::OwnersRefused } else { CauseKind::MetadataRefused };
        notes.add(
            kind,
            &format!("could not set {} (first: {first}): {CAUSE}", parts.collect::<Vec<_>>().join(", ")),
        );
    }

    /// Adds a note for a write-only peer. Counts would let it guess the metadata of existing directories.
    pub(crate) fn report_without_details(&self, notes: &mut Notes) {
        if self.any {
            notes.add(
                CauseKind::OwnersRefused,
                &format!("could not set some owners, modes or modification times: {CAUSE}"),
            );
        }
    }
}

const CAUSE: &str = "the destination's file system does not allow it, or the entries belong to another user";
