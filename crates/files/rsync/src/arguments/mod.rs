//! Parses words into arguments. This step refuses unknown options, but leaves the values of rsync's options and all
//! combinations to the plan.
mod commands;
mod compatibility;
mod options;
#[cfg(test)]
mod page;
mod parser;
mod spelling;

pub use commands::{CheckArguments, LsArguments, SyncArguments};
pub(crate) use options::ParsedOptions;
pub use parser::RsyncOptions;
