//! The named results of one run, and their targets.
use super::statistics::median;

/// The cells of one row. The first statistic is the main result, by which DWCP is compared with its last release.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stats {
    pub(super) all: Vec<Stat>,
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Stat {
    pub(super) column: String,
    /// NaN if it was not measured.
    pub(super) value: f64,
    /// The machine did not keep up while this was measured.
    pub(super) is_void: bool,
    pub(super) target: Option<Target>,
}

/// The worst acceptable value of a statistic. It applies only to the programs under test.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    floor: f64,
    is_minimum: bool,
    goal: Option<f64>,
    is_required: bool,
}

/// Begins a row with its main result.
pub(crate) fn stat(column: &str, value: f64) -> Stats {
    Stats::default().and(column, value)
}

pub(crate) const fn at_least(floor: f64) -> Target {
    Target { floor, is_minimum: true, goal: None, is_required: false }
}

pub(crate) const fn at_most(floor: f64) -> Target {
    Target { is_minimum: false, ..at_least(floor) }
}

impl Stats {
    pub(crate) fn and(mut self, column: &str, value: f64) -> Self {
        self.all.push(Stat { column: column.to_owned(), value, is_void: false, target: None });
        self
    }

    /// Adds the sum of the statistic `base` and `addend`. The sum is void if `base` is.
    pub(crate) fn and_sum(mut self, column: &str, base: &str, addend: f64) -> Self {
        let is_void = self.find(base).is_some_and(|stat| stat.is_void);
        let value = self.value(base) + addend;
        self.all.push(Stat { column: column.to_owned(), value, is_void, target: None });
        self
    }

    /// Sets the target of the last statistic.
    pub(crate) fn target(mut self, target: impl Into<Option<Target>>) -> Self {
        self.all.last_mut().expect("a target follows its stat").target = target.into();
        self
    }

    pub(crate) fn note(mut self, text: impl Into<String>) -> Self {
        self.notes.push(text.into());
        self
    }

    /// If there is a reason, this marks the statistics so far as void. Later ones hold even on an overloaded machine.
    pub(crate) fn void(mut self, reason: Option<String>) -> Self {
        self.all.iter_mut().for_each(|stat| stat.is_void |= reason.is_some());
        self.notes.extend(reason);
        self
    }

    /// Appends the statistics and notes of `more`.
    pub(crate) fn join(mut self, more: Self) -> Self {
        self.all.extend(more.all);
        self.notes.extend(more.notes);
        self
    }

    /// NaN if there is no such column.
    pub(crate) fn value(&self, column: &str) -> f64 {
        self.find(column).map_or(f64::NAN, |stat| stat.value)
    }

    pub(super) fn find(&self, column: &str) -> Option<&Stat> {
        self.all.iter().find(|stat| stat.column == column)
    }

    /// The median of each statistic, with the notes of the last round. Void rounds count only if no round is valid.
    pub(super) fn medians(rounds: &[Self]) -> Self {
        let mut medians = rounds.last().cloned().unwrap_or_default();
        for result in &mut medians.all {
            let samples: Vec<&Stat> = rounds.iter().filter_map(|round| round.find(&result.column)).collect();
            result.is_void = samples.iter().all(|sample| sample.is_void);
            let counted = samples.iter().filter(|sample| sample.is_void == result.is_void);
            result.value =
                median(counted.map(|sample| sample.value).filter(|value| !value.is_nan()).collect());
        }
        medians
    }
}

impl Stat {
    pub(super) fn misses_required_target(&self) -> bool {
        !self.is_void && self.target.is_some_and(|target| target.is_required && !target.is_met_by(self.value))
    }

    pub(super) fn keep_only_required_limit(&mut self) {
        let required = self.target.filter(|target| target.is_required);
        self.target = required.map(|target| Target { goal: None, ..target });
    }

    /// The value, followed by its target.
    pub(super) fn text(&self) -> String {
        let value = number(self.value) + if self.is_void { "\\*" } else { "" };
        let Some(target) = self.target else { return value };
        let verdict = if self.is_void || target.is_met_by(self.value) { "" } else { "MISSES " };
        let sign = if target.is_minimum { '≥' } else { '≤' };
        let goal = target.goal.map(|goal| format!(", goal {goal}")).unwrap_or_default();
        format!("{value} ({verdict}{sign} {}{goal})", (target.floor * 1e3).round() / 1e3)
    }
}

impl Target {
    pub(crate) const fn goal(self, goal: f64) -> Self {
        Self { goal: Some(goal), ..self }
    }

    /// Makes a miss fail the benchmark.
    pub(crate) const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// NaN meets no target.
    pub(crate) fn is_met_by(self, value: f64) -> bool {
        if self.is_minimum { value >= self.floor } else { value <= self.floor }
    }
}

fn number(value: f64) -> String {
    let decimals = match value.abs() {
        size if size.is_nan() => return "-".to_owned(),
        size if size.fract() == 0.0 => 0,
        ..0.01 => 5,
        ..10.0 => 3,
        ..1000.0 => 1,
        _ => 0,
    };
    format!("{value:.decimals$}")
}
