//! Answers the urgencies of the jobs that peers start: consents to their promises, bounds the share of the link that
//! their statements can win, and issues their leases.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dwcp_abi::ipc::IncomingLease;
use dwcp_abi::wire::{Consent, JobShare, Promise};
use dwcp_scheduler::Priority;
use dwcp_scheduler::site::{DEBT_MAX_S, PEER_SHARE};
use dwcp_scheduler::steering::Share;

use super::claims::{Claim, Key, PeerJob};
use super::direction::Direction;
use crate::jobs::{LEASE, RENEWAL, leased_rate};

/// The state of the peers' jobs in one direction.
#[derive(Default)]
pub(super) struct Arbiter {
    answers: BTreeMap<u64, Answer>,
    /// For each peer, the seconds of the whole link that it has taken beyond [`PEER_SHARE`] while others waited.
    debts_s: BTreeMap<String, f64>,
    last_round: Option<Duration>,
    /// When each job last had consent, by its peer and the peer's ID. This outlasts an interrupted attempt.
    consented_at: BTreeMap<(String, u64), Duration>,
}

/// The last lease of a job.
#[derive(Clone, Copy)]
struct Answer {
    share: JobShare,
    consent: Consent,
    sent_at: Option<Duration>,
    statement: Option<Statement>,
}

/// The size that a sender has last stated.
#[derive(Clone, Copy)]
struct Statement {
    bytes_left: u64,
    /// The wire bytes that had arrived when this node first saw it.
    received_bytes: u64,
}

impl Arbiter {
    /// The claim of a peer's job, as far as this node honours the peer's statement.
    pub(super) fn claim(&self, incoming: &PeerJob) -> Claim {
        let mut claim = Claim::of_peer_job(incoming);
        // A statement can be a second old, and a job that looked that much larger would be given up near its end.
        if let Some(statement) = self.statement(incoming) {
            let since = incoming.counts.bytes_wire.saturating_sub(statement.received_bytes);
            // Only the sender knows that nothing is left, because the size on the wire is an estimate.
            claim.job.bytes_left =
                statement.bytes_left.saturating_sub(since).max(statement.bytes_left.min(1)) as f64;
        }
        // Statements are untrusted. Without this bound, a peer that always claims urgency would keep the whole link.
        if self.debt_s(&incoming.peer) >= DEBT_MAX_S {
            claim.job.deadline = None;
            claim.job.priority = claim.job.priority.min(Priority::Normal);
        }
        let has_consent = self.answers.get(&incoming.serial).is_some_and(|it| it.consent == Consent::Given);
        claim
            .job
            .deadline
            .iter_mut()
            .for_each(|deadline| deadline.is_promised = has_consent && wants_promise(incoming));
        claim
    }

    /// Returns the leases that are new or due for renewal. The claims of `round` include those of `jobs`.
    pub(super) fn answer<'a>(
        &mut self,
        jobs: &[&'a PeerJob],
        round: &Round,
    ) -> Vec<(&'a PeerJob, IncomingLease)> {
        self.charge(round);
        let statements: Vec<Option<Statement>> = jobs.iter().map(|job| self.statement(job)).collect();
        let before = std::mem::take(&mut self.answers);
        self.consented_at.retain(|_, at| round.now < *at + CONSENT_MEMORY);
        let mut admitted = Vec::new();
        let mut leases = Vec::new();
        for (&incoming, statement) in jobs.iter().zip(statements) {
            let key = Key::Incoming(incoming.serial);
            let Some(at) = round.claims.iter().position(|claim| claim.key == key) else { continue };
            let consent = self.consent(incoming, &round.claims[at], round, &admitted);
            if consent == Consent::Given {
                // The claim is marked as promised only in the next round, but the other jobs of this round must already
                // respect it.
                admitted.push(key);
                self.consented_at.insert((incoming.peer.clone(), incoming.peer_job), round.now);
            }
            let last = before.get(&incoming.serial).copied().unwrap_or(UNRESTRICTED);
            let Share { weight, cap } = round.shares[at];
            let share = JobShare {
                // The sender of an incoming job sets the weights in its own fair queue.
                weight: if incoming.is_fetch { weight.unwrap_or(0) } else { 0 },
                bytes_per_s: cap.map_or(0, |cap| leased_rate(cap, last.share.bytes_per_s)),
            };
            // The owner of a deadline waits for an answer, even for one that restricts nothing.
            let has_deadline = incoming.urgency.is_some_and(|urgency| urgency.due_in_ms > 0);
            let is_renewed = (has_deadline || share != UNRESTRICTED.share)
                && last.sent_at.is_none_or(|sent_at| round.now >= sent_at + RENEWAL);
            let is_sent = is_renewed || share != last.share || consent != last.consent;
            if is_sent {
                let duration_ms = LEASE.as_millis() as u32;
                leases
                    .push((incoming, IncomingLease { serial: incoming.serial, share, consent, duration_ms }));
            }
            let sent_at = if is_sent { Some(round.now) } else { last.sent_at };
            self.answers.insert(incoming.serial, Answer { share, consent, sent_at, statement });
        }
        leases
    }

    /// The last statement of a peer that sends to this node.
    fn statement(&self, incoming: &PeerJob) -> Option<Statement> {
        if incoming.is_fetch {
            return None;
        }
        let bytes_left = incoming.urgency?.bytes_left;
        let known = self.answers.get(&incoming.serial).and_then(|answer| answer.statement);
        let new = Statement { bytes_left, received_bytes: incoming.counts.bytes_wire };
        Some(known.filter(|known| known.bytes_left == bytes_left).unwrap_or(new))
    }

    fn consent(&self, incoming: &PeerJob, claim: &Claim, round: &Round, admitted: &[Key]) -> Consent {
        if !wants_promise(incoming) {
            return Consent::Undecided;
        }
        // The peer may already have made its promise, so consent is not judged again.
        if claim.is_promised() {
            return Consent::Given;
        }
        let Some(deadline) = claim.job.deadline else { return Consent::Refused };
        let others = || round.claims.iter().filter(|other| other.peer != claim.peer);
        // The peer's debt must not reach its limit before the deadline, or this node would break the promise.
        if others().next().is_some()
            && let Some(capacity) = round.direction.capacity()
        {
            let excess_s = claim.job.bytes_left / capacity - PEER_SHARE * deadline.due_in_s;
            if self.debt_s(&incoming.peer) + excess_s > DEBT_MAX_S {
                return Consent::Refused;
            }
        }
        // A promise takes the link from an earlier deadline if both do not fit, so a new one must fit
        // behind those deadlines. A promise from an earlier attempt is exempt, because it was already made.
        let is_new = !self.consented_at.contains_key(&(incoming.peer.clone(), incoming.peer_job));
        let goes_first = |other: &&Claim| {
            let is_earlier = other.job.deadline.is_some_and(|it| it.due_in_s < deadline.due_in_s);
            is_new && is_earlier && other.job.priority >= claim.job.priority
        };
        let earlier = round.claims.iter().filter(goes_first).map(|other| other.key);
        let kept: Vec<Key> = earlier.chain(admitted.iter().copied()).collect();
        // The peer has checked the path and its own deadlines, so only those of others can be in the way.
        if !others().any(|other| other.is_promised() || kept.contains(&other.key)) {
            return Consent::Given;
        }
        match round.direction.admits(claim.key, &kept) {
            Some(true) => Consent::Given,
            Some(false) => Consent::Refused,
            None => Consent::Undecided,
        }
    }

    /// Charges each peer for what its urgent jobs took beyond its share while other claims were capped.
    fn charge(&mut self, round: &Round) {
        let last_round = self.last_round.replace(round.now).unwrap_or(round.now);
        let allowed_s = PEER_SHARE * round.now.saturating_sub(last_round).as_secs_f64();
        let capped = round.claims.iter().zip(round.shares).filter(|(_, share)| share.cap.is_some());
        let waiting: BTreeSet<&Option<String>> = capped.map(|(claim, _)| &claim.peer).collect();
        let mut used_s: BTreeMap<&String, f64> = BTreeMap::new();
        for claim in round.claims.iter().filter(|claim| matches!(claim.key, Key::Incoming(_))) {
            let (Some(peer), Some(capacity)) = (&claim.peer, round.direction.capacity()) else { continue };
            let is_urgent = claim.job.deadline.is_some() || claim.job.priority > Priority::Normal;
            let holds_others_back = is_urgent && waiting.iter().any(|other| **other != claim.peer);
            // A peer whose statements are ignored still gets a fair share. If that repaid its debt, it would alternate
            // between the whole link and that share.
            let is_ignored = self.debt_s(peer) >= DEBT_MAX_S;
            let has_rival = round.claims.iter().any(|other| other.peer != claim.peer);
            if holds_others_back || (is_ignored && has_rival) {
                *used_s.entry(peer).or_default() += round.direction.recent_bytes(claim.key) / capacity;
            }
        }
        for (peer, used_s) in used_s {
            let debt_s = self.debts_s.entry(peer.clone()).or_default();
            // An ignored peer takes nothing from others, so its debt does not grow.
            *debt_s += if *debt_s >= DEBT_MAX_S { used_s.min(allowed_s) } else { used_s };
        }
        self.debts_s.values_mut().for_each(|debt_s| *debt_s -= allowed_s);
        self.debts_s.retain(|_, debt_s| *debt_s > 0.0);
    }

    fn debt_s(&self, peer: &str) -> f64 {
        self.debts_s.get(peer).copied().unwrap_or(0.0)
    }
}

/// The result of scheduling one direction.
pub(super) struct Round<'a> {
    pub(super) now: Duration,
    pub(super) direction: &'a Direction,
    pub(super) claims: &'a [Claim],
    /// Parallel to `claims`.
    pub(super) shares: &'a [Share],
}

impl Round<'_> {
    /// The share of a claim, or the default if this direction has no such claim.
    pub(super) fn share(&self, key: Key) -> Share {
        self.claims
            .iter()
            .position(|claim| claim.key == key)
            .map_or_else(Share::default, |at| self.shares[at])
    }
}

fn wants_promise(incoming: &PeerJob) -> bool {
    incoming.urgency.is_some_and(|urgency| urgency.promise == Promise::Wanted)
}

const UNRESTRICTED: Answer = Answer {
    share: JobShare { weight: 0, bytes_per_s: 0 },
    consent: Consent::Undecided,
    sent_at: None,
    statement: None,
};
const CONSENT_MEMORY: Duration = Duration::from_secs(600);
