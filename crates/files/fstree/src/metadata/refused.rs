//! Metadata that the destination refused to set. The content has arrived, so this is a note at the end of a copy. A move
//! fails instead, and keeps the sources of those files.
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
    /// Present while a move places its files.
    moved: Option<MovedFiles>,
}

/// The files of a move that differ from their sources.
#[derive(Debug, Default)]
struct MovedFiles {
    unreported: Vec<(Vec<u8>, UnappliedMetadata)>,
    count: u64,
    first: Option<(String, UnappliedMetadata)>,
}

impl RefusedMetadata {
    /// Starts to collect the paths for [`RefusedMetadata::take_incomplete`].
    pub(crate) fn begin_move(&mut self) {
        self.moved = Some(MovedFiles::default());
    }

    /// The paths whose sources must stay, since the previous call. A disk without permissions cannot be expected to keep them.
    pub(crate) fn take_incomplete(&mut self, has_modes: bool) -> Vec<Vec<u8>> {
        let Some(moved) = &mut self.moved else { return Vec::new() };
        let mut files = std::mem::take(&mut moved.unreported);
        files.retain(|(_, unset)| unset.owner || unset.time || has_modes);
        moved.count += files.len() as u64;
        if moved.first.is_none() {
            moved.first = files.first().map(|(path, unset)| (shortened(path), *unset));
        }
        files.into_iter().map(|(path, _)| path).collect()
    }

    /// Stops collecting. Returns the message with which the move fails, if any source must stay.
    pub(crate) fn end_move(&mut self) -> Option<String> {
        let MovedFiles { count, first, .. } = self.moved.take()?;
        let (path, unset) = first?;
        let (what, options) = if unset.owner {
            ("owner or group", "--no-owner --no-group")
        } else if unset.time {
            ("modification time", "--no-times")
        } else {
            ("mode", "--no-perms")
        };
        Some(format!(
            "sources that stay because their metadata would be lost: {count}; {path}: cannot set its {what}; choose another \
             destination, or move the files without it, as with `dwcp sync {options}`"
        ))
    }

    /// Counts one entry.
    pub(crate) fn add(&mut self, unset: UnappliedMetadata, path: &[u8]) {
        self.any |= unset.is_refused;
        self.owners += u64::from(unset.owner);
        self.modes += u64::from(unset.mode);
        self.times += u64::from(unset.time);
        if unset.owner || unset.mode || unset.time {
            self.first.get_or_insert_with(|| shortened(path));
            if let Some(moved) = &mut self.moved {
                moved.unreported.push((path.to_vec(), unset));
            }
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
