//! The offsets of the members' wall clocks. In a cluster with non-voters, each node measures those of its neighbours. A
//! non-voter also publishes its own if that is large, because only one voter is its neighbour.
use std::collections::BTreeMap;

use super::replica::GossipMember;
use super::{Gossip, GossipState, facts};

impl Gossip {
    /// The milliseconds by which each member's wall clock is ahead of this node's. A member is missing if it is silent, or
    /// if it follows another voter and has a correct clock.
    pub(crate) fn clock_offsets(&self) -> BTreeMap<String, i64> {
        let state = self.lock();
        let offsets = state.iter().flat_map(offsets);
        offsets.map(|(member, offset_ms)| (member.name.clone(), offset_ms)).collect()
    }

    /// Publishes the minutes by which this non-voter's clock is ahead of its voter's.
    pub(crate) fn publish_clock_offset(&self) {
        match self.clock_offsets().into_values().next().filter(|offset_ms| is_large(*offset_ms)) {
            // If the facts are full, this node's own voter still reports the offset.
            Some(offset_ms) => drop(self.publish(TOPIC, &-rounded(offset_ms, MINUTE_MS))),
            None => self.retract(TOPIC),
        }
    }
}

/// Describes the largest offset, unless all are small.
pub(super) fn fault(state: &GossipState) -> Option<String> {
    let large: Vec<_> = offsets(state).filter(|(_, offset_ms)| is_large(*offset_ms)).collect();
    let (member, offset_ms) = large.iter().max_by_key(|(_, offset_ms)| offset_ms.unsigned_abs())?;
    let direction = if *offset_ms > 0 { "ahead of" } else { "behind" };
    let amount = match rounded(*offset_ms, MINUTE_MS).abs() {
        1 => "a minute".to_owned(),
        minutes @ ..2880 => format!("{minutes} minutes"),
        minutes => format!("{} days", minutes / 1440),
    };
    let total = if large.len() > 1 { format!(" ({} clocks differ)", large.len()) } else { String::new() };
    Some(format!(
        "the clock of {} is {amount} {direction} this node's{total}; synchronise the clocks",
        member.name
    ))
}

fn offsets(state: &GossipState) -> impl Iterator<Item = (&GossipMember, i64)> {
    let key = facts::name(TOPIC);
    let now_ns = super::now().monotonic_ns;
    state.monitored().filter_map(move |member| {
        let published = || {
            if state.age(member, now_ns) >= facts::SILENT_AFTER {
                return None;
            }
            let value = state.value(member, &key)?;
            Some(serde_json::from_slice::<i64>(value).ok()?.saturating_mul(MINUTE_MS))
        };
        Some((member, state.star.clock_offset_ms(member.id).or_else(published)?))
    })
}

fn is_large(offset_ms: i64) -> bool {
    offset_ms.saturating_abs() >= MINUTE_MS
}

fn rounded(value: i64, unit: i64) -> i64 {
    value.saturating_add(unit / 2).div_euclid(unit)
}

const TOPIC: &str = "clock";
const MINUTE_MS: i64 = 60_000;
