//! The sending side: walks the sources, reads small files and fills packs.
mod arenas;
mod directory;
mod duplicates;
mod entry;
mod examine;
mod file_list;
mod name_index;
mod offers;
pub(crate) mod old_version;
mod pack_entry;
mod provided;
mod read_ahead;
pub(crate) mod reread;
pub(crate) mod roots;
pub(crate) mod scanner;
pub(crate) mod scattered_pack;
pub(crate) mod seen_files;
pub(crate) mod sent_files;
pub(crate) mod similar;
pub(crate) mod source_file;
mod source_listing;
pub(crate) mod source_merge;
mod walk;

pub(crate) use duplicates::COPIED_BYTES_MIN;
pub(crate) use entry::changed_error;
