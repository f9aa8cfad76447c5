//! The simulated network: delay, loss, duplication, and one-way or two-way partitions.
use dwcp_consensus::{MILLISECOND, ReplicaId, Time};

use crate::rng::Rng;
use crate::scenario::{SECOND, Scenario};

pub(crate) struct Network {
    delay_min: Time,
    delay_max: Time,
    dropped: u64,
    duplicated: u64,
    stragglers: u64,
    /// For each sender, a bitmask of the unreachable receivers.
    cut: Vec<u128>,
}

impl Network {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self {
            delay_min: scenario.delay_min,
            delay_max: scenario.delay_max,
            dropped: scenario.dropped,
            duplicated: scenario.duplicated,
            stragglers: scenario.stragglers,
            cut: vec![0; usize::from(scenario.replicas)],
        }
    }

    /// The delay of each delivered copy of a message. Empty if the message is lost.
    pub(crate) fn delays(&self, from: ReplicaId, to: ReplicaId, rng: &mut Rng) -> Vec<Time> {
        if self.cut[usize::from(from.0)] & (1 << to.0) != 0 || rng.chance(self.dropped) {
            return Vec::new();
        }
        let copies = if rng.chance(self.duplicated) { 2 } else { 1 };
        let delays = (0..copies).map(|_| {
            let straggles = if rng.chance(self.stragglers) { rng.below(1000) * MILLISECOND } else { 0 };
            rng.between(self.delay_min, self.delay_max) + straggles
        });
        delays.collect()
    }

    /// Draws new partitions: none, one isolated replica, two groups, or random links.
    pub(crate) fn cut(&mut self, scenario: &Scenario, rng: &mut Rng) {
        let replicas = usize::from(scenario.replicas);
        self.cut.fill(0);
        let group = match rng.below(4) {
            0 => return,
            1 => 1 << rng.below(replicas as u64),
            2 => u128::from(rng.next_u64()),
            _ => {
                self.cut.iter_mut().for_each(|cut| *cut = u128::from(rng.next_u64() & rng.next_u64()));
                return;
            }
        };
        for (from, cut) in self.cut.iter_mut().enumerate() {
            let inside = group & (1 << from) != 0;
            *cut = match (inside, scenario.cuts_one_way) {
                (true, _) => !group,
                (false, false) => group,
                (false, true) => 0,
            };
        }
    }

    /// Heals the network: no more loss, duplication or long delays.
    pub(crate) fn calm(&mut self) {
        self.cut.fill(0);
        (self.dropped, self.duplicated, self.stragglers) = (0, 0, 0);
        assert!(self.delay_max < SECOND);
    }
}
