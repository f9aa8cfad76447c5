//! Stores for everything that grows with the number of entries in a job. Each keeps a fixed amount in memory, and spills
//! the rest to unnamed files. The files do not outlive the attempt; the next one receives all entries again.
mod long_list;
mod map;
mod records;
mod run;
mod space;
mod spool;
#[cfg(test)]
mod tests;

pub use long_list::LongListBuilder;
pub(crate) use map::{Key, SpillMap, name_hash, path_key};
pub(crate) use records::Spill;
pub use spool::Spool;
