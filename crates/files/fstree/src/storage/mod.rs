//! File content on disk: holes, free space, flushing, and the resume map of a partial file.
pub(crate) mod appender;
pub(crate) mod bulk;
pub(crate) mod caches;
pub(crate) mod changed_pages;
pub(crate) mod cold_pages;
pub(crate) mod copy;
pub(crate) mod drop_behind;
pub(crate) mod durable;
pub(crate) mod extents;
pub(crate) mod file_system;
pub(crate) mod flusher;
pub(crate) mod free_space;
pub(crate) mod resume_map;
pub(crate) mod uncached;
pub(crate) mod zero_pages;
