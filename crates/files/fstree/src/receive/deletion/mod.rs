//! Deletes entries that the source does not have, and keeps backups of deleted and replaced entries.
pub(crate) mod backups;
mod boundary;
pub(crate) mod delete;
pub(crate) mod deleting;
mod extraneous;
mod fit;
pub(crate) mod limit;
mod log;
pub(crate) mod protection;
pub(crate) mod seen_names;
pub(crate) mod spellings;
mod sweep;
mod swept;
