//! The Bullshark commit rule: selects the committed leaders and orders their causal histories.
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Bullshark;
use super::messages::{Authors, OrderState, OrderedRound};
use super::vertices::leader;
use crate::core::{Core, mutant};
use crate::io::{Output, Reached, Stage};
use crate::types::ReplicaId;
use crate::wire::Wire;

impl Bullshark {
    pub(super) fn is_ordered(&self, round: u64, author: ReplicaId) -> bool {
        self.ordered.get(&round).is_some_and(|authors| Authors(*authors).contains(author))
    }

    /// Commits each leader that has `f + 1` supporters in the next round. Also commits the earlier leaders to which
    /// that leader has a path.
    pub(super) fn commit(&mut self, core: &mut Core) {
        // Every other round has a leader.
        let (first, end) = (self.committed.saturating_add(2), self.dag.highest_round());
        let led: Vec<u64> =
            self.dag.rounds_between(first, end).filter(|round| (round - first).is_multiple_of(2)).collect();
        for round in led {
            let author = leader(core, round);
            let enough = core.config.committee.one_correct() - usize::from(mutant!(core, CommitSupportSmall));
            let supported = self.dag.has(round, author) && self.dag.supporters(round, author) >= enough;
            if supported {
                self.commit_chain(core, round);
            }
        }
    }

    fn commit_chain(&mut self, core: &mut Core, round: u64) {
        let mut chain = alloc::vec![round];
        let mut current = (round, leader(core, round));
        let first = self.committed.saturating_add(2);
        let led =
            self.dag.rounds_between(first, round).rev().filter(|earlier| (round - earlier).is_multiple_of(2));
        for earlier in led.collect::<Vec<u64>>() {
            let candidate = (earlier, leader(core, earlier));
            let follows = self.dag.has(candidate.0, candidate.1)
                && (self.dag.has_path(current, candidate) || mutant!(core, LeaderPathUnchecked));
            if follows && !mutant!(core, LeadersSkipped) {
                chain.push(earlier);
                current = candidate;
            }
        }
        while let Some(round) = chain.pop() {
            if !self.order(core, round) {
                break;
            }
        }
        self.requeue_orphaned_batches(core);
    }

    /// Orders a leader's causal history by round and author, skipping vertices that are already ordered or too old.
    ///
    /// Returns false if part of the history is missing, which only disk corruption can cause. Skipping that part would
    /// diverge from the other replicas, so this replica orders nothing more until it restores a snapshot.
    fn order(&mut self, core: &mut Core, leader_round: u64) -> bool {
        let lowest = leader_round.saturating_sub(core.config.dag_rounds_kept) + 1;
        let mut reached = Authors(1 << leader(core, leader_round).0);
        let mut taken = Vec::new();
        for round in (lowest..=leader_round).rev() {
            let fresh: Vec<_> = reached.iter().filter(|author| !self.is_ordered(round, *author)).collect();
            reached = Authors::default();
            for author in fresh {
                let Some(vertex) = self.dag.get(round, author) else {
                    core.stats.conflicts += 1;
                    return false;
                };
                reached.0 |= vertex.header.parents.0;
                taken.push((round, author));
            }
        }
        taken.sort_unstable();
        for &(round, author) in &taken {
            *self.ordered.entry(round).or_default() |= 1 << author.0;
            self.pending.remove(&(round, author));
        }
        self.note_ordered(core, leader_round);
        let vertices = taken.iter().filter_map(|(round, author)| self.dag.get(*round, *author));
        let batches = vertices.flat_map(|vertex| vertex.header.batches.iter().cloned()).collect();
        self.committed = leader_round;
        self.position += 1;
        self.leaders.insert(self.position, leader_round);
        self.ordered = self.ordered.split_off(&lowest);
        let is_checkpoint = self.position.is_multiple_of(core.config.checkpoint_interval);
        let order_state = if is_checkpoint { self.order_state() } else { Vec::new() };
        core.order(self.position, batches, order_state);
        true
    }

    /// Reports the latency of this replica's newly ordered headers, and drops headers too old to be ordered.
    fn note_ordered(&mut self, core: &mut Core, leader_round: u64) {
        let me = core.config.me;
        let floor = leader_round.saturating_sub(core.config.dag_rounds_kept);
        let own_since = core::mem::take(&mut self.own_since);
        for (round, since) in own_since {
            if self.is_ordered(round, me) {
                let took = core.now - since;
                core.put(Output::Reached(Reached { stage: Stage::Certain, took }));
            } else if round > floor {
                self.own_since.insert(round, since);
            }
        }
    }

    fn order_state(&self) -> Vec<u8> {
        let ordered =
            self.ordered.iter().map(|(round, authors)| OrderedRound { round: *round, authors: *authors });
        OrderState { committed: self.committed, ordered: ordered.collect() }.encoded()
    }

    /// Returns this replica's batches to the mempool if no future leader can order their vertices.
    pub(super) fn requeue_orphaned_batches(&mut self, core: &mut Core) {
        let me = core.config.me;
        let floor = self.floor(core);
        let own = self.dag.above(floor).filter(|vertex| vertex.header.author == me);
        let pending = own.map(|vertex| &vertex.header);
        let pending =
            pending.chain(self.own.as_ref().filter(|own| own.header.round > floor).map(|own| &own.header));
        let proposed: BTreeSet<_> =
            pending.flat_map(|header| header.batches.iter().map(|batch| batch.name)).collect();
        core.mempool.requeue_unless(|name| proposed.contains(name));
        self.waiting.retain(|(round, _), _| *round > floor);
        self.pending = self.pending.split_off(&(floor + 1, ReplicaId(0)));
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;

    use super::*;
    use crate::bullshark::messages::{Header, Vertex};
    use crate::config::Config;
    use crate::crypto::{AcceptAllCrypto, Signature};
    use crate::mutation::Mutation;
    use crate::replica::Protocol;
    use crate::types::Digest;

    /// A DAG of five rounds and four members. Member 1 leads round 2 and member 2 leads round 4. Sets are bitmasks,
    /// with bit 0 for member 0.
    struct Graph {
        /// Parents of each vertex in round 3.
        third: [u128; 4],
        /// Parents of every vertex in round 4.
        fourth: u128,
        /// Vertices that one of the two replicas receives last.
        late: &'static [(u64, u16)],
        /// Leader rounds that both replicas must commit.
        committed: &'static [u64],
    }

    impl Graph {
        fn header(&self, round: u64, author: u16) -> Header {
            let parents = match round {
                1 => 0,
                3 => self.third[usize::from(author)],
                4 => self.fourth,
                _ => 0b1111,
            };
            Header { author: ReplicaId(author), round, batches: Vec::new(), parents: Authors(parents) }
        }
    }

    /// One vertex supports the first leader, and the second leader has no edge to that vertex.
    const LEFT_BEHIND: Graph = Graph {
        third: [0b1101, 0b0111, 0b1101, 0b1101],
        fourth: 0b1101,
        late: &[(2, 1), (3, 1)],
        committed: &[4],
    };
    /// Two vertices support the first leader, and the second leader has an edge to one of them.
    const FOLLOWED: Graph = Graph {
        third: [0b1111, 0b1111, 0b1101, 0b1101],
        fourth: 0b1110,
        late: &[(3, 0)],
        committed: &[2, 4],
    };
    /// Like `FOLLOWED`, but round 4 has too few parents to include either supporter, so its headers get no votes.
    const THIN: Graph = Graph { fourth: 0b1100, late: &[(3, 0), (3, 1)], committed: &[2], ..FOLLOWED };

    fn replica(mutation: Option<Mutation>) -> (Core, Bullshark) {
        let config = Config::new(ReplicaId(0), 4, Digest::default()).expect("valid");
        let mut core = Core::new(config, Box::new(AcceptAllCrypto), None);
        core.mutate(mutation);
        let bullshark = Bullshark::new(&mut core, &[]).expect("no records");
        (core, bullshark)
    }

    /// Whether members vote for the header, which makes it a vertex.
    fn is_voted_for(mutation: Option<Mutation>, header: &Header) -> bool {
        let (mut core, mut bullshark) = replica(mutation);
        bullshark.handle_header(&mut core, header.author, header.clone(), Signature([0; 64]));
        core.stats.refused == 0
    }

    /// The leader rounds that a replica commits, in order.
    fn committed(mutation: Option<Mutation>, graph: &Graph, late: &[(u64, u16)]) -> Vec<u64> {
        let (mut core, mut bullshark) = replica(mutation);
        let keys = (1..=5).flat_map(|round| (0..4).map(move |author| (round, author)));
        let (last, first): (Vec<_>, Vec<_>) = keys.partition(|key| late.contains(key));
        for (round, author) in first.into_iter().chain(last) {
            let header = graph.header(round, author);
            if is_voted_for(mutation, &header) {
                let certificate = AcceptAllCrypto::certificate(0..3);
                bullshark.handle_vertex(&mut core, Vertex { header, certificate });
                bullshark.commit(&mut core);
            }
        }
        bullshark.leaders.into_values().collect()
    }

    /// The simulation sweeps rarely generate the DAGs that expose these bugs.
    #[test]
    fn delivery_order_changes_committed_leaders_only_in_mutants() {
        let cases: [(&Graph, &[Mutation]); 3] = [
            (&LEFT_BEHIND, &[Mutation::CommitSupportSmall, Mutation::LeaderPathUnchecked]),
            (&FOLLOWED, &[Mutation::LeadersSkipped]),
            (&THIN, &[Mutation::ParentsUncounted]),
        ];
        for (graph, bugs) in cases {
            let both = |mutation| [&[][..], graph.late].map(|late| committed(mutation, graph, late));
            assert_eq!(both(None), [graph.committed, graph.committed]);
            for bug in bugs {
                let [in_time, late] = both(Some(*bug));
                assert_ne!(in_time, late, "{bug:?} was not detected");
            }
        }
    }
}
