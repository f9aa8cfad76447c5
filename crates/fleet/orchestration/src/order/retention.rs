//! Bounds the records. Each author deletes its own ended orders, which every member has archived locally by then.
use super::ledger::{Ledger, Ledgers};

/// The maximum number of one author's orders that are unfinished or in force.
pub const RUNNING_PER_AUTHOR_MAX: usize = 64;

/// The ended orders whose records `author` should delete: those that ended a day ago, and those beyond its newest
/// [`ENDED_PER_AUTHOR_MAX`] or [`ENDS_PER_AUTHOR_MAX`].
/// `ended_for_ms` gives the time since the author saw an order end.
pub fn archivable<'a>(
    ledgers: &'a Ledgers,
    author: &str,
    ended_for_ms: impl Fn(&Ledger) -> u64,
) -> Vec<&'a Ledger> {
    let ended = ledgers.values().rev().filter(|ledger| ledger.author == author && !ledger.is_open());
    let mut ends = 0;
    let mut is_due = |rank: usize, ledger: &Ledger| {
        ends += ledger.ends.len();
        let is_recent = rank < ENDED_PER_AUTHOR_MAX && ends <= ENDS_PER_AUTHOR_MAX;
        ended_for_ms(ledger) >= if is_recent { KEEP_MS } else { KEEP_MS_MIN }
    };
    ended.enumerate().filter(|entry| is_due(entry.0, entry.1)).map(|entry| &**entry.1).collect()
}

const ENDED_PER_AUTHOR_MAX: usize = 32;
/// Each end is a record, and those of a large fleet would fill the cluster.
const ENDS_PER_AUTHOR_MAX: usize = 8192;
const KEEP_MS: u64 = 24 * 3600 * 1000;
/// Long enough for every connected member to see the end.
const KEEP_MS_MIN: u64 = 10_000;
