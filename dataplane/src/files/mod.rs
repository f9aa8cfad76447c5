//! Open files and filled packs, which job threads share with the workers, and the state of their storage.
pub mod clock_guard;
pub mod current_file;
pub mod file_table;
pub(crate) mod holds;
pub(crate) mod open_file;
pub mod pack_table;
pub mod stalls;
