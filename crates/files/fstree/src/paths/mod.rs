//! Path resolution that cannot leave its root, and the names of temporary files. Both sides use these.
pub(crate) mod beneath;
pub(crate) mod export;
pub(crate) mod inode_search;
pub(crate) mod regular;
pub(crate) mod selection;
pub(crate) mod snapshot_records;
pub(crate) mod temp_name;
pub(crate) mod unsafe_link;
