//! Decides which links are probed before a quote, and with which partners.
//!
//! A probe shows only the slowest link that it crosses. Each link is therefore probed with several partners at once,
//! and probes that would compete for the same links run in separate rounds.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::calendar::{AccessLink, Demand, LinkReport, Member};
use crate::planner::PARTNERS_MAX;

/// The most partners of one probe.
pub const PROBE_PARTNERS_MAX: usize = 8;

/// One direction of a site's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// The site sends.
    Uplink,
    /// The site receives.
    Downlink,
}

/// The measurement of one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkProbe {
    /// The member that measures its link.
    pub member: String,
    /// The direction that it measures.
    pub direction: Direction,
    /// The members that it sends to or receives from, all at once.
    pub partners: Vec<String>,
}

impl LinkReport {
    /// One direction of the report.
    pub fn link(&self, direction: Direction) -> &AccessLink {
        match direction {
            Direction::Uplink => &self.uplink,
            Direction::Downlink => &self.downlink,
        }
    }
}

impl Demand {
    /// Whether probes of unknown links can help the order. Without a deadline, they can only if the order is large and
    /// the planner has to choose among the receivers.
    pub fn is_worth_probing(&self) -> bool {
        let is_large = self.bytes_left.values().any(|&bytes| bytes >= LARGE_BYTES);
        self.deadline_ms.is_some() || is_large && self.bytes_left.len() > PARTNERS_MAX
    }
}

/// The probes that `demand` needs in one direction, in rounds. `members` are the members that respond. Uplinks should be
/// probed first, because the partners for downlinks are chosen by them.
pub fn probe_rounds(members: &[Member], demand: &Demand, direction: Direction) -> Vec<Vec<LinkProbe>> {
    let is_source = |member: &Member| demand.sources.contains(&member.name);
    let is_receiver = |member: &Member| demand.bytes_left.contains_key(&member.name);
    let receiving_sites: BTreeSet<&str> =
        members.iter().filter(|it| is_receiver(it)).map(|it| &*it.site).collect();
    let is_needed = |it: &&Member| match direction {
        Direction::Uplink => {
            is_source(it) || is_receiver(it) && it.report.forwards && receiving_sites.len() > 1
        }
        Direction::Downlink => is_receiver(it),
    };
    let is_fresh = |link: &AccessLink| link.forecast.is_some() && !link.needs_probe;
    let mut known_sites: BTreeSet<&str> =
        members.iter().filter(|it| is_fresh(it.report.link(direction))).map(|it| &*it.site).collect();
    let unknown: Vec<&Member> =
        members.iter().filter(is_needed).filter(|it| known_sites.insert(&it.site)).collect();
    // Downlinks are usually faster than uplinks, so only half of them can be filled at once.
    let rounds = if direction == Direction::Uplink { 1 } else { 2 };
    let round = |round: &[&Member]| {
        let mut probes: Vec<LinkProbe> = round
            .iter()
            .map(|it| LinkProbe { member: it.name.clone(), direction, partners: Vec::new() })
            .collect();
        let mut loads = vec![0.0; members.len()];
        for turn in 0..PROBE_PARTNERS_MAX {
            // The order of the turns alternates, so that no probe always has the last choice.
            for index in
                (0..round.len()).map(|index| if turn % 2 == 0 { index } else { round.len() - 1 - index })
            {
                if let Some(partner) = best_partner(members, &loads, round[index], &probes[index]) {
                    loads[partner] += 1.0;
                    probes[index].partners.push(members[partner].name.clone());
                }
            }
        }
        probes
    };
    unknown.chunks(unknown.len().div_ceil(rounds).max(1)).map(round).collect()
}

/// The member at another site, if there is one, whose opposite link has the most left for one more probe.
fn best_partner(members: &[Member], loads: &[f64], prober: &Member, probe: &LinkProbe) -> Option<usize> {
    let has_other_sites = members.iter().any(|other| other.site != prober.site);
    let is_eligible = |it: &Member| {
        it.name != prober.name
            && (it.site != prober.site) == has_other_sites
            && !probe.partners.contains(&it.name)
    };
    let value = |index: usize| {
        let uplink = members[index].report.uplink.forecast.filter(|_| probe.direction == Direction::Downlink);
        uplink.map_or(1.0, |forecast| forecast.median as f64) / (loads[index] + 1.0)
    };
    (0..members.len())
        .filter(|&index| is_eligible(&members[index]))
        .min_by(|&a, &b| value(b).total_cmp(&value(a)))
}

const LARGE_BYTES: u64 = 4 << 30;
