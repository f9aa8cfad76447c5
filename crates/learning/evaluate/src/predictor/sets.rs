//! Groups scored traces into the sets of the report, and computes their rows.
use std::collections::BTreeMap;

use super::{
    baselines::AVERAGES,
    changes::Changes,
    replay::{IntervalSums, Sums},
};
use crate::{
    report::{Gain, ITEMS_MIN, Row, Set},
    traces::Trace,
};

/// A long trace gets longer blocks, so that it has at most this many.
const BLOCKS_MAX: usize = 30;

/// The result for one trace.
pub(super) struct Scored<'a> {
    pub(super) trace: &'a Trace,
    pub(super) sums: Sums,
    /// The sums so far, at the end of each block of consecutive forecasts.
    pub(super) block_ends: Vec<Sums>,
    pub(super) changes: Option<Changes>,
}

/// `all`, then each folder or archive, each followed by its subfolders if it has several. `scored` is sorted by set.
pub(super) fn summarise(scored: &[Scored<'_>], seed: u64) -> Vec<Set> {
    let set = |name: &str, members: &[&Scored<'_>]| Members { members, seed }.set(name);
    let all: Vec<&Scored<'_>> = scored.iter().collect();
    let mut sets = Vec::from_iter((!all.is_empty()).then(|| set("all", &all)));
    for members in all.chunk_by(|a, b| a.trace.set == b.trace.set) {
        let name = &members[0].trace.set;
        sets.push(set(name, members));
        sets.extend(subfolders(members).iter().map(|(folder, part)| set(&format!("{name}/{folder}"), part)));
    }
    sets
}

/// Groups the members by the first folder in which their paths differ.
fn subfolders<'a, 'b>(members: &[&'a Scored<'b>]) -> BTreeMap<&'b str, Vec<&'a Scored<'b>>> {
    let folder =
        |member: &Scored<'b>, depth: usize| member.trace.name.rsplit_once('/')?.0.split('/').nth(depth);
    let is_shared = |&depth: &usize| {
        let first = folder(members[0], depth);
        first.is_some() && members.iter().all(|member| folder(member, depth) == first)
    };
    let depth = (0..).take_while(is_shared).count();
    let mut parts: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for &member in members {
        if let Some(name) = folder(member, depth) {
            parts.entry(name).or_default().push(member);
        }
    }
    parts
}

struct Members<'a> {
    members: &'a [&'a Scored<'a>],
    seed: u64,
}

impl Members<'_> {
    fn set(&self, name: &str) -> Set {
        let wape = |average: usize| self.mean(|sums| sums.averages[average] / sums.actual);
        let best = (0..AVERAGES).min_by(|&a, &b| wape(a).total_cmp(&wape(b))).unwrap_or_default();
        let share = |count: fn(&Sums) -> usize| self.mean(|sums| count(sums) as f64 / sums.forecasts as f64);
        let mut model = self.interval_row("model", |sums| sums.model);
        model.scores.insert("fallback_share", share(|sums| sums.fallbacks));
        let mut gated = self.interval_row("gated", |sums| sums.gated);
        gated.scores.insert("model_share", share(|sums| sums.promoted));
        let rows = vec![
            self.row("last_value", |sums| sums.last_value),
            self.row("best_average", |sums| sums.averages[best]),
            self.interval_row("heuristic", |sums| sums.heuristic),
            self.row("lstm_only", |sums| sums.lstm),
            model,
            gated,
        ];
        Set { name: name.to_owned(), items: self.members.len(), rows }
    }

    fn row(&self, name: &'static str, error: impl Fn(&Sums) -> f64) -> Row {
        let improvements = self.improvements(|sums| sums.heuristic.error - error(sums));
        let gain = if name == "heuristic" { None } else { Gain::bootstrap("wape", &improvements, self.seed) };
        Row { name, scores: BTreeMap::from([("wape", self.mean(|sums| error(sums) / sums.actual))]), gain }
    }

    /// The items of the bootstrap, whose mean is the gain in WAPE. They are the traces if there are enough of them, and
    /// otherwise blocks of time, because a node with one peer exports only one trace.
    fn improvements(&self, saved: impl Fn(&Sums) -> f64) -> Vec<f64> {
        let blocks_max = if self.members.len() < ITEMS_MIN { BLOCKS_MAX } else { 1 };
        let mut parts = Vec::new();
        for member in self.members {
            let stride = member.block_ends.len().div_ceil(blocks_max).max(1);
            // The last block also takes the forecasts that fill no block.
            let blocks = (member.block_ends.len() / stride).max(1);
            let inner_ends = (1..blocks).map(|block| &member.block_ends[block * stride - 1]);
            let mut before = 0.0;
            for end in inner_ends.chain([&member.sums]) {
                parts.push((saved(end) - before) / member.sums.actual);
                before = saved(end);
            }
        }
        let scale = parts.len() as f64 / self.members.len() as f64;
        parts.into_iter().map(|part| part * scale).collect()
    }

    fn interval_row(&self, name: &'static str, rule: fn(&Sums) -> IntervalSums) -> Row {
        let mut row = self.row(name, |sums| rule(sums).error);
        row.scores.insert("coverage", self.mean(|sums| rule(sums).covered as f64 / sums.forecasts as f64));
        row.scores.insert("interval_width", self.mean(|sums| rule(sums).width / sums.actual));
        row.scores.extend(self.f1().map(|f1| ("f1", f1)));
        row
    }

    /// The F1 score over the change points of all labelled traces. All sources share one detector.
    fn f1(&self) -> Option<f64> {
        let changes = || self.members.iter().filter_map(|member| member.changes);
        let total: usize = changes().map(|changes| changes.labelled + changes.detected).sum();
        let matched: usize = changes().map(|changes| changes.matched).sum();
        (total > 0).then(|| 2.0 * matched as f64 / total as f64)
    }

    fn mean(&self, score: impl Fn(&Sums) -> f64) -> f64 {
        self.members.iter().map(|member| score(&member.sums)).sum::<f64>() / self.members.len() as f64
    }
}
