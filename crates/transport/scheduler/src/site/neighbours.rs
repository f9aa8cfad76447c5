//! The latest summary of each neighbour, and the bound on what its statements can win.

use std::collections::BTreeMap;

use super::summary::Summary;

#[derive(Clone, Debug)]
pub(super) struct Neighbours<K> {
    heard: BTreeMap<K, Heard>,
    debts: BTreeMap<K, Debt>,
}

#[derive(Clone, Debug)]
pub(super) struct Heard {
    pub(super) summary: Summary,
    pub(super) at_s: f64,
}

/// The seconds of the whole link that this node has left to a neighbour beyond [`PEER_SHARE`].
#[derive(Clone, Copy, Debug, Default)]
struct Debt {
    seconds: f64,
    is_ignored: bool,
}

impl<K: Ord + Clone> Neighbours<K> {
    pub(super) fn new() -> Self {
        Self { heard: BTreeMap::new(), debts: BTreeMap::new() }
    }

    pub(super) fn handle_summary(&mut self, now_s: f64, from: K, summary: Summary) {
        if summary == Summary::default() {
            self.heard.remove(&from);
        } else if self.heard.len() < NEIGHBOURS_MAX || self.heard.contains_key(&from) {
            self.heard.insert(from, Heard { summary: summary.bounded(), at_s: now_s });
        }
    }

    /// Forgets the neighbours that have fallen silent.
    pub(super) fn expire(&mut self, now_s: f64) {
        self.heard.retain(|_, heard| now_s - heard.at_s < SUMMARY_LIFETIME_S);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &Heard)> {
        self.heard.iter()
    }

    pub(super) fn have_deadlines(&self) -> bool {
        self.heard.values().any(|heard| !heard.summary.deadlines.is_empty())
    }

    /// Whether the neighbour has taken so much that its deadlines no longer count.
    pub(super) fn is_ignored(&self, neighbour: &K) -> bool {
        self.debts.get(neighbour).is_some_and(|debt| debt.is_ignored)
    }

    /// Accounts for `elapsed_s`. `taken` has the share of the link that this node left to each winner.
    pub(super) fn charge(&mut self, elapsed_s: f64, taken: &BTreeMap<K, f64>) {
        for (neighbour, share) in taken {
            self.debts.entry(neighbour.clone()).or_default().seconds += share * elapsed_s;
        }
        self.debts.retain(|_, debt| {
            debt.seconds -= PEER_SHARE * elapsed_s;
            // Without the hysteresis, the cap would come and go in every round.
            debt.is_ignored = debt.seconds >= if debt.is_ignored { DEBT_MAX_S / 2.0 } else { DEBT_MAX_S };
            debt.seconds > 0.0
        });
    }
}

/// The most neighbours that a node tells and hears.
pub const NEIGHBOURS_MAX: usize = 31;
/// A summary counts for this long, so no cap outlasts its neighbour by more.
pub const SUMMARY_LIFETIME_S: f64 = 5.0;
/// The share of a contested link that the statements of another node can win in the long run.
pub const PEER_SHARE: f64 = 0.5;
/// Another node can have the whole link for about twice this time before its statements are ignored.
pub const DEBT_MAX_S: f64 = 1800.0;
