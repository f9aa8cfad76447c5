//! Committee selection. Members are drawn at random, weighted by trust, so that a period of good behaviour cannot win a
//! permanent seat. A third of the seats go to members outside the current committee.
use alloc::vec::Vec;

use crate::types::{Digest, ReplicaId, domain};
use crate::wire::Wire;

/// A member that is eligible for the committee.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) member: ReplicaId,
    pub(super) trust: u64,
    /// At least `f + 1` committee members rated it negatively.
    pub(super) is_failing: bool,
    /// It is in the current committee.
    pub(super) is_incumbent: bool,
}

/// Draws up to `seats` members and returns them in leader order, most trusted first. A failing member is chosen only if
/// there are not enough others.
pub(super) fn draw(mut candidates: Vec<Candidate>, seats: usize, seed: &Digest) -> Vec<ReplicaId> {
    candidates.sort_by_key(|candidate| (candidate.is_failing, !candidate.trust, candidate.member));
    let seats = seats.min(candidates.len());
    let wanted = candidates.iter().filter(|candidate| !candidate.is_failing).count();
    let mut rng = SeededRng { seed: *seed, drawn: 0 };
    let (mut fresh, mut known): (Vec<_>, Vec<_>) =
        candidates.into_iter().take(wanted.max(seats)).partition(|candidate| !candidate.is_incumbent);
    fresh.truncate(seats);
    known.truncate(seats);
    let mut chosen = rng.draw(&mut fresh, seats.div_ceil(3));
    let rest = seats - chosen.len();
    chosen.extend(rng.draw(&mut known, rest));
    let rest = seats - chosen.len();
    chosen.extend(rng.draw(&mut fresh, rest));
    chosen.sort_by_key(|candidate| (candidate.is_failing, !candidate.trust, candidate.member));
    chosen.into_iter().map(|candidate| candidate.member).collect()
}

/// A deterministic random number generator.
struct SeededRng {
    seed: Digest,
    drawn: u64,
}

impl SeededRng {
    fn next(&mut self) -> u64 {
        self.drawn += 1;
        let mut bytes = self.seed.encoded();
        self.drawn.write(&mut bytes);
        let [a, b, c, d, e, f, g, h, ..] = Digest::of(domain::LOTTERY, &bytes).0;
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }

    /// Removes and returns up to `count` candidates, each drawn with a probability proportional to its trust.
    fn draw(&mut self, candidates: &mut Vec<Candidate>, count: usize) -> Vec<Candidate> {
        let share = |candidate: &Candidate| candidate.trust.max(1);
        let mut drawn = Vec::new();
        while drawn.len() < count && !candidates.is_empty() {
            let mut lot = self.next() % candidates.iter().map(share).sum::<u64>();
            let hit = candidates.iter().position(|candidate| {
                let hit = lot < share(candidate);
                lot = lot.saturating_sub(share(candidate));
                hit
            });
            drawn.push(candidates.remove(hit.unwrap_or(0)));
        }
        drawn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(count: u16, change: impl Fn(&mut Candidate)) -> Vec<Candidate> {
        let one = |number| {
            let mut one = Candidate {
                member: ReplicaId(number),
                trust: 10,
                is_failing: false,
                is_incumbent: number < 10,
            };
            change(&mut one);
            one
        };
        (0..count).map(one).collect()
    }

    #[test]
    fn a_third_of_the_seats_go_to_new_members() {
        for seed in 0..100 {
            let drawn = draw(candidates(30, |_| {}), 10, &Digest([seed; 32]));
            assert_eq!(drawn.len(), 10);
            assert_eq!(drawn.iter().filter(|member| member.0 >= 10).count(), 4, "{drawn:?}");
        }
    }

    #[test]
    fn failing_member_is_chosen_only_as_a_last_resort() {
        let failing = |candidate: &mut Candidate| candidate.is_failing = candidate.member.0 == 3;
        for seed in 0..100 {
            let drawn = draw(candidates(12, failing), 10, &Digest([seed; 32]));
            assert!(drawn.len() == 10 && !drawn.contains(&ReplicaId(3)), "{drawn:?}");
            assert_eq!(draw(candidates(10, failing), 10, &Digest([seed; 32])).last(), Some(&ReplicaId(3)));
        }
    }

    #[test]
    fn trusted_members_are_drawn_more_often() {
        let rich = |candidate: &mut Candidate| {
            candidate.trust = if candidate.member.0.is_multiple_of(2) { 30 } else { 10 }
        };
        let seeds = (0..200_u8).map(|seed| draw(candidates(10, rich), 3, &Digest([seed; 32])));
        let even = seeds.flatten().filter(|member| member.0.is_multiple_of(2)).count();
        assert!(even > 400, "{even} of 600");
    }
}
