//! Divides one direction of a node's link among its orders and plain transfers by capping their rates.
//!
//! A cap wastes capacity if the capped work does not share a bottleneck with the work that it should yield to, and a
//! node does not know its bottlenecks. The capacity is therefore measured, not forecast: the caps are lifted briefly in
//! every cycle, and they always offer later work the rate that earlier work does not use.
use std::collections::BTreeMap;

use super::{FLOOR_SHARE, Rank};

/// One order, or a group of plain transfers, that uses the link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Claim {
    /// Identifies the claim from one round to the next.
    pub key: u64,
    /// The claim's turn.
    pub rank: Rank,
    /// The rate since the last round, in bytes per second.
    pub rate: f64,
}

/// The state of one link's division. [`Divider::divide`] must be called once a second.
#[derive(Debug, Clone, Default)]
pub struct Divider {
    /// The position in the cycle.
    round: u32,
    /// The highest total rate in this cycle, as a mean of two rounds.
    capacity: f64,
    last_total: f64,
    claims: BTreeMap<u64, History>,
    /// For each claim that has recently used the link, the rounds since it last did.
    idle_rounds: BTreeMap<u64, u32>,
}

#[derive(Debug, Clone, Copy, Default)]
struct History {
    rate: f64,
    /// The rate that the claim is expected to want in the next round.
    demand: f64,
    cap: Option<f64>,
}

impl Divider {
    /// Returns the cap of each claim in bytes per second. The first in line is never capped, and neither is anything
    /// else if all claims that use the link have the same rank.
    pub fn divide(&mut self, claims: &[Claim]) -> Vec<Option<f64>> {
        let idle_rounds = |claim: &Claim| {
            let rounds = if claim.rate > 0.0 { 0 } else { self.idle_rounds.get(&claim.key)? + 1 };
            (rounds <= IDLE_ROUNDS_MAX).then_some((claim.key, rounds))
        };
        self.idle_rounds = claims.iter().filter_map(idle_rounds).collect();
        let active: Vec<Claim> =
            claims.iter().copied().filter(|it| self.idle_rounds.contains_key(&it.key)).collect();
        self.divide_among(&active);
        claims.iter().map(|claim| self.claims.get(&claim.key)?.cap).collect()
    }

    fn divide_among(&mut self, claims: &[Claim]) {
        let is_contested = claims.windows(2).any(|pair| pair[0].rank != pair[1].rank);
        let total: f64 = claims.iter().map(|claim| claim.rate).sum();
        let last_total = std::mem::replace(&mut self.last_total, total);
        let mean = f64::midpoint(total, last_total);
        let has_new_claim = claims.iter().any(|claim| !self.claims.contains_key(&claim.key));
        self.round = match self.round {
            _ if !is_contested => 0,
            // The link is not full while the total still grows.
            OPEN_ROUNDS if total > GROWTH * last_total => OPEN_ROUNDS,
            // A new claim may have capacity that the others do not share.
            round if has_new_claim && round > CYCLE_ROUNDS / 3 => 1,
            round => round % CYCLE_ROUNDS + 1,
        };
        self.capacity = if self.round == OPEN_ROUNDS + 1 { mean } else { self.capacity.max(mean) };
        let before = std::mem::take(&mut self.claims);
        let is_open = self.round <= OPEN_ROUNDS;
        let mut histories: Vec<History> =
            claims.iter().map(|claim| before.get(&claim.key).copied().unwrap_or_default()).collect();
        for (history, claim) in histories.iter_mut().zip(claims) {
            let growing = claim.rate + (claim.rate - history.rate).clamp(0.0, claim.rate / 2.0);
            // Without caps, a claim's rate shows its share under TCP and not its demand.
            let kept = if self.round <= OPEN_ROUNDS + 1 && is_contested { 1.0 } else { DEMAND_DECAY };
            history.demand = growing.max(claim.rate + kept * (history.demand - claim.rate));
            history.rate = claim.rate;
        }
        let caps = if is_open { vec![None; claims.len()] } else { self.caps(claims, &histories) };
        for ((claim, history), &cap) in claims.iter().zip(histories).zip(&caps) {
            self.claims.insert(claim.key, History { cap, ..history });
        }
    }

    fn caps(&self, claims: &[Claim], histories: &[History]) -> Vec<Option<f64>> {
        let mut line: Vec<usize> = (0..claims.len()).collect();
        line.sort_by_key(|&claim| claims[claim].rank);
        let promised = line.partition_point(|&claim| matches!(claims[claim].rank, Rank::Promised { .. }));
        let (promised, shared) = line.split_at(promised);
        let floor = if shared.is_empty() { 0.0 } else { FLOOR_SHARE * self.capacity };
        let mut caps = vec![None; claims.len()];
        let mut free = (1.0 - HEADROOM_SHARE) * self.capacity - floor;
        for (position, &claim) in promised.iter().enumerate() {
            caps[claim] = (position > 0).then_some(free.max(0.0));
            free -= histories[claim].demand;
        }
        let weight = |claim: usize| claims[claim].rank.weight();
        let level = water_level(free.max(0.0) + floor, shared, &weight, histories);
        let weights = || shared.iter().map(|&claim| weight(claim));
        let (lowest, highest) = (weights().fold(f64::INFINITY, f64::min), weights().fold(0.0, f64::max));
        let lowest_floor = floor / weights().filter(|&other| other == lowest).count() as f64;
        for &claim in shared.iter().filter(|&&claim| !promised.is_empty() || weight(claim) < highest) {
            let least = if weight(claim) == lowest { lowest_floor } else { 0.0 };
            caps[claim] = Some((level * weight(claim)).max(least));
        }
        caps.into_iter().map(|cap| cap.map(|cap: f64| cap.max(CAP_MIN_BYTES_PER_S))).collect()
    }
}

/// The rate per unit of weight in a weighted max-min division of `free`. A claim that reaches its cap is taken to want
/// any rate. If every claim wants less than its share, each may take all that the others leave.
fn water_level(
    mut free: f64,
    shared: &[usize],
    weight: &impl Fn(usize) -> f64,
    histories: &[History],
) -> f64 {
    let wanted = |claim: usize| match histories[claim] {
        History { rate, cap: Some(cap), .. } if rate >= AT_CAP_SHARE * cap => f64::INFINITY,
        History { demand, .. } => demand,
    };
    let mut line = shared.to_vec();
    line.sort_by(|&a, &b| (wanted(a) / weight(a)).total_cmp(&(wanted(b) / weight(b))));
    let mut weights: f64 = line.iter().map(|&claim| weight(claim)).sum();
    let mut level = 0.0;
    for claim in line {
        level = free / weights;
        if wanted(claim) >= level * weight(claim) {
            break;
        }
        free -= wanted(claim);
        weights -= weight(claim);
    }
    level
}

const CYCLE_ROUNDS: u32 = 30;
const OPEN_ROUNDS: u32 = 2;
const GROWTH: f64 = 1.15;
const IDLE_ROUNDS_MAX: u32 = 10;
/// This share of the capacity is withheld from later claims, so that an earlier one can show that it wants more.
const HEADROOM_SHARE: f64 = 0.05;
/// The part of an unused demand that remains after a round.
const DEMAND_DECAY: f64 = 0.7;
const AT_CAP_SHARE: f64 = 0.85;
/// A capped order still makes enough progress that its partners do not time out.
const CAP_MIN_BYTES_PER_S: f64 = 16_384.0;
