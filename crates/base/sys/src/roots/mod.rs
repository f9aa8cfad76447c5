//! Records (pins) the identity of a job's sources and destination (its roots), so that a later attempt notices if a
//! file system was unmounted or swapped. The dataplane pins and verifies roots; control pins them while no dataplane
//! runs. Pins last for one job; [`memory`] compares a job with the earlier ones.
//!
//! `st_dev` and mount IDs change with every remount, so a pin uses neither. It holds the type of the file system, its
//! `f_fsid` or its server, the path from the root of that file system, and the inode number and birth time of the
//! directory. None of these depends on the mount namespace or on a bind mount of a directory onto itself.
mod attachments;
mod client;
mod disk;
mod file;
pub mod memory;
mod mounts;
mod pin;
mod root;
#[cfg(test)]
mod tests;

pub use attachments::Attachments;
pub use client::PathClient;
pub use file::{JobFiles, Pinned, Storing, decode_pins, encode_pins};
pub use mounts::MountTable;
pub use pin::{Mismatch, MissingMount, Pin};
pub use root::{Confined, JobRoot, Role};
