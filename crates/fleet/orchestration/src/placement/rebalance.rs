//! Plans the moves of a rebalance. A plan is only a request: each holder checks its moves again before it acts.
use std::collections::{BTreeMap, BTreeSet};

use super::catalog::DataSet;
use super::record::Spread;
use super::view::{SILENT_MS, View};

/// The maximum number of moves in one plan.
pub const MOVES_MAX: usize = 2048;

/// The objective of a rebalance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// Even out the fill of the pools.
    LeastLoaded,
    /// Put the copies of each data set into as many regions and sites as possible.
    Spread,
    /// Put the copies of each data set into the regions and sites of its readers.
    Locality,
}

/// The move of one copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The ID of the data set.
    pub set: String,
    /// The current holder.
    pub from: String,
    /// The new holder.
    pub to: String,
    /// The size of the copy.
    pub bytes: u64,
}

/// Plans moves for `requester`, which may move copies only out of pools that admit it. Data sets that lack a copy or
/// are being transferred stay as they are. Moves that have not begun are planned again.
pub fn plan_rebalance(view: &View, requester: &str, strategy: Strategy) -> Vec<Move> {
    let is_settled = |set: &&DataSet| {
        !set.has_ended(view.agreed_ms)
            && set.copies.len() == usize::from(set.policy.copies)
            && view.missing(set, SILENT_MS) == 0
            && view.incoming(set).next().is_none()
    };
    let sets = view.catalog.sets.values().filter(is_settled);
    let holders = |set: &'_ DataSet| set.copies.iter().map(|copy| copy.holder.clone()).collect();
    let sets = sets.map(|set| Planned { set, holders: holders(set) }).collect();
    let pools = view.nodes.iter().filter(|entry| view.is_accepting(entry.0)).map(|(name, node)| {
        // A copy whose move has begun is about to free its space.
        let is_going = |set: &&DataSet| {
            let target = set.copy_at(name).and_then(|copy| copy.record.move_to.as_deref());
            target.is_some_and(|target| set.copy_at(target).is_some() || view.incoming(set).next().is_some())
        };
        let going: u64 = view.catalog.sets.values().filter(is_going).map(|set| set.rule.bytes).sum();
        let (size, used) = (node.pool_bytes as f64, view.used_bytes(name).saturating_sub(going) as f64);
        (name.as_str(), Pool { size, used, room: view.room(name), may_move: node.admits.contains(requester) })
    });
    let mut plan = Rebalancer { view, sets, pools: pools.collect(), moves: Vec::new() };
    match strategy {
        Strategy::LeastLoaded => plan.even_out(),
        Strategy::Spread => plan.maximize(|_, _| true),
        Strategy::Locality => plan.maximize(DataSet::is_reader),
    }
    plan.moves
}

struct Rebalancer<'a> {
    view: &'a View,
    sets: Vec<Planned<'a>>,
    pools: BTreeMap<&'a str, Pool>,
    moves: Vec<Move>,
}

/// A data set, and its holders after the moves so far.
struct Planned<'a> {
    set: &'a DataSet,
    holders: Vec<String>,
}

struct Pool {
    size: f64,
    used: f64,
    /// The bytes that it can still take. Space that a move frees is not included, because moves run in any order.
    room: u64,
    may_move: bool,
}

impl Pool {
    fn fill(&self) -> f64 {
        self.used / self.size
    }
}

impl<'a> Rebalancer<'a> {
    /// Moves copies from the fullest pool to the emptiest one that can take any, until no move helps.
    fn even_out(&mut self) {
        let (used, size) =
            self.pools.values().fold((0.0, 0.0), |sum, pool| (sum.0 + pool.used, sum.1 + pool.size));
        let mean = used / size;
        let mut exhausted = BTreeSet::new();
        while self.moves.len() < MOVES_MAX {
            let by_fill = self.by_fill();
            let Some(&from) = by_fill.iter().rev().find(|name| !exhausted.contains(*name)) else { return };
            let held: Vec<usize> =
                (0..self.sets.len()).filter(|&index| self.is_movable(index, from)).collect();
            let targets =
                by_fill.iter().take_while(|to| self.pools[from].fill() - self.pools[*to].fill() > TOLERANCE);
            let best = targets.copied().find_map(|to| Some((self.best_copy(&held, from, to, mean)?, to)));
            match best {
                Some((index, to)) => self.apply(index, from, to),
                // No copy of this pool can move, but a less full pool may still have one that can.
                None => drop(exhausted.insert(from)),
            }
        }
    }

    /// The largest copy that takes neither pool past the mean, or else the smallest one that narrows their gap.
    fn best_copy(&self, held: &[usize], from: &str, to: &str, mean: f64) -> Option<usize> {
        let (source, target) = (&self.pools[from], &self.pools[to]);
        let bytes = |index: &usize| self.sets[*index].set.rule.bytes;
        let gap = source.fill() - target.fill();
        let narrows = |index: &usize| {
            let change = bytes(index) as f64 * (1.0 / source.size + 1.0 / target.size);
            // A move may reverse the gap, but must then at least halve it, or it would only shift the imbalance.
            change > 0.0 && change < 1.5 * gap
        };
        let possible: Vec<usize> =
            held.iter().copied().filter(|index| narrows(index) && self.fits(*index, from, to)).collect();
        let wanted = (source.used - mean * source.size).min(mean * target.size - target.used);
        let largest =
            possible.iter().copied().filter(|index| bytes(index) as f64 <= wanted).max_by_key(bytes);
        largest.or_else(|| possible.into_iter().min_by_key(bytes))
    }

    /// Moves copies so that they cover more regions, and then more sites, that contain a member for which `counts`
    /// holds.
    fn maximize(&mut self, counts: impl Fn(&DataSet, &str) -> bool) {
        let view = self.view;
        for index in 0..self.sets.len() {
            let set = self.sets[index].set;
            let wanted = [Spread::Region, Spread::Site].map(|spread| {
                let members = view.nodes.keys().filter(|name| counts(set, name));
                (spread, members.filter_map(|name| view.domain(spread, name)).collect::<BTreeSet<_>>())
            });
            let score = |holders: &[&str]| {
                wanted.each_ref().map(|level| {
                    level
                        .1
                        .iter()
                        .filter(|domain| {
                            holders.iter().any(|name| view.domain(level.0, name) == Some(domain))
                        })
                        .count()
                })
            };
            // The fullest holder gives up its copy first.
            for from in self.by_fill().into_iter().rev() {
                if !self.is_movable(index, from) || self.moves.len() == MOVES_MAX {
                    continue;
                }
                let after = |to: &str| {
                    let holders = self.sets[index]
                        .holders
                        .iter()
                        .map(|name| if name == from { to } else { name.as_str() });
                    score(&holders.collect::<Vec<_>>())
                };
                // Of equal elements `max_by_key` returns the last, which is the emptiest pool.
                let targets = self.by_fill().into_iter().rev().filter(|to| self.fits(index, from, to));
                if let Some(to) = targets.max_by_key(|to| after(to)).filter(|to| after(to) > after(from)) {
                    self.apply(index, from, to);
                }
            }
        }
    }

    /// The pools, emptiest first.
    fn by_fill(&self) -> Vec<&'a str> {
        let mut names: Vec<&str> = self.pools.keys().copied().collect();
        names.sort_by(|a, b| self.pools[a].fill().total_cmp(&self.pools[b].fill()));
        names
    }

    /// Whether `from` holds a copy that has no move yet. No copy moves twice, which keeps the bytes moved close to the
    /// excess.
    fn is_movable(&self, index: usize, from: &str) -> bool {
        let Planned { set, holders } = &self.sets[index];
        self.pools[from].may_move && holders.iter().any(|name| name == from) && set.copy_at(from).is_some()
    }

    /// Whether the move satisfies the rule, whichever of the data set's other moves happen.
    fn fits(&self, index: usize, from: &str, to: &str) -> bool {
        let Planned { set, holders } = &self.sets[index];
        let domain = |name: &str| self.view.domain(set.policy.spread, name);
        // Another move may fail or come later, so both the old and the new holders' domains count as occupied.
        let mut others =
            set.copies.iter().map(|copy| &copy.holder).chain(holders).filter(|name| *name != from);
        self.pools[to].room >= set.rule.bytes
            && self.view.is_allowed(set, from, to)
            && domain(to).is_some()
            && others.all(|name| domain(name) != domain(to))
    }

    fn apply(&mut self, index: usize, from: &str, to: &str) {
        let Planned { set, holders } = &mut self.sets[index];
        let bytes = set.rule.bytes;
        holders.retain(|name| name != from);
        holders.push(to.to_owned());
        self.moves.push(Move { set: set.id.clone(), from: from.to_owned(), to: to.to_owned(), bytes });
        if let Some(pool) = self.pools.get_mut(from) {
            pool.used -= bytes as f64;
        }
        if let Some(pool) = self.pools.get_mut(to) {
            (pool.used, pool.room) = (pool.used + bytes as f64, pool.room - bytes);
        }
    }
}

/// Pools whose fill differs by no more than this are left alone.
const TOLERANCE: f64 = 0.03;
