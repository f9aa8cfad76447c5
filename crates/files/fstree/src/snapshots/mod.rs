//! `--retain`: a destination that holds a *series* of dated snapshots.
//!
//! ```text
//! 2027-01-10T020000Z/            a complete snapshot, named by the receiver's clock in UTC
//! 2027-01-11T020000Z.partial/    a snapshot in which entries have failed
//! latest                         a symbolic link to the newest complete one
//! .dwcp-incoming/                the snapshot that a job is filling, or that the next job will continue
//! .dwcp-removing-NAME/           an expired snapshot
//! .dwcp-snapshots/               the lock, an empty file for each snapshot (its record), and the marks of restores
//! ```
//!
//! An ordinary [`crate::Receiver`] fills the incoming directory, with the newest snapshots as the bases of `--link-dest`.
//! Only a directory that has a record is ever removed.
mod incoming;
mod reading;
mod record;
mod series;
mod thinning;

pub use incoming::{Circumstances, IncomingSnapshot};
pub use reading::ReadHolds;
pub use record::{Record, SnapshotName};
pub use thinning::keeping_rules;

pub use crate::paths::snapshot_records::SNAPSHOT_RECORDS as RECORDS;

const LATEST: &str = "latest";
