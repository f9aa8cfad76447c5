//! Observes the sources of `dwcp sync --watch` with inotify(7), and decides which paths to send and when. It transfers
//! nothing: its client creates one transfer for each batch ([`dwcp_abi::ipc::WatchEvent`]).
//!
//! The command runs [`serve`] for a watch in the foreground. The dataplane runs it for a stored watch, because control
//! may be unable to see the sources.
mod backoff;
mod case_variants;
mod change_set;
mod deletion_limit;
mod large_files;
mod recheck;
mod rule_files;
mod schedule;
mod sources;
#[cfg(test)]
mod tests;
mod tree;
mod watcher;
mod writers;

pub use watcher::serve;
