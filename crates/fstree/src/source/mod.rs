//! The sending side: walks the sources, reads small files and fills packs.
mod by_status;
pub(crate) mod consistency;
pub(crate) mod offers;
pub(crate) mod old_version;
pub(crate) mod pack_entry;
mod pack_node;
pub(crate) mod roots;
pub(crate) mod scanner;
pub(crate) mod seen_files;
pub(crate) mod selection;
pub(crate) mod sent_files;
pub(crate) mod similar;
pub(crate) mod source_file;
pub(crate) mod source_merge;
pub(crate) mod walk;
