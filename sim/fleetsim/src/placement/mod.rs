//! Runs the members' core with pools and data sets. Operators' commands go through the functions that control's routes
//! call, and an oracle checks the invariants of docs/design/placement.md against the disks.
mod balance;
mod byzantine;
mod commands;
mod dataplane;
mod faults;
mod oracle;
mod parts;
mod pool;
mod queries;
mod simulation;

use std::collections::BTreeMap;

pub use balance::{Rebalance, Scale, rebalance, rebalance_at, success, success_at};
pub use byzantine::ForgedOrder;
pub use commands::{Command, NewSet};
pub use faults::{faults, run_faults};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
pub use simulation::Simulation;

/// One terabyte.
pub const TB: u64 = 1_000_000_000_000;

/// The result of one run.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The counters.
    pub safety: Safety,
    /// A description of each violation.
    pub violations: Vec<String>,
    /// How often each situation has occurred.
    pub situations: BTreeMap<&'static str, u64>,
}

/// The violations of placement's invariants in one run, and how much happened in it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Safety {
    /// Deletions and removals of members that took the last intact copy of a data set.
    pub last_copies_lost: u64,
    /// The bytes of the copies that were opened to a member that the data set's rule does not allow to have them.
    pub bytes_without_right: u64,
    /// Deletions after which the remaining copies did not satisfy the rule.
    pub deletions_below_rule: u64,
    /// Copies that took a pool beyond its size.
    pub overfilled_pools: u64,
    /// Data sets whose intact copies did not satisfy their rule some time after the last fault.
    pub unrepaired: u64,
    /// All deletions of surplus copies.
    pub deletions: u64,
}

/// Sizes from `smallest_bytes` to one and a half times that.
fn pool_sizes(seed: u64, count: usize, smallest_bytes: u64) -> Vec<u64> {
    let mut random = StdRng::seed_from_u64(seed);
    (0..count).map(|_| random.random_range(smallest_bytes..smallest_bytes * 3 / 2)).collect()
}
