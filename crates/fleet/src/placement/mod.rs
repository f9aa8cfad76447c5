//! Placement: which pools hold the copies of each data set, and when a copy may be deleted.
//!
//! There is no coordinator. Every member derives a [`View`] from the cluster's records and gossip, and each
//! [`Holder`] repairs, moves and deletes only its own copies. docs/design/placement.md gives the safety argument.
mod access;
mod catalog;
mod holder;
mod rebalance;
mod record;
#[cfg(test)]
mod tests;
mod view;

pub use access::{Denial, LocalPool};
pub use catalog::{Catalog, DataSet, Names, RawRecord, RecordedCopy, Tables};
pub use holder::{Action, Disk, Holder, Outcome, Step, Witness};
pub use rebalance::{MOVES_MAX, Move, Strategy, plan_rebalance};
pub use record::{
    COPIES, COPIES_MAX, CopyRecord, DATASETS, EVACUATE_KEY, Entry, LEAVING_KEY, POOLS, Rule, Spread, hex,
    is_valid_name,
};
pub use view::{Node, SILENT_MS, Transfer, View};
