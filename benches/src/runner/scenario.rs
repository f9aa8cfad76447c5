//! One piece of work, and the contenders that do it: DWCP, its last release and its rivals.
//!
//! The contenders run in turn, round after round. Ratios are taken within a round, so that a change in the machine's
//! speed affects both sides alike.
use std::rc::Rc;
use std::time::Instant;

use anyhow::Result;

use super::stats::Stat;
use super::table::{Role, Row, Status};
use super::{Build, Stats, Target, setting};

#[must_use]
pub(crate) struct Scenario<'a> {
    name: String,
    rounds: u64,
    warms_up: bool,
    alternates: bool,
    contenders: Vec<Contender<'a>>,
    comparisons: Vec<Comparison>,
}

/// The rows of a measured scenario.
pub(crate) struct Outcome {
    pub(super) rows: Vec<Row>,
}

struct Contender<'a> {
    label: String,
    role: Role,
    run: Work<'a>,
    rounds: Vec<Stats>,
    /// Why it takes no further part.
    ended: Option<Status>,
}

type Work<'a> = Box<dyn FnMut(&Build) -> Result<Stats> + 'a>;

/// A column that relates a statistic to the same statistic of other contenders.
struct Comparison {
    column: &'static str,
    stat: &'static str,
    base: &'static str,
    is_speed: bool,
    /// Each target, after the start of the labels to which it applies.
    targets: Vec<(&'static str, Target)>,
}

impl<'a> Scenario<'a> {
    /// As the base of a comparison, this selects the best of all rivals.
    pub(crate) const RIVALS: &'static str = "";

    /// A scenario with one round.
    pub(crate) fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            rounds: 1,
            warms_up: false,
            alternates: false,
            contenders: Vec::new(),
            comparisons: Vec::new(),
        }
    }

    /// Sets the number of rounds, which `DWCP_BENCH_ROUNDS` overrides.
    pub(crate) fn rounds(self, default: u64) -> Self {
        self.fixed_rounds(setting("DWCP_BENCH_ROUNDS", default).max(1))
    }

    pub(crate) fn fixed_rounds(self, rounds: u64) -> Self {
        Self { rounds, ..self }
    }

    /// Adds a first round that warms the caches and does not count.
    pub(crate) fn warm_up(self) -> Self {
        Self { warms_up: true, ..self }
    }

    /// Reverses the order of all contenders in every other round.
    pub(crate) fn alternating(self) -> Self {
        Self { alternates: true, ..self }
    }

    /// Adds DWCP's programs, and those of the last release.
    pub(crate) fn dwcp(self, label: &str, run: impl Fn(&Build) -> Result<Stats> + 'a) -> Self {
        self.dwcp_with(label, |build| Ok(build.clone()), move |build| run(build))
    }

    /// Like [`Self::dwcp`], with nodes or other state that each build keeps for all rounds.
    pub(crate) fn dwcp_with<T: 'a>(
        mut self,
        label: &str,
        start: impl Fn(&Build) -> Result<T> + 'a,
        run: impl Fn(&mut T) -> Result<Stats> + 'a,
    ) -> Self {
        let shared = Rc::new(move |build: &Build, state: &mut Option<T>| match state {
            Some(state) => run(state),
            None => run(state.insert(start(build)?)),
        });
        for role in [Role::Ours, Role::Release] {
            let shared = Rc::clone(&shared);
            let mut state = None;
            self = self.contender(label, role, Box::new(move |build| shared(build, &mut state)));
        }
        self
    }

    /// Adds DWCP without the last release, for example because the code is linked into this program.
    pub(crate) fn own(self, label: &str, mut run: impl FnMut() -> Result<Stats> + 'a) -> Self {
        self.contender(label, Role::Ours, Box::new(move |_| run()))
    }

    /// Adds another tool. Its failure is shown, but does not fail the benchmark.
    pub(crate) fn rival(self, label: &str, mut run: impl FnMut() -> Result<Stats> + 'a) -> Self {
        self.contender(label, Role::Rival, Box::new(move |_| run()))
    }

    /// Adds a column that divides `stat` by its highest value among the contenders whose label starts with `base`.
    pub(crate) fn ratio(mut self, column: &'static str, stat: &'static str, base: &'static str) -> Self {
        self.comparisons.push(Comparison { column, stat, base, is_speed: false, targets: Vec::new() });
        self
    }

    /// Adds a column that divides the shortest time among those contenders by the time `stat`.
    pub(crate) fn speed(mut self, column: &'static str, stat: &'static str, base: &'static str) -> Self {
        self.comparisons.push(Comparison { column, stat, base, is_speed: true, targets: Vec::new() });
        self
    }

    /// Sets the target of the last ratio or speed.
    pub(crate) fn target(self, target: impl Into<Option<Target>>) -> Self {
        self.target_of("", target)
    }

    /// Like [`Self::target`], for the contenders whose label starts with `label`.
    pub(crate) fn target_of(mut self, label: &'static str, target: impl Into<Option<Target>>) -> Self {
        let comparison = self.comparisons.last_mut().expect("a target follows its comparison");
        comparison.targets.extend(target.into().map(|target| (label, target)));
        self
    }

    fn contender(mut self, label: &str, role: Role, run: Work<'a>) -> Self {
        self.contenders.push(Contender {
            label: label.to_owned(),
            role,
            run,
            rounds: Vec::new(),
            ended: None,
        });
        self
    }

    pub(super) fn measure(mut self, current: &Build, release: Option<&Build>) -> Outcome {
        self.contenders.retain(|contender| contender.role != Role::Release || release.is_some());
        if self.warms_up {
            self.run_round(0, current, release);
            self.contenders.iter_mut().for_each(|contender| contender.rounds.clear());
        }
        (0..self.rounds).for_each(|round| self.run_round(round, current, release));
        Outcome { rows: self.contenders.iter().map(|contender| self.row(contender)).collect() }
    }

    fn run_round(&mut self, round: u64, current: &Build, release: Option<&Build>) {
        for index in self.order(round) {
            let contender = &mut self.contenders[index];
            if contender.ended.is_some() {
                continue;
            }
            let label = format!("{}, {}", self.name, contender.role.label(&contender.label));
            let started = Instant::now();
            match (contender.run)(release.filter(|_| contender.role == Role::Release).unwrap_or(current)) {
                Ok(stats) => {
                    // The table appears only at the end, so long runs report their progress.
                    if started.elapsed().as_secs() > 0
                        && let Some(main) = stats.all.first()
                    {
                        eprintln!("{label}: {} = {:.3}", main.column, main.value);
                    }
                    contender.rounds.push(stats);
                }
                Err(error) => contender.ended = Some(Status::from_error(&label, &error)),
            }
        }
    }

    /// A run inherits the caches and files of the previous one, so the two builds take turns at running first.
    fn order(&self, round: u64) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.contenders.len()).collect();
        if round.is_multiple_of(2) {
            return order;
        }
        if self.alternates {
            order.reverse();
            return order;
        }
        for index in (0..order.len()).filter(|&index| self.contenders[index].role == Role::Release) {
            order.swap(index - 1, index);
        }
        order
    }

    fn row(&self, contender: &Contender<'_>) -> Row {
        let status = contender.ended.clone().unwrap_or_else(|| {
            let rounds: Vec<Stats> =
                (0..contender.rounds.len()).map(|round| self.compared(contender, round)).collect();
            Status::Measured(Stats::medians(&rounds))
        });
        Row { scenario: self.name.clone(), contender: contender.label.clone(), role: contender.role, status }
    }

    /// A contender's statistics in one round, followed by its ratios.
    fn compared(&self, own: &Contender<'_>, round: usize) -> Stats {
        let mut stats = own.rounds[round].clone();
        stats.all.extend(
            self.comparisons.iter().filter_map(|comparison| comparison.of(own, &self.contenders, round)),
        );
        if own.role != Role::Ours {
            stats.all.iter_mut().for_each(|stat| stat.target = None);
            return stats;
        }
        let release =
            self.contenders.iter().find(|other| other.role == Role::Release && other.label == own.label);
        for (index, ours) in own.rounds[round].all.iter().enumerate() {
            let is_compared = index == 0 || ours.column == "CPU s";
            let theirs =
                release.filter(|_| is_compared).and_then(|release| release.stat(round, &ours.column));
            stats
                .all
                .extend(theirs.map(|theirs| quotient(&format!("{} / release", ours.column), ours, theirs)));
        }
        stats
    }
}

impl Contender<'_> {
    /// A contender that has failed has no statistics, not even those of earlier rounds.
    fn stat(&self, round: usize, column: &str) -> Option<&Stat> {
        self.rounds.get(round).filter(|_| self.ended.is_none())?.find(column)
    }
}

impl Comparison {
    fn of(&self, own: &Contender<'_>, all: &[Contender<'_>], round: usize) -> Option<Stat> {
        let ours = own.stat(round, self.stat)?;
        let bases: Vec<_> = all.iter().filter(|other| self.is_base(other, own)).collect();
        if bases.is_empty() {
            return None;
        }
        let candidates = bases.iter().filter_map(|base| base.stat(round, self.stat));
        let by_value = |one: &&Stat, other: &&Stat| one.value.total_cmp(&other.value);
        // If the base has failed, the result is NaN, so that a required target is missed.
        let missing = Stat { value: f64::NAN, ..ours.clone() };
        let result = if self.is_speed {
            quotient(self.column, candidates.min_by(by_value).unwrap_or(&missing), ours)
        } else {
            quotient(self.column, ours, candidates.max_by(by_value).unwrap_or(&missing))
        };
        let target =
            self.targets.iter().find(|(label, _)| own.label.starts_with(label) && !self.is_base(own, own));
        Some(Stat { target: target.map(|(_, target)| *target), ..result })
    }

    fn is_base(&self, other: &Contender<'_>, own: &Contender<'_>) -> bool {
        if matches!(other.ended, Some(Status::Skipped(_))) || !other.label.starts_with(self.base) {
            return false;
        }
        // A variant of DWCP is compared with the variants of the same build.
        let is_same_build = (other.role == Role::Release) == (own.role == Role::Release);
        other.role == Role::Rival || self.base != Scenario::RIVALS && is_same_build
    }
}

fn quotient(column: &str, dividend: &Stat, divisor: &Stat) -> Stat {
    let is_void = dividend.is_void || divisor.is_void;
    Stat { column: column.to_owned(), value: dividend.value / divisor.value, is_void, target: None }
}

impl Outcome {
    /// The median of a statistic; NaN if it is missing. The release's rows are not searched.
    pub(crate) fn value(&self, contender: &str, column: &str) -> f64 {
        self.find(contender, column).map_or(f64::NAN, |stat| stat.value)
    }

    /// Like [`Self::value`], but `None` if the statistic is missing or void.
    pub(crate) fn valid(&self, contender: &str, column: &str) -> Option<f64> {
        self.find(contender, column)
            .filter(|stat| !stat.is_void && !stat.value.is_nan())
            .map(|stat| stat.value)
    }

    fn find(&self, contender: &str, column: &str) -> Option<&Stat> {
        let row = self.rows.iter().find(|row| row.contender == contender && row.role != Role::Release)?;
        row.stats().iter().find(|stat| stat.column == column)
    }
}

/// Lets a slow rival run only in the first round. The later rounds are compared with that result.
pub(crate) fn once(mut run: impl FnMut() -> Result<Stats>) -> impl FnMut() -> Result<Stats> {
    let mut first: Option<Stats> = None;
    move || match &first {
        Some(stats) => Ok(stats.clone()),
        None => Ok(first.insert(run()?).clone()),
    }
}
