//! The bytes of files: [`content::Content`] reads a source, and [`target::Target`] writes a destination. The other
//! modules handle digests, holes, the page cache, free space, flushing, and the resume map of a partial file.
pub(crate) mod appender;
pub(crate) mod bulk;
pub(crate) mod caches;
pub(crate) mod changed_pages;
pub(crate) mod clock_tick;
pub(crate) mod cold_pages;
pub(crate) mod consistency;
pub(crate) mod content;
pub(crate) mod copy;
pub(crate) mod digest;
pub(crate) mod drop_behind;
pub(crate) mod durable;
pub(crate) mod extents;
mod file_content;
pub(crate) mod file_system;
pub(crate) mod flusher;
pub(crate) mod free_space;
pub(crate) mod medium;
pub(crate) mod memory;
pub(crate) mod provider;
pub(crate) mod read_at;
pub(crate) mod resume_map;
pub(crate) mod stamp;
pub(crate) mod streamed_version;
pub(crate) mod target;
pub(crate) mod uncached;
pub(crate) mod zero_pages;
