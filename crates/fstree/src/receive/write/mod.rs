//! Writes entries under temporary names, and renames them once they are complete.
mod batch;
pub(crate) mod deferred_rename;
mod delayed;
pub(crate) mod hard_links;
pub(crate) mod large_files;
pub(crate) mod linked_nodes;
mod open_object;
pub(crate) mod partial_file;
mod reclaim;
pub(crate) mod rename_into_place;
pub(crate) mod replace;
pub(crate) mod root_metadata;
pub(crate) mod special;
pub(crate) mod staged;
pub(crate) mod stream_file;
pub(crate) mod unwritten;
pub(crate) mod write_entry;
mod write_queue;
