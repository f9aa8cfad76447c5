//! Placement: which pools hold the copies of each data set, and when a copy may be deleted.
//!
//! There is no coordinator. Every member derives a [`View`] from the cluster's records and gossip, and each
//! [`Holder`] repairs, moves and deletes only its own copies. docs/design/placement.md gives the safety argument.
mod access;
mod catalog;
mod clock;
mod fetch;
mod holder;
mod rebalance;
mod record;
#[cfg(test)]
mod tests;
mod verifier;
mod view;

pub use access::{Denial, LocalPool};
pub use catalog::{Catalog, DataSet, Names, RawRecord, RecordedCopy, Tables};
pub use clock::Clocks;
pub use fetch::Obstacle;
pub use holder::{Action, Disk, Holder, OnDisk, Outcome, Step, Witness};
pub use rebalance::{MOVES_MAX, Move, Strategy, plan_rebalance};
pub use record::{
    COPIES, COPIES_MAX, CopyRecord, DATASETS, Damage, EVACUATE_KEY, Entry, LEAVING_KEY, POOLS, Policy, Rule,
    Spread, hex, is_valid_name,
};
pub use verifier::{Verification, Verifier};
pub use view::{Node, SILENT_MS, Transfer, View};
