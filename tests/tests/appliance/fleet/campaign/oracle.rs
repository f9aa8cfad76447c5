//! Judges the campaign by the sites' disks alone, and never by what a daemon reports. It enforces three rules:
//!
//! 1. The nodes never reduce the intact copies of an acknowledged data set below the number that its rule asks for. One
//!    intact copy therefore always exists, because the campaign never damages the last one.
//! 2. After a round, each such data set has that number again, and a fetch delivers it.
//! 3. After a round, each receiver has the result of applying its orders in the order of their IDs.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::plan::Store;
use super::release_oracle::ReleaseOracle;
use super::tree::Tree;

/// The names of each site's exports, which are also their directories in its home.
pub(super) const POOL: &str = "pool";
pub(super) const INBOX: &str = "inbox";

pub(super) struct Oracle {
    homes: Vec<PathBuf>,
    /// Oldest first.
    data_sets: Vec<DataSet>,
    /// The expected content of each site's [`INBOX`].
    inboxes: Vec<Tree>,
    pub(super) releases: ReleaseOracle,
}

struct DataSet {
    name: String,
    tree: Tree,
    copies_wanted: usize,
    /// The most intact copies that were seen since the campaign last damaged one, up to `copies_wanted`.
    copies_reached: usize,
}

/// An order that the cluster has accepted.
pub(super) struct Accepted {
    pub(super) receivers: Vec<usize>,
    pub(super) destination: &'static str,
    pub(super) deletes: bool,
    pub(super) tree: Tree,
}

/// A data set's directory in a pool.
pub(super) struct PoolCopy {
    pub(super) site: usize,
    /// The root of the stored tree.
    pub(super) root: PathBuf,
    pub(super) is_intact: bool,
}

impl Oracle {
    pub(super) fn new(homes: Vec<PathBuf>) -> Self {
        let releases = ReleaseOracle::new(&homes);
        Self { inboxes: vec![Tree::default(); homes.len()], homes, data_sets: Vec::new(), releases }
    }

    /// Starts to watch a data set whose `dwcp store` has succeeded.
    pub(super) fn handle_stored(&mut self, store: &Store) {
        let name = store.name.clone();
        self.data_sets.push(DataSet {
            name,
            tree: store.tree(),
            copies_wanted: store.copies,
            copies_reached: 1,
        });
    }

    /// Notes that the campaign has damaged one copy of a data set.
    pub(super) fn handle_damaged(&mut self, name: &str) {
        let data_set = self.data_sets.iter_mut().find(|data_set| data_set.name == name).unwrap();
        data_set.copies_reached = data_set.copies_wanted - 1;
    }

    /// Stops watching the oldest data set if there are more than `kept`, and returns its name.
    pub(super) fn forget_oldest(&mut self, kept: usize) -> Option<String> {
        (self.data_sets.len() > kept).then(|| self.data_sets.remove(0).name)
    }

    /// Adds a round's orders, by their IDs, to the receivers' expected trees.
    pub(super) fn handle_orders(&mut self, orders: &BTreeMap<u64, Accepted>) {
        for order in orders.values() {
            for &receiver in &order.receivers {
                if order.deletes {
                    self.inboxes[receiver].remove_below(order.destination);
                }
                self.inboxes[receiver].insert_below(order.destination, &order.tree);
            }
        }
    }

    /// Checks rule 1. Returns the data sets that have fewer intact copies than their rule asks for.
    pub(super) fn check_copies(&mut self) -> Result<Vec<String>, String> {
        let mut degraded = Vec::new();
        for data_set in &mut self.data_sets {
            let count = || data_set.copies(&self.homes).iter().filter(|copy| copy.is_intact).count();
            let mut intact = count();
            // A scan is not atomic. During a move, it can pass the new copy too early and the old one too late.
            if intact < data_set.copies_reached {
                intact = count();
            }
            if intact < data_set.copies_reached {
                let DataSet { name, copies_reached, .. } = &data_set;
                let found = data_set.describe(&self.homes);
                return Err(format!(
                    "{name} had {copies_reached} intact copies, and now has {intact}: {found}"
                ));
            }
            data_set.copies_reached = intact.min(data_set.copies_wanted);
            if intact < data_set.copies_wanted {
                let DataSet { name, copies_wanted, .. } = &data_set;
                let found = data_set.describe(&self.homes);
                degraded.push(format!("{name} has {intact} of {copies_wanted} intact copies: {found}"));
            }
        }
        Ok(degraded)
    }

    /// Checks the result of a fetch, for rule 2.
    pub(super) fn check_fetched(&self, name: &str, root: &Path) -> Result<(), String> {
        let differences = Tree::read(root).differences(&self.data_set(name).tree);
        if differences.is_empty() {
            Ok(())
        } else {
            Err(format!("the fetch of {name} is wrong: {differences:?}"))
        }
    }

    /// Checks rule 3.
    pub(super) fn check_receivers(&self) -> Result<(), String> {
        for (home, expected) in self.homes.iter().zip(&self.inboxes) {
            let inbox = home.join(INBOX);
            let differences = Tree::read(&inbox).differences(expected);
            if !differences.is_empty() {
                return Err(format!("{} is not the result of its orders: {differences:?}", inbox.display()));
            }
        }
        Ok(())
    }

    pub(super) fn copies(&self, name: &str) -> Vec<PoolCopy> {
        self.data_set(name).copies(&self.homes)
    }

    fn data_set(&self, name: &str) -> &DataSet {
        self.data_sets.iter().find(|data_set| data_set.name == name).unwrap()
    }
}

impl DataSet {
    fn copies(&self, homes: &[PathBuf]) -> Vec<PoolCopy> {
        let prefix = format!("{}.", self.name);
        let mut copies = Vec::new();
        for (site, home) in homes.iter().enumerate() {
            let entries = fs::read_dir(home.join(POOL)).unwrap().flatten();
            for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)) {
                let root = entry.path().join("data").join(&self.name);
                // A node cannot serve a copy without its manifest, which it writes last and removes first.
                let is_intact = entry.path().join("manifest").exists() && Tree::read(&root) == self.tree;
                copies.push(PoolCopy { site, root, is_intact });
            }
        }
        copies
    }

    fn describe(&self, homes: &[PathBuf]) -> String {
        let describe = |copy: &PoolCopy| {
            let state = if copy.is_intact { "intact" } else { "damaged or incomplete" };
            format!("{state} at {}", homes[copy.site].file_name().unwrap().display())
        };
        format!("{:?}", self.copies(homes).iter().map(describe).collect::<Vec<_>>())
    }
}
