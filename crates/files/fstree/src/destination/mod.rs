//! The receiver's view of its destination: open directories, file systems and their capabilities, and temporary files.
pub(crate) mod assembly;
pub(crate) mod descriptors;
pub(crate) mod dir_cache;
pub(crate) mod files;
pub(crate) mod filesystems;
pub(crate) mod folding;
pub(crate) mod kept_links;
mod listed_names;
pub(crate) mod listing;
pub(crate) mod orphans;
pub(crate) mod probe;
pub(crate) mod removal;
pub(crate) mod running;
pub(crate) mod short_names;
pub(crate) mod stale_cleanup;
pub(crate) mod target;
pub(crate) mod unnamed;
