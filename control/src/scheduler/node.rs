//! One round of the node's scheduler: the share of every claim on the uplink and on the downlink, and the messages for
//! the schedulers of its peers.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_abi::ipc::{IncomingLease, LocalUrgency};
use dwcp_api::TransferState;
use dwcp_scheduler::steering::Share;
use dwcp_scheduler::{Job, LinkCapacity, divide};

use super::allocator::Chooser;
use super::arbiter::{Arbiter, Round};
use super::claims::{Claim, Key, PeerJob, Traffic, as_limit};
use super::direction::Direction;
use super::links::{Links, NamedQueue};
use super::sharing::{Shared, Sharing, Uplink};
use super::statements::{LocalJob, Statements};
use crate::jobs::{LEASE, Outgoing, Outlook, leased_rate};
use crate::swarm::{Lease, OrderKey};

/// The state that lasts from round to round.
#[derive(Default)]
pub(super) struct Node {
    pub(super) uplink: Direction,
    downlink: Direction,
    /// For the fetches and the sends of peers.
    serving: Arbiter,
    receiving: Arbiter,
    statements: Statements,
    capped_parts: BTreeSet<OrderKey>,
    pub(super) sharing: Sharing,
}

/// What a round has decided.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    pub(crate) outlooks: Vec<(u64, Outlook)>,
    /// The share of each running local job, by job ID.
    pub(crate) shares: Vec<(u64, Share)>,
    pub(crate) statements: Vec<LocalUrgency>,
    /// Each with the peer's ID for the job, which selects the worker.
    pub(crate) incoming_leases: Vec<(u64, IncomingLease)>,
    pub(crate) part_leases: Vec<(OrderKey, Lease)>,
    /// The weight of each part on the uplink, if it is not that of its priority.
    pub(crate) part_weights: Vec<(OrderKey, Option<u8>)>,
    /// For each local job that competes with claims of another rank, the wire bytes that the node's link carries until
    /// the job ends. They are infinite if the job waits for a turn that only its peer or a neighbour knows.
    pub(crate) backlogs: BTreeMap<u64, f64>,
    /// The incoming deadlines that this node has promised, or has consented to.
    pub(crate) promised_incoming: Vec<Job>,
    /// What gives way to the neighbours' deadlines, and what they must be told.
    pub(crate) shared: Shared,
    /// Whether a claim on the uplink has a deadline.
    pub(crate) sends_deadline: bool,
    /// Claims compete or a peer is about to answer, so the next round should come soon.
    pub(crate) is_busy: bool,
}

/// The node's running sends.
pub(super) struct Sends<'a> {
    pub(super) jobs: &'a [&'a Outgoing],
    /// Its jobs are parallel to `jobs`.
    pub(super) named: &'a NamedQueue,
}

impl Node {
    pub(super) fn schedule(
        &mut self,
        sends: &Sends,
        traffic: &Traffic,
        links: &Links,
        outlooks: Vec<(u64, Outlook)>,
        chooser: &mut dyn Chooser,
    ) -> Decisions {
        let now = links.now.uptime;
        let served: Vec<&PeerJob> = traffic.peer_jobs.iter().filter(|job| job.is_fetch).collect();
        // A sender that states nothing obeys no grant either. It is cross traffic, like that of any other program.
        let received: Vec<&PeerJob> =
            traffic.peer_jobs.iter().filter(|job| !job.is_fetch && job.urgency.is_some()).collect();
        let mut outgoing = self.uplink_claims(sends, &served, traffic);
        let incoming = self.downlink_claims(&received, traffic, links.now.unix_ms);
        self.uplink.measure(now.as_secs_f64(), &outgoing);
        self.downlink.measure(now.as_secs_f64(), &incoming);

        let link = sends.named.queue.uplink;
        let forecast = link.forecast.map(|forecast| forecast.median);
        let uplink = Uplink { claims: &outgoing, direction: &self.uplink, traffic, links, forecast };
        let shared = self.sharing.step(&uplink, chooser);
        // Like a receiver's grant, a yield is the claim's own limit, so that steering does not take it for the link's.
        for (at, cap) in &shared.caps {
            outgoing[*at].job.rate_max = outgoing[*at].job.rate_max.min(*cap);
        }
        let path = |claim: &Claim| {
            let Some(peer) = &claim.peer else { return UNLIMITED };
            LinkCapacity { rate: links.present_limit(Some(peer)), forecast: None }
        };
        let mut sending = self.uplink.schedule(now.as_secs_f64(), &outgoing, link, path);
        shared.caps.iter().for_each(|(at, cap)| lower_cap(&mut sending[*at], *cap));
        let mut receiving = self.downlink.schedule(now.as_secs_f64(), &incoming, UNLIMITED, |_| UNLIMITED);
        self.apply_receive_limit(links, &incoming, &mut receiving);

        let up = Round { now, direction: &self.uplink, claims: &outgoing, shares: &sending };
        let down = Round { now, direction: &self.downlink, claims: &incoming, shares: &receiving };
        let leases = [self.serving.answer(&served, &up), self.receiving.answer(&received, &down)].concat();
        let mut decisions = Decisions {
            shares: local_shares(&up, &down, traffic),
            incoming_leases: leases.into_iter().map(|(job, lease)| (job.peer_job, lease)).collect(),
            part_leases: part_leases(&up, &down, traffic, &mut self.capped_parts),
            part_weights: traffic
                .parts
                .iter()
                .map(|part| (part.key, up.share(Key::Part(part.key)).weight))
                .collect(),
            backlogs: backlogs(&up, traffic, &shared.caps).chain(backlogs(&down, traffic, &[])).collect(),
            promised_incoming: incoming
                .iter()
                .filter(|claim| claim.is_promised() && claim.peer.is_some())
                .map(|claim| claim.job)
                .collect(),
            ..Decisions::default()
        };

        let local = local_jobs(sends, traffic, &outgoing, &incoming);
        let with_consent = |(id, outlook)| match local.iter().find(|job| job.id == id) {
            Some(job) => Some((id, self.statements.await_consent(job, outlook, now)?)),
            // A job that is not running has no peer to ask.
            None => Some((id, outlook)),
        };
        decisions.outlooks = outlooks.into_iter().filter_map(with_consent).collect();
        decisions.statements = self.statements.state(&local, now);
        let has_busy_neighbour = !outgoing.is_empty() && self.sharing.site.neighbours().next().is_some();
        decisions.is_busy = is_contested(&outgoing)
            || is_contested(&incoming)
            || self.statements.is_pending()
            || has_busy_neighbour;
        decisions.sends_deadline = outgoing.iter().any(|claim| claim.job.deadline.is_some());
        decisions.shared = shared;
        decisions
    }

    /// The local sends come first, in their order.
    fn uplink_claims(&self, sends: &Sends, served: &[&PeerJob], traffic: &Traffic) -> Vec<Claim> {
        let send = |(outgoing, job): (&&Outgoing, &Job)| Claim {
            key: Key::Job(outgoing.id),
            peer: Some(outgoing.request.peer.clone()),
            // What the receiver does not grant goes to the other claims.
            job: Job {
                rate_max: job.rate_max.min(granted(traffic, outgoing.id).unwrap_or(f64::INFINITY)),
                ..*job
            },
            moved_bytes: outgoing.bytes_sent,
        };
        let sends = sends.jobs.iter().zip(&sends.named.queue.jobs).map(send);
        let parts = traffic.parts.iter().filter_map(|part| Some(Claim::of_part(part, part.sending?)));
        sends.chain(served.iter().map(|job| self.serving.claim(job))).chain(parts).collect()
    }

    /// The local fetches come first, in their order.
    fn downlink_claims(&self, received: &[&PeerJob], traffic: &Traffic, now_ms: u64) -> Vec<Claim> {
        let fetches = traffic.fetches.iter().map(|fetch| Claim::of_fetch(fetch, now_ms));
        let parts = traffic.parts.iter().filter_map(|part| Some(Claim::of_part(part, part.receiving?)));
        fetches.chain(received.iter().map(|job| self.receiving.claim(job))).chain(parts).collect()
    }

    /// Divides the limit of the uplinks among the claims that receive through them. Each sender keeps to that limit by
    /// itself, but it cannot see the other senders.
    fn apply_receive_limit(&self, links: &Links, claims: &[Claim], shares: &mut [Share]) {
        let Some(limit) = links.receive_limit() else { return };
        let limited =
            (0..claims.len()).filter(|at| links.usage.is_behind_uplinks(claims[*at].peer.as_deref()));
        let (active, idle): (Vec<usize>, Vec<usize>) =
            limited.partition(|at| self.downlink.is_active(claims[*at].key));
        divide_cap(limit, &active, claims, shares);
        // An idle claim takes nothing from the others, and starts again with the share that it will get.
        for at in idle {
            lower_cap(&mut shares[at], limit / (active.len() + 1) as f64);
        }
    }
}

/// Divides a rate among the claims at the positions `members`.
fn divide_cap(cap: f64, members: &[usize], claims: &[Claim], shares: &mut [Share]) {
    for (at, rate) in members.iter().zip(divide(cap, members.iter().map(|at| claims[*at].job))) {
        lower_cap(&mut shares[*at], rate);
    }
}

fn lower_cap(share: &mut Share, rate: f64) {
    share.cap = Some(share.cap.map_or(rate, |own| own.min(rate)));
}

/// The shares of the local jobs, within what their peers grant.
fn local_shares(up: &Round, down: &Round, traffic: &Traffic) -> Vec<(u64, Share)> {
    let all = up.claims.iter().zip(up.shares).chain(down.claims.iter().zip(down.shares));
    let within_grant = |(claim, share): (&Claim, &Share)| {
        let Key::Job(id) = claim.key else { return None };
        let cap = share.cap.into_iter().chain(granted(traffic, id)).reduce(f64::min);
        Some((id, Share { cap, ..*share }))
    };
    all.filter_map(within_grant).collect()
}

/// The backlogs of the local jobs in one direction. A later entry for a job replaces an earlier one.
/// `yields` has the positions and caps of the claims that give way to a neighbour.
fn backlogs<'a>(
    round: &'a Round,
    traffic: &'a Traffic,
    yields: &'a [(usize, f64)],
) -> impl Iterator<Item = (u64, f64)> + 'a {
    // The scheduler leaves claims of one rank to TCP, so its schedule says nothing about them.
    let scheduled = if is_contested(round.claims) { round.direction.backlogs() } else { Vec::new() };
    let waiting = round.claims.iter().enumerate().filter_map(|(at, claim)| {
        let Key::Job(id) = claim.key else { return None };
        let yielded = yields.iter().find(|(other, _)| *other == at).map(|(_, cap)| *cap);
        // The rate of a job that yields says nothing about its rate after the neighbour's deadline.
        if yielded.is_some() && claim.job.deadline.is_none() {
            return Some((id, f64::INFINITY));
        }
        let granted_bytes =
            granted(traffic, id).into_iter().chain(yielded).reduce(f64::min)? * claim.job.deadline?.due_in_s;
        (granted_bytes < claim.job.bytes_left).then_some((id, f64::INFINITY))
    });
    scheduled.into_iter().chain(waiting)
}

/// The rate to which the peer limits a local job.
fn granted(traffic: &Traffic, id: u64) -> Option<f64> {
    traffic.grants.get(&id).map(|grant| as_limit(grant.bytes_per_s)).filter(|rate| rate.is_finite())
}

/// A lease for each part that is capped, or was in the last round.
fn part_leases(
    up: &Round,
    down: &Round,
    traffic: &Traffic,
    capped: &mut BTreeSet<OrderKey>,
) -> Vec<(OrderKey, Lease)> {
    let before = std::mem::take(capped);
    let mut leases = Vec::new();
    for key in traffic.parts.iter().map(|part| part.key) {
        let cap = |round: &Round| round.share(Key::Part(key)).cap.map(|cap| leased_rate(cap, 0));
        let lease = Lease { send_bytes_per_s: cap(up), receive_bytes_per_s: cap(down), duration: LEASE };
        capped.extend(lease.send_bytes_per_s.or(lease.receive_bytes_per_s).map(|_| key));
        // A part that is no longer capped gets one more lease, so that it need not wait for its cap to expire.
        if capped.contains(&key) || before.contains(&key) {
            leases.push((key, lease));
        }
    }
    leases
}

fn local_jobs<'a>(
    sends: &Sends,
    traffic: &Traffic,
    outgoing: &'a [Claim],
    incoming: &'a [Claim],
) -> Vec<LocalJob<'a>> {
    let local = |id, claim, is_open| LocalJob { id, claim, is_open, grant: traffic.grants.get(&id).copied() };
    let sends = sends
        .jobs
        .iter()
        .zip(outgoing)
        .map(|(job, claim)| local(job.id, claim, job.state == TransferState::Running));
    let fetches = traffic.fetches.iter().zip(incoming).map(|(job, claim)| local(job.id, claim, job.is_open));
    sends.chain(fetches).collect()
}

/// Whether the claims differ in rank, so that their shares depend on fresh measurements.
fn is_contested(claims: &[Claim]) -> bool {
    let differ = |pair: &[Claim]| {
        pair[0].job.priority != pair[1].job.priority || pair.iter().any(|claim| claim.job.deadline.is_some())
    };
    claims.windows(2).any(differ)
}

const UNLIMITED: LinkCapacity = LinkCapacity { rate: f64::INFINITY, forecast: None };
