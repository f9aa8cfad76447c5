//! The calendar: the capacity of every site's uplink and downlink in each time slot, and the times at which orders end
//! if promises go first. It admits orders across sites; each node's scheduler divides that node's links.
//! docs/design/scheduling.md has the design.
//!
//! A calendar stores no bookings. It is rebuilt from the members' reports and filled with the bytes that the orders
//! still need, so earlier promises move whenever an earlier deadline is added or a forecast changes.
mod fill;
mod job;
mod meter;
mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use fill::End;
pub(crate) use job::{Constraint, Job};
pub use meter::Meter;
pub use report::{
    AccessLink, Forecast, INCOMING_MAX, LIMITS_MAX, Limit, LinkReport, PromisedTransfer, TRANSFERS_MAX,
};

/// A member, and its report if it has published one.
#[derive(Debug, Clone)]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// Members with the same site share one uplink and one downlink.
    pub site: String,
    /// The member's report, or the default.
    pub report: LinkReport,
}

/// The work that remains of one order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    /// The order's ID, or 0 if it has none yet.
    pub id: u64,
    /// The members that have all pieces from the start.
    pub sources: Vec<String>,
    /// The bytes that each receiver still needs. Receivers that have failed or withdrawn are left out.
    pub bytes_left: BTreeMap<String, u64>,
    /// The share among orders without a promise.
    pub weight: u8,
    /// The deadline in Unix milliseconds.
    pub deadline_ms: Option<u64>,
    /// Whether the deadline was promised.
    pub is_promised: bool,
    /// A paused order keeps its promise, but has no ETA.
    pub is_paused: bool,
}

/// The order in which work gets a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// Promises come first, the earliest deadline before the others.
    Promised {
        /// The deadline in Unix milliseconds.
        deadline_ms: u64,
        /// The order's ID, which breaks ties in the same way on all nodes.
        id: u64,
    },
    /// All other work shares the rest.
    Shared {
        /// The share, relative to the other work.
        weight: u8,
    },
}

/// The link that limits an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bottleneck {
    /// The uplink of the source's site.
    Uplink(String),
    /// The downlink of a receiver's site.
    Downlink(String),
    /// The sum of the participants' uplinks.
    AllUplinks,
}

/// The capacities of all sites from one moment on.
#[derive(Debug, Clone)]
pub struct Calendar {
    now_ms: u64,
    sites: Vec<String>,
    members: BTreeMap<String, Location>,
    /// The forecast of each link. Site `n` has the uplink `2n` and the downlink `2n + 1`.
    forecasts: Vec<Option<Forecast>>,
    /// The share of each link that was recently in use.
    utilisations: Vec<f64>,
    /// The periods between changes of any limit. The last one never ends.
    slots: Vec<Slot>,
    /// The promised plain transfers.
    transfers: Vec<Job>,
}

#[derive(Debug, Clone, Copy)]
struct Location {
    site: usize,
    forwards: bool,
}

#[derive(Debug, Clone)]
struct Slot {
    /// In seconds from now.
    end_s: f64,
    /// The rate of each link, for each [`Level`].
    rates: [Vec<f64>; 3],
    /// The configured limit of each link.
    limits: Vec<f64>,
}

/// One of a forecast's three values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Level {
    Low,
    Median,
    High,
}

impl Calendar {
    /// A site has the highest recent forecast of its members, because each of them may see only a part of its traffic, and
    /// the lowest of their limits. A link without a forecast has only its limits.
    pub fn new(now_ms: u64, members: &[Member]) -> Self {
        let mut sites: Vec<String> = members.iter().map(|member| member.site.clone()).collect();
        sites.sort_unstable();
        sites.dedup();
        let mut links: Vec<Vec<AccessLink>> = vec![Vec::new(); 2 * sites.len()];
        let (mut locations, mut transfers) = (BTreeMap::new(), Vec::new());
        for Member { name, site, report } in members {
            let site = sites.partition_point(|other| other < site);
            locations.insert(name.clone(), Location { site, forwards: report.forwards });
            links[uplink(site)].push(report.uplink.clone());
            links[downlink(site)].push(report.downlink.clone());
            // A transfer that has missed its deadline reserves nothing. Reports are untrusted, so their lists are
            // bounded here too.
            let open = report.transfers.iter().filter(|transfer| transfer.deadline_ms > now_ms);
            transfers.extend(open.take(TRANSFERS_MAX).map(|transfer| Job::of_transfer(site, *transfer)));
            let open = report.incoming.iter().filter(|transfer| transfer.deadline_ms > now_ms);
            transfers.extend(open.take(INCOMING_MAX).map(|transfer| Job::of_incoming(site, *transfer)));
        }
        links.iter_mut().flatten().for_each(|link| link.limits.sort_by_key(|limit| limit.from_s));
        let best = |links: &Vec<AccessLink>| {
            links.iter().max_by_key(|link| link.forecast.map(|it| (!link.needs_probe, it.median)))?.forecast
        };
        let forecasts: Vec<Option<Forecast>> = links.iter().map(best).collect();
        let slots = slots(now_ms as f64 / 1000.0, &links, &forecasts);
        let busy =
            |links: &Vec<AccessLink>| links.iter().map(|link| f64::from(link.busy_percent) / 100.0).sum();
        let utilisations = links.iter().map(busy).collect();
        Self { now_ms, sites, members: locations, forecasts, utilisations, slots, transfers }
    }

    /// The moment from which the calendar counts, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The rate that a member's uplink must carry for the promised orders that start at its site.
    pub fn reserved_uplink_bytes_per_s(&self, member: &str, demands: &[Demand]) -> f64 {
        let Some(link) = self.members.get(member).map(|location| uplink(location.site)) else { return 0.0 };
        let mut due: Vec<(f64, f64)> = Vec::new();
        for job in demands.iter().map(|demand| self.job(demand)) {
            let Some(due_s) = self.due_s(&job) else { continue };
            due.push((due_s, job.bytes_on_uplink(link)));
        }
        due.sort_by(|a, b| a.0.total_cmp(&b.0));
        // In the order of deadlines, each order also waits for the bytes of all earlier ones.
        let mut bytes = 0.0;
        let rates = due.into_iter().map(|(due_s, more)| {
            bytes += more;
            bytes / due_s.max(1.0)
        });
        rates.fold(0.0, f64::max)
    }

    /// The bytes that the uplink of a member's site still has to send for an order.
    pub fn uplink_bytes(&self, member: &str, demand: &Demand) -> f64 {
        self.members
            .get(member)
            .map_or(0.0, |location| self.job(demand).bytes_on_uplink(uplink(location.site)))
    }

    /// The time until a job's promised deadline.
    pub(crate) fn due_s(&self, job: &Job) -> Option<f64> {
        match job.rank {
            Rank::Promised { deadline_ms, .. } => {
                Some(deadline_ms.saturating_sub(self.now_ms) as f64 / 1000.0)
            }
            Rank::Shared { .. } => None,
        }
    }

    pub(crate) fn transfers(&self) -> &[Job] {
        &self.transfers
    }

    pub(crate) fn forecast(&self, link: usize) -> Option<Forecast> {
        self.forecasts[link]
    }

    /// The configured limit that applies to a link now.
    pub(crate) fn limit(&self, link: usize) -> f64 {
        self.slots[0].limits[link]
    }

    /// The recent utilisation of the job's busiest link.
    pub(crate) fn utilisation(&self, job: &Job) -> f64 {
        job.links().map(|link| self.utilisations[link]).fold(0.0, f64::max)
    }

    /// The rates of all links at `at_s` seconds from now.
    pub(crate) fn rates(&self, level: Level, at_s: f64) -> &[f64] {
        let slot = self.slots.partition_point(|slot| slot.end_s <= at_s).min(self.slots.len() - 1);
        &self.slots[slot].rates[level as usize]
    }

    /// The downlink of a member's site.
    pub(crate) fn downlink_of(&self, member: &str) -> Option<usize> {
        self.members.get(member).map(|location| downlink(location.site))
    }

    pub(crate) fn bottleneck(&self, constraint: Constraint) -> Bottleneck {
        match constraint {
            Constraint::Link(link) if link == uplink(link / 2) => {
                Bottleneck::Uplink(self.sites[link / 2].clone())
            }
            Constraint::Link(link) => Bottleneck::Downlink(self.sites[link / 2].clone()),
            Constraint::AllUplinks => Bottleneck::AllUplinks,
        }
    }
}

impl Demand {
    /// An order that has missed its promised deadline continues like one without a promise.
    pub fn rank(&self, now_ms: u64) -> Rank {
        match self.deadline_ms {
            Some(deadline_ms) if self.is_promised && deadline_ms > now_ms => {
                // A new order will get a higher ID than all others.
                Rank::Promised { deadline_ms, id: if self.id == 0 { u64::MAX } else { self.id } }
            }
            Some(_) | None => Rank::Shared { weight: self.weight.max(1) },
        }
    }
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uplink(site) => write!(formatter, "uplink of {site}"),
            Self::Downlink(site) => write!(formatter, "downlink of {site}"),
            Self::AllUplinks => formatter.write_str("sum of the participants' uplinks"),
        }
    }
}

fn slots(now_s: f64, links: &[Vec<AccessLink>], forecasts: &[Option<Forecast>]) -> Vec<Slot> {
    let changes = links.iter().flatten().flat_map(|link| &link.limits).map(|limit| limit.from_s as f64);
    let mut bounds: Vec<f64> = changes.filter(|&at_s| at_s > now_s).chain([now_s]).collect();
    bounds.sort_by(f64::total_cmp);
    bounds.dedup();
    bounds.truncate(SLOTS_MAX);
    bounds.push(f64::INFINITY);
    let slot = |bounds: &[f64]| {
        let lowest = |links: &Vec<AccessLink>| {
            links.iter().map(|link| link.lowest_limit(bounds[0], bounds[1])).fold(UNLIMITED, f64::min)
        };
        let limits: Vec<f64> = links.iter().map(lowest).collect();
        let rates = |value: fn(Forecast) -> u64| {
            let forecasts =
                forecasts.iter().map(|forecast| forecast.map_or(UNLIMITED, |it| value(it) as f64));
            forecasts.zip(&limits).map(|(rate, limit)| rate.min(*limit).max(1.0)).collect()
        };
        Slot {
            end_s: bounds[1] - now_s,
            rates: [
                rates(|it| it.low.min(it.median)),
                rates(|it| it.median),
                rates(|it| it.high.max(it.median)),
            ],
            limits,
        }
    };
    bounds.windows(2).map(slot).collect()
}

fn uplink(site: usize) -> usize {
    2 * site
}

fn downlink(site: usize) -> usize {
    2 * site + 1
}

/// The rate of a link about which nothing is known, in bytes per second.
const UNLIMITED: f64 = 1e12;
/// In the last slot, each link has the lowest of its remaining limits.
const SLOTS_MAX: usize = 1024;
