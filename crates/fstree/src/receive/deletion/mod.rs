//! Deletes entries that the source does not have, and keeps backups of deleted and replaced entries.
pub(crate) mod backups;
mod boundary;
pub(crate) mod delete;
pub(crate) mod deleting;
mod journal;
pub(crate) mod limit;
pub(crate) mod listing;
pub(crate) mod protection;
pub(crate) mod seen_names;
pub(crate) mod spellings;
