//! The score of a simulation.

use std::iter::Sum;

/// The deadlines that were met or missed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The sum of the class weights of the deadlines that were met.
    pub weight_met: f64,
    /// The same for the deadlines that were missed.
    pub weight_missed: f64,
    /// The number of deadlines that were met or missed.
    pub deadlines: u32,
    /// How many of those were promised.
    pub promises: u32,
    /// How many promises were kept.
    pub promises_kept: u32,
    /// The time for which the links could have carried what caps kept them from carrying.
    pub idle_s: f64,
}

impl Outcome {
    /// The weighted share of deadlines met, or 1 if there were none.
    pub fn deadlines_met(&self) -> f64 {
        let total = self.weight_met + self.weight_missed;
        if total > 0.0 { self.weight_met / total } else { 1.0 }
    }

    /// What training minimises: the weight of the missed deadlines, with penalties for broken promises and idle links.
    pub fn cost(&self) -> f64 {
        let broken = f64::from(self.promises - self.promises_kept);
        self.weight_missed + BROKEN_PROMISE_COST * broken + IDLE_COST_PER_S * self.idle_s
    }
}

impl Sum for Outcome {
    fn sum<I: Iterator<Item = Self>>(outcomes: I) -> Self {
        outcomes.fold(Self::default(), |a, b| Self {
            weight_met: a.weight_met + b.weight_met,
            weight_missed: a.weight_missed + b.weight_missed,
            deadlines: a.deadlines + b.deadlines,
            promises: a.promises + b.promises,
            promises_kept: a.promises_kept + b.promises_kept,
            idle_s: a.idle_s + b.idle_s,
        })
    }
}

/// In class weights. An average job has a weight of 4, and needs the link for about two minutes.
const BROKEN_PROMISE_COST: f64 = 2.0;
const IDLE_COST_PER_S: f64 = 1.0 / 60.0;
