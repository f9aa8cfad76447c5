//! Passes the claims that cross the site's uplink to `dwcp_scheduler::site`, and limits those that must give way.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_api::{PeerPath, Timestamp, YieldingWork};
use dwcp_inference::gate::Source;
use dwcp_scheduler::Job;
use dwcp_scheduler::site::{Flow, PathReport, Sending, Site, Summary, Work, Yield};
use dwcp_scheduler::steering::CAP_MIN_BYTES_PER_S;

use super::allocator::Chooser;
use super::claims::{Claim, Key, Traffic};
use super::direction::Direction;
use super::links::Links;
use super::outlook::HANDOVER_S;

/// The state that lasts from round to round.
pub(super) struct Sharing {
    pub(super) site: Site<String>,
}

/// What a round knows about the node's place in its site.
#[derive(Debug, Clone, Default)]
pub(crate) struct Surroundings {
    /// The peers that are reached without the uplink.
    pub(crate) peers_in_site: BTreeSet<String>,
    /// The last report of the path to each peer.
    pub(crate) paths: BTreeMap<String, PeerPath>,
}

/// The uplink during one round.
pub(super) struct Uplink<'a> {
    pub(super) claims: &'a [Claim],
    pub(super) direction: &'a Direction,
    pub(super) traffic: &'a Traffic,
    pub(super) links: &'a Links<'a>,
    /// The median forecast.
    pub(super) forecast: Option<f64>,
}

/// The result of one round.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The position of each claim that yields, and its cap.
    pub(super) caps: Vec<(usize, f64)>,
    pub(crate) yielding: Vec<YieldingWork>,
    /// What the neighbours must be told now.
    pub(crate) summary: Option<Summary>,
}

impl Default for Sharing {
    fn default() -> Self {
        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0);
        Self { site: Site::new(seed) }
    }
}

impl Sharing {
    pub(super) fn step(&mut self, uplink: &Uplink, chooser: &mut dyn Chooser) -> Shared {
        let now = uplink.links.now;
        let now_s = now.uptime.as_secs_f64();
        let (mut flows, mut paths, mut positions) =
            (Vec::new(), Vec::<PathReport<String>>::new(), Vec::new());
        for (at, claim) in uplink.claims.iter().enumerate() {
            let Some(work) = uplink.work(claim) else {
                continue;
            };
            if !uplink.direction.is_moving(now_s, claim) {
                continue;
            }
            let name = claim.path();
            let path = paths.iter().position(|path| path.name == name).unwrap_or(paths.len());
            if path == paths.len() {
                paths.push(uplink.report(name));
            }
            let limits = [None, claim.peer.as_deref()].map(|peer| uplink.links.present_limit(peer));
            let rate_max = limits.into_iter().fold(claim.job.rate_max, f64::min);
            flows.push(Flow {
                work,
                job: Job { path, rate_max, ..claim.job },
                rate: uplink.direction.rate(claim.key),
            });
            positions.push(at);
        }
        let sending =
            Sending { flows: &flows, paths: &paths, forecast: uplink.forecast, ending_s: HANDOVER_S };
        let round = self.site.step(now_s, &sending, |path, observation| {
            let transfers =
                flows.iter().filter(|flow| flow.job.path == path).filter_map(|flow| match flow.work {
                    Work::Transfer(id) => Some(id),
                    Work::Fetch(_) | Work::Order(_) => None,
                });
            chooser.factor(&Vec::from_iter(transfers), observation)
        });
        if let Some(loss) = round.loss {
            chooser.record(round.elapsed_s, loss);
        }
        let mut shared = Shared { summary: round.announcement.map(|it| it.summary), ..Shared::default() };
        for path in &round.yields {
            for (flow, cap) in &path.flows {
                shared.caps.push((positions[*flow], cap.max(CAP_MIN_BYTES_PER_S as f64)));
                let (kind, id) = name(flows[*flow].work);
                shared.yielding.push(YieldingWork { kind, id, yields: describe(path, now.unix_ms) });
            }
        }
        shared
    }
}

impl Uplink<'_> {
    /// The name of a claim, or `None` if it stays within the site.
    fn work(&self, claim: &Claim) -> Option<Work> {
        let surroundings = self.traffic.surroundings.as_ref()?;
        if claim.peer.as_ref().is_some_and(|peer| surroundings.peers_in_site.contains(peer)) {
            return None;
        }
        match claim.key {
            Key::Job(id) => Some(Work::Transfer(id)),
            Key::Incoming(serial) => Some(Work::Fetch(serial)),
            Key::Part(key) => {
                let part = self.traffic.parts.iter().find(|part| part.key == key)?;
                part.leaves_site.then_some(Work::Order(part.order))
            }
        }
    }

    fn report(&self, name: String) -> PathReport<String> {
        let path = self.traffic.surroundings.as_ref().and_then(|surroundings| surroundings.paths.get(&name));
        let queue_delay_us = path.map_or(0, |path| path.rtt_us.saturating_sub(path.rtt_min_us));
        let loss = path.map_or(0.0, |path| path.resent_share);
        PathReport { name, queue_delay_s: f64::from(queue_delay_us) / 1e6, loss }
    }
}

fn describe(path: &Yield<String>, now_ms: u64) -> dwcp_api::Yield {
    let (kind, id) = name(path.deadline.work);
    // The summary's transit makes the deadline look slightly later, which should not show.
    let deadline_s = (now_ms as f64 / 1000.0 + path.deadline.due_in_s + CLOCK_ERROR_S) as u64;
    dwcp_api::Yield {
        member: path.neighbour.clone(),
        kind,
        id,
        deadline: Timestamp::from_unix_ms(deadline_s.saturating_mul(1000)),
        promised: path.deadline.is_promised,
        cap_bytes_per_s: (path.cap as u64).max(CAP_MIN_BYTES_PER_S),
        chosen_by: path.source.map_or("shield", Source::name).to_owned(),
    }
}

fn name(work: Work) -> (String, u64) {
    let (kind, id) = match work {
        Work::Transfer(id) => (TRANSFER, id),
        Work::Fetch(id) => ("fetch", id),
        Work::Order(id) => ("order", id),
    };
    (kind.to_owned(), id)
}

/// Keeps a deadline on a whole second from being rounded down to the second before.
const CLOCK_ERROR_S: f64 = 0.02;
pub(super) const TRANSFER: &str = "transfer";
