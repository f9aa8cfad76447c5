//! Detects members that run on two machines. A member has one connection to each voter that it talks to, and a non-voter
//! talks to one voter. This module reads no clock.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dwcp_consensus::ReplicaId;

/// The evidence that one member has gathered.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    /// The newest connection of each member.
    newest: BTreeMap<ReplicaId, Activity>,
    /// The non-voters that several voters serve, and since when.
    shared_since: BTreeMap<ReplicaId, Instant>,
    /// When this member last saw each duplicate.
    observed: BTreeMap<ReplicaId, Instant>,
    /// When a voter last reported each duplicate.
    reported: BTreeMap<ReplicaId, Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Activity {
    opened: Instant,
    last_frame: Instant,
}

impl Duplicates {
    /// Notes a frame on the connection that `member` has opened at the time `opened`.
    pub(crate) fn handle_frame(&mut self, member: ReplicaId, opened: Instant, now: Instant) {
        let activity = Activity { opened, last_frame: now };
        let newest = self.newest.entry(member).or_insert(activity);
        if opened >= newest.opened {
            *newest = activity;
        } else if newest.last_frame > newest.opened + OVERLAP_MIN && now < newest.last_frame + LIFETIME {
            // An old connection can deliver late frames after a reconnection, but not for this long.
            self.observe(member, now);
        }
    }

    /// Takes the non-voters that several voters serve at present. That is normal only while one changes its voter.
    pub(crate) fn handle_shared(&mut self, shared: &BTreeSet<ReplicaId>, now: Instant) {
        self.shared_since.retain(|member, _| shared.contains(member));
        for member in shared {
            if now > *self.shared_since.entry(*member).or_insert(now) + SHARED_MIN {
                self.observe(*member, now);
            }
        }
    }

    pub(crate) fn handle_report(&mut self, members: impl Iterator<Item = ReplicaId>, now: Instant) {
        self.reported.extend(members.map(|member| (member, now)));
    }

    pub(crate) fn observe(&mut self, member: ReplicaId, now: Instant) {
        self.observed.insert(member, now);
    }

    /// The duplicates that this member has seen itself.
    pub(crate) fn observed(&self, now: Instant) -> BTreeSet<ReplicaId> {
        recent(&self.observed, now).collect()
    }

    pub(crate) fn all(&self, now: Instant) -> BTreeSet<ReplicaId> {
        recent(&self.observed, now).chain(recent(&self.reported, now)).collect()
    }
}

fn recent(times: &BTreeMap<ReplicaId, Instant>, now: Instant) -> impl Iterator<Item = ReplicaId> {
    times.iter().filter(move |(_, time)| now < **time + LIFETIME).map(|(member, _)| *member)
}

const OVERLAP_MIN: Duration = Duration::from_secs(5);
const SHARED_MIN: Duration = Duration::from_secs(15);
/// Longer than two keepalive intervals.
const LIFETIME: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: ReplicaId = ReplicaId(128);

    /// The seconds of half a minute in which `SHOP` counts as a duplicate.
    fn marked(mut step: impl FnMut(&mut Duplicates, u64, &dyn Fn(u64) -> Instant)) -> Vec<u64> {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut duplicates = Duplicates::default();
        let is_marked = |second: &u64| {
            step(&mut duplicates, *second, &at);
            duplicates.all(at(*second)).contains(&SHOP)
        };
        (0..30).filter(is_marked).collect()
    }

    #[test]
    fn only_a_lasting_overlap_of_connections_marks_a_member() {
        let overlap = |first_ends: u64, second_ends: u64| {
            marked(|duplicates, second, at| {
                for open in [2..second_ends, 0..first_ends].iter().filter(|open| open.contains(&second)) {
                    duplicates.handle_frame(SHOP, at(open.start), at(second));
                }
            })
        };
        assert!(overlap(6, 30).is_empty() && overlap(30, 4).is_empty());
        assert_eq!(overlap(12, 30), Vec::from_iter(8..15));
        assert_eq!(overlap(30, 12), Vec::from_iter(8..18));
    }

    #[test]
    fn a_member_that_stays_at_two_voters_is_marked() {
        let seconds = marked(|duplicates, second, at| {
            duplicates.handle_shared(&(second != 10).then_some(SHOP).into_iter().collect(), at(second));
        });
        assert_eq!(seconds, [27, 28, 29]);
    }
}
