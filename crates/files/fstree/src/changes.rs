//! The changes that a receiver has made, or would make in a dry run: exact counts, and the first names.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CHANGED_NAMES_BYTES_MAX, Change, ChangedName, ItemAction, ItemKind, JOB_CHANGES_BYTES_MAX, JobChanges,
    JobSavings, ReportItem, ReportRecord, changed_names,
};
use dwcp_outcome::Notes;

/// The changes of one job.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Changes {
    /// New entries.
    pub created: u64,
    /// Entries that replace others.
    pub replaced: u64,
    /// Bytes of the created and replaced files.
    pub bytes: u64,
    /// Deleted entries.
    pub deleted: u64,
    /// Entries that stay and get another mode, owner, group, time or other extended attributes.
    pub metadata: u64,
    /// Warnings for the operator.
    pub notes: Notes,
    /// What did not have to be sent.
    pub savings: JobSavings,
    /// Deletions come last in a job and matter most, so other names must not displace them.
    deleted_names: Names,
    other_names: Names,
    /// The peer may not read the destination, so it gets no names of deleted entries.
    pub(crate) hides_names: bool,
    /// Each deletion gets a record for the job's report.
    pub(crate) records_deletions: bool,
    pub(crate) deletion_records: Vec<u8>,
    /// Some records did not fit.
    pub(crate) lacks_deletion_records: bool,
}

impl Changes {
    /// Counts a change and stores its name if there is space.
    pub(crate) fn note(&mut self, change: Change, name: &[u8], bytes: u64) {
        match change {
            Change::Created => self.created += 1,
            Change::Replaced => self.replaced += 1,
            Change::Deleted => self.deleted += 1,
            Change::Metadata => self.metadata += 1,
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.list(ChangedName { change, name });
    }

    /// Counts a deletion.
    pub(crate) fn note_deleted(&mut self, name: &[u8], is_directory: bool) {
        self.note(Change::Deleted, name, 0);
        self.lacks_deletion_records |= self.deletion_records.len() >= DELETION_RECORDS_BYTES_MAX;
        if self.records_deletions && !self.hides_names && !self.lacks_deletion_records {
            let kind = if is_directory { ItemKind::Directory } else { ItemKind::File };
            let action = ItemAction::Deleted;
            let item =
                ReportItem { action, kind, changes: 0, mode: 0, size: 0, mtime_s: 0, name, target: &[] };
            crate::report::encode(&ReportRecord::Item(item), &mut self.deletion_records);
        }
    }

    /// Adds the counts and names of `other`, but not its notes.
    pub(crate) fn add(&mut self, other: &Self) {
        self.created = self.created.saturating_add(other.created);
        self.replaced = self.replaced.saturating_add(other.replaced);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.deleted = self.deleted.saturating_add(other.deleted);
        self.metadata = self.metadata.saturating_add(other.metadata);
        self.savings.add(other.savings);
        other.other_names.iter().chain(other.deleted_names.iter()).for_each(|name| self.list(name));
    }

    /// Encodes the changes as [`JobChanges`].
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let &Self { created, replaced, bytes, deleted, metadata, savings, ref notes, .. } = self;
        let mut names = Names { encoded: Vec::new(), is_full: self.deleted_names.is_full };
        let capacity = CHANGED_NAMES_BYTES_MAX - self.deleted_names.encoded.len();
        self.other_names.iter().for_each(|name| names.push(name, capacity));
        let names = &[&names.encoded[..], &self.deleted_names.encoded].concat();
        let notes = &notes.to_bytes();
        let mut encoded = vec![0; JOB_CHANGES_BYTES_MAX];
        let length = JobChanges { created, replaced, bytes, deleted, metadata, names, notes, savings }
            .encode(&mut encoded);
        // Names and notes are bounded, so they fit.
        encoded.truncate(length.unwrap_or(0));
        encoded
    }

    /// Decodes the result of [`Changes::to_bytes`].
    pub(crate) fn from_bytes(encoded: &[u8]) -> Option<Self> {
        let JobChanges { created, replaced, bytes, deleted, metadata, names, savings, .. } =
            JobChanges::decode(encoded).ok()?;
        let mut changes = Self { created, replaced, bytes, deleted, savings, metadata, ..Self::default() };
        changed_names(names).map_while(Result::ok).for_each(|name| changes.list(name));
        changes.notes = Notes::of_changes(encoded);
        Some(changes)
    }

    fn list(&mut self, name: ChangedName<'_>) {
        if name.change != Change::Deleted {
            self.other_names.push(name, CHANGED_NAMES_BYTES_MAX);
        } else if !self.hides_names {
            self.deleted_names.push(name, CHANGED_NAMES_BYTES_MAX);
        }
    }
}

/// A list in the format of [`JobChanges::names`]. It takes no more names after the first that did not fit.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Names {
    encoded: Vec<u8>,
    is_full: bool,
}

impl Names {
    fn push(&mut self, name: ChangedName<'_>, bytes_max: usize) {
        let (start, length) = (self.encoded.len(), HEAD_BYTES + name.name.len());
        self.is_full = self.is_full || start + length > bytes_max;
        if !self.is_full {
            self.encoded.resize(start + length, 0);
            let written = name.encode(&mut self.encoded[start..]).unwrap_or(0);
            self.encoded.truncate(start + written);
        }
    }

    fn iter(&self) -> impl Iterator<Item = ChangedName<'_>> {
        changed_names(&self.encoded).map_while(Result::ok)
    }
}

const DELETION_RECORDS_BYTES_MAX: usize = 64 << 20;
/// A tag and a length in front of a name.
const HEAD_BYTES: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_names_do_not_displace_deleted_ones() {
        let mut changes = Changes::default();
        (0..10_000).for_each(|number| changes.note(Change::Created, format!("new/{number}").as_bytes(), 1));
        changes.note(Change::Deleted, b"a name that is longer than the others", 0);
        let read = Changes::from_bytes(&changes.to_bytes()).unwrap();
        assert_eq!((read.created, read.deleted, read.bytes), (10_000, 1, 10_000));
        assert_eq!(read.deleted_names, changes.deleted_names);
        assert!(read.other_names.iter().count() > 500);
    }

    #[test]
    fn counts_are_exact_and_only_the_first_names_are_listed() {
        let mut changes = Changes::default();
        for number in 0..10_000 {
            changes.note(Change::Deleted, format!("name/{number}").as_bytes(), 2);
        }
        changes.note(Change::Replaced, b"a", 1);
        let bytes = changes.to_bytes();
        let read = JobChanges::decode(&bytes).unwrap();
        assert_eq!((read.created, read.replaced, read.deleted, read.bytes), (0, 1, 10_000, 20_001));
        let names: Vec<_> = changed_names(read.names).map(Result::unwrap).collect();
        assert!(names.len() > 500 && names.len() < 1000, "{}", names.len());
        let expected = |number| format!("name/{number}").into_bytes();
        assert!(names.iter().enumerate().all(|(number, name)| name.name == expected(number)));
    }
}
