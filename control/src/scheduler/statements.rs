//! States the urgency of local jobs to their peers, and holds a new promise back until the peer consents. Only the peer
//! knows what other nodes have been promised on its link.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_abi::ipc::LocalUrgency;
use dwcp_abi::wire::{Consent, Promise, RateGrant, Urgency};
use dwcp_api::DeadlineState;

use super::claims::Claim;
use crate::jobs::{Outlook, RENEWAL};

/// What was stated for each running local job, by job ID.
#[derive(Default)]
pub(super) struct Statements {
    jobs: BTreeMap<u64, Stated>,
}

#[derive(Default)]
struct Stated {
    last: Option<Urgency>,
    sent_at: Duration,
    /// When the peer had the job and was first told of it.
    first_at: Option<Duration>,
    /// Since when this node would promise the deadline.
    feasible_since: Option<Duration>,
}

/// A running local job.
pub(super) struct LocalJob<'a> {
    pub(super) id: u64,
    pub(super) claim: &'a Claim,
    /// The peer has accepted the job.
    pub(super) is_open: bool,
    pub(super) grant: Option<RateGrant>,
}

impl Statements {
    /// Returns the outlook to show in place of `outlook`, or `None` if the peer's answer is about to arrive.
    pub(super) fn await_consent(
        &mut self,
        job: &LocalJob,
        outlook: Outlook,
        now: Duration,
    ) -> Option<Outlook> {
        let stated = self.jobs.entry(job.id).or_default();
        // Only a new promise needs consent, because an existing one is never withdrawn.
        if outlook.state != DeadlineState::Feasible || job.claim.is_promised() {
            stated.feasible_since = None;
            return Some(outlook);
        }
        let waited = now - *stated.feasible_since.get_or_insert(now);
        let peer = job.claim.peer.as_deref().unwrap_or_default();
        let instead = |state, reason| {
            Some(Outlook { state, reason: Some(reason), earliest_ms: None, ..outlook.clone() })
        };
        match job.grant.map(|grant| grant.consent) {
            Some(Consent::Given) => Some(outlook),
            Some(Consent::Refused) => {
                instead(DeadlineState::AtRisk, format!("{peer} has promised its link to other transfers"))
            }
            // The peer's control seems to be down. It then schedules nothing, so this node promises alone.
            None if stated.first_at.is_some_and(|first_at| now >= first_at + ANSWER_TIMEOUT) => Some(outlook),
            Some(Consent::Undecided) | None if waited < SILENT_WAIT => None,
            Some(Consent::Undecided) | None => instead(
                DeadlineState::Unknown,
                format!("{peer} has not confirmed that its link has room yet"),
            ),
        }
    }

    /// Returns the statements that are new or due for renewal, and forgets the jobs that are not in `jobs`.
    pub(super) fn state(&mut self, jobs: &[LocalJob], now: Duration) -> Vec<LocalUrgency> {
        let mut before = std::mem::take(&mut self.jobs);
        let mut statements = Vec::new();
        for job in jobs {
            let mut stated = before.remove(&job.id).unwrap_or_default();
            let needs = &job.claim.job;
            let wants_promise = job.claim.is_promised() || stated.feasible_since.is_some();
            let urgency = Urgency {
                weight: needs.priority.weight(),
                due_in_ms: needs.deadline.map_or(0, |deadline| (deadline.due_in_s * 1000.0).ceil() as u64),
                bytes_left: needs.bytes_left as u64,
                promise: if wants_promise && needs.deadline.is_some() {
                    Promise::Wanted
                } else {
                    Promise::None
                },
            };
            let is_new = stated
                .last
                .is_none_or(|last| (last.weight, last.promise) != (urgency.weight, urgency.promise));
            // The peer ranks a deadline by the bytes that remain, so it needs them in every round.
            if job.is_open && (is_new || needs.deadline.is_some() || now >= stated.sent_at + RENEWAL) {
                stated.last = Some(urgency);
                stated.sent_at = now;
                stated.first_at.get_or_insert(now);
                statements.push(LocalUrgency { job: job.id, urgency });
            }
            self.jobs.insert(job.id, stated);
        }
        statements
    }

    /// Whether a job still has to state its urgency for the first time, or waits for consent.
    pub(super) fn is_pending(&self) -> bool {
        self.jobs.values().any(|stated| stated.last.is_none() || stated.feasible_since.is_some())
    }
}

/// For this long, the wait for consent is not shown. It is shorter than the time that a submission waits for a verdict.
const SILENT_WAIT: Duration = Duration::from_millis(1500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
