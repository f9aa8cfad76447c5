//! Follows one part that the dataplane runs: retries transient failures, and converts its status to the terms of the
//! order rules.
use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{
    End, Ledger, Location, Observation, Outcome, Phase, Progress, Report, Role, Terms,
};
use dwcp_outcome::{Cause, CauseKind};

use super::arrival::Arrival;
use super::standby::Standby;
use crate::fleet::Fleet;
use crate::fleet::orders::details;
use crate::swarm::{PartState, PartStatus};

/// The state of one part since control declared it.
#[derive(Debug)]
pub(super) struct Run {
    role: Role,
    /// A new value makes the dataplane start the part again.
    pub(super) attempt: u32,
    /// The terms that are in the audit log.
    pub(super) terms: Terms,
    status: Option<PartStatus>,
    declared_at: Instant,
    retry_at: Option<Instant>,
    retry_delay: Duration,
    /// The most bytes that the part has had, and when it reached them or was last paused.
    bytes_max: u64,
    progress_at: Instant,
    /// When a source saw that every receiver had ended.
    served_at: Option<Instant>,
    /// The partners whose ban is in the audit log.
    banned: BTreeSet<String>,
    /// The path of the previous version. It is derived once, because that searches the archive.
    pub(super) base: OnceLock<Option<String>>,
    /// Whether the site has tried to return to the kept tree while the part waits for disk space.
    pub(super) has_tried_return: bool,
    pub(super) arrival: Arrival,
    pub(super) standby: Standby,
}

impl Run {
    pub(super) fn new(role: Role, terms: Terms, now: Instant) -> Self {
        let (status, retry_at, retry_delay) = (None, None, RETRY_DELAY_MIN);
        Self {
            role,
            attempt: 0,
            terms,
            status,
            declared_at: now,
            retry_at,
            retry_delay,
            bytes_max: 0,
            progress_at: now,
            served_at: None,
            banned: BTreeSet::new(),
            base: OnceLock::new(),
            has_tried_return: false,
            arrival: Arrival::default(),
            standby: Standby::default(),
        }
    }

    pub(super) fn handle_status(&mut self, status: Option<PartStatus>, now: Instant) {
        self.status = status;
        let bytes = self.status.as_ref().map_or(0, |status| status.verified_bytes);
        if bytes > self.bytes_max {
            (self.bytes_max, self.progress_at, self.retry_delay) = (bytes, now, RETRY_DELAY_MIN);
        }
        match self.retry_at {
            _ if !self.failure().is_some_and(is_transient) => self.retry_at = None,
            None => self.retry_at = Some(now + self.retry_delay),
            Some(due) if now < due => {}
            Some(_) => {
                self.retry_delay = (self.retry_delay * 2).min(RETRY_DELAY_MAX);
                (self.attempt, self.retry_at) = (self.attempt.wrapping_add(1), None);
            }
        }
    }

    /// A partner that has served a wrong piece, once for each.
    pub(super) fn poll_banned(&mut self) -> Option<&str> {
        let mut banned = self.status.as_ref()?.partners.iter().filter(|partner| partner.is_banned);
        banned.find(|partner| self.banned.insert(partner.name.clone())).map(|partner| partner.name.as_str())
    }

    /// A paused part is not stalled.
    pub(super) fn handle_pause(&mut self, now: Instant) {
        self.progress_at = now;
    }

    /// The time for which a part waits for its source's upgrade does not count towards its expiry. It still counts as stalled.
    pub(super) fn handle_outdated_source(&mut self, now: Instant) {
        let stalled = now.duration_since(self.progress_at);
        self.progress_at += stalled.saturating_sub(STARVED_AFTER);
    }

    /// The part's state for the order rules, without the author's right and the clearance.
    pub(super) fn observe(&self, now: Instant, now_ms: u64) -> Observation {
        Observation {
            now_ms,

            result: self.result(now_ms),
            is_running: true,
            stalled_ms: now.duration_since(self.progress_at).as_millis() as u64,
            is_disk_full: self.failure() == Some(ErrorCode::NoSpace),
            ..Observation::default()
        }
    }

    fn result(&self, now_ms: u64) -> Option<End> {
        // An old status may be that of a dataplane that has died since.
        let status = self.status.as_ref().filter(|status| status.age < STATUS_AGE_MAX)?;
        match (&status.failure, status.state) {
            (Some(failure), PartState::Failed) if !is_transient(failure.code) => {
                let outcome =
                    if failure.code == ErrorCode::Forbidden { Outcome::Denied } else { Outcome::Failed };
                Some(failure.end(outcome, now_ms))
            }
            // A source is complete when it has hashed everything, and then still has to send it.
            (_, PartState::Complete) if self.role == Role::Receiver => Some(End::done(now_ms)),
            _ => None,
        }
    }

    /// Whether the status counts everything that a source has sent before the first call. That is so if it is newer, or if
    /// every partner had finished. The dataplane reports at once when that changes.
    pub(super) fn has_final_counters(&mut self, now: Instant) -> bool {
        let waited = now.duration_since(*self.served_at.get_or_insert(now));
        let is_final = |status: &PartStatus| {
            let have_finished =
                !status.partners.is_empty() && status.partners.iter().all(|it| !it.is_connected);
            have_finished || status.age < waited
        };
        waited >= STATUS_AGE_MAX || self.status.as_ref().is_some_and(is_final)
    }

    /// Adds the part's counters to its end.
    pub(super) fn complete(&self, ledger: &Ledger, end: End) -> End {
        let Some(status) = &self.status else { return end };
        let bytes = if self.role == Role::Source { status.total_bytes } else { status.verified_bytes };
        let is_copy = end.outcome == Outcome::Done && ledger.order.dataset().is_some();
        let root = if is_copy || end.report.digest.is_some() { status.root } else { None };
        let manifest = root.map(|root| blake3::Hash::from_bytes(root).to_hex().to_string()).or(end.manifest);
        let Report { deleted, omitted, omissions, notes, note_kinds, .. } = self.report(ledger, status);
        let report = Report {
            deleted,
            omitted,
            omissions,
            notes: [end.report.notes, notes].concat(),
            note_kinds: [end.report.note_kinds, note_kinds].concat(),
            ..end.report
        };
        let error = end.error.or_else(|| report.describe_omissions());
        End { bytes, bytes_sent: status.sent_bytes, manifest, error, report, ..end }.sanitized()
    }

    fn report(&self, ledger: &Ledger, status: &PartStatus) -> Report {
        if self.role == Role::Source {
            return Report::default();
        }
        let report = Report {
            deleted: if ledger.order.merge().delete { status.report.deleted } else { None },
            ..status.report.clone()
        };
        // The order that first sent a data set or a restored release has reported its omissions.
        if ledger.order.from == Location::Pool || ledger.order.undone().is_some() {
            Report { omitted: 0, omissions: Vec::new(), ..report }
        } else {
            report
        }
    }

    pub(super) fn progress(&self, ledger: &Ledger, now: Instant) -> Progress {
        // A revert has no part in the dataplane.
        if ledger.order.reverted().is_some() {
            return Progress { phase: Phase::Running, ..Progress::default() };
        }
        let Some(status) = &self.status else {
            let is_overdue = now.duration_since(self.declared_at) >= STATUS_AGE_MAX;
            return Progress {
                phase: if is_overdue { Phase::NoDataplane } else { Phase::Starting },
                ..Progress::default()
            };
        };
        let phase = match status.state {
            _ if status.age >= STATUS_AGE_MAX => Phase::NoDataplane,
            PartState::Failed if self.failure() == Some(ErrorCode::NoSpace) => Phase::DiskFull,
            PartState::Starting | PartState::Failed => Phase::Starting,
            PartState::Running | PartState::Complete => Phase::Running,
        };
        let is_source = self.role == Role::Source;
        Progress {
            phase,
            bytes_done: if is_source { 0 } else { status.verified_bytes },
            bytes_total: if status.root.is_some() { status.total_bytes } else { 0 },
            rate_bytes_per_s: if is_source { status.send_bytes_per_s } else { status.receive_bytes_per_s },
            bytes_sent: status.sent_bytes,
            available_permille: available_permille(status, ledger.order.bytes),
            is_ready: ledger.order.is_atomic() && self.arrival.is_ready(),
            is_switching: ledger.order.is_atomic() && self.arrival.is_switching(),
            ..Progress::default()
        }
    }

    /// Why the part makes no progress, if its phase does not tell.
    pub(super) fn obstacle(&self, fleet: &Fleet, ledger: &Ledger, stalled: Duration) -> Option<Cause> {
        let status = self.status.as_ref().filter(|status| status.age < STATUS_AGE_MAX)?;
        if let Some(failure) = &status.failure {
            let text = &failure.text[..failure.text.floor_char_boundary(OBSTACLE_BYTES_MAX)];
            let cause = Cause {
                errno: failure.cause.errno,
                ..Cause::new(CauseKind::from_name(&failure.cause.kind), text)
            };
            return (failure.code != ErrorCode::NoSpace)
                .then(|| details::withhold_obstacle(fleet, ledger, cause));
        }
        let lacks_pieces = status.root.is_none() || status.pieces_available < status.pieces;
        let text = "no reachable member offers the missing files; start one that has them, set fleet.relay on the hub if \
                    the sites are behind NAT, or send the release again";
        (stalled >= STARVED_AFTER && lacks_pieces).then(|| Cause::new(CauseKind::Unreachable, text))
    }

    fn failure(&self) -> Option<ErrorCode> {
        let status = self.status.as_ref().filter(|status| status.state == PartState::Failed)?;
        status.failure.as_ref().map(|failure| failure.code)
    }
}

fn is_transient(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::NoSpace | ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout)
}

/// An incomplete manifest lists only the first pieces, so their share is scaled by the size at submission.
fn available_permille(status: &PartStatus, order_bytes: u64) -> u16 {
    let listed = f64::from(status.pieces_available) / f64::from(status.pieces.max(1));
    let known = if status.root.is_some() {
        1.0
    } else {
        (status.total_bytes as f64 / order_bytes.max(1) as f64).min(0.999)
    };
    (listed.min(1.0) * known * 1000.0) as u16
}

const OBSTACLE_BYTES_MAX: usize = 400;
/// A late receiver has asked the source too by then.
const STARVED_AFTER: Duration = Duration::from_secs(30);
const STATUS_AGE_MAX: Duration = Duration::from_secs(5);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::SwarmError;

    fn status(state: PartState, failure: Option<ErrorCode>) -> Option<PartStatus> {
        Some(PartStatus {
            state,
            failure: failure.map(|code| SwarmError::new(code, "why")),
            root: None,
            total_bytes: 0,
            files: 0,
            verified_bytes: 0,
            sent_bytes: 0,
            received_bytes: 0,
            send_bytes_per_s: 0,
            receive_bytes_per_s: 0,
            pieces: 0,
            pieces_held: 0,
            pieces_available: 0,
            source_can_leave: false,
            blocked_links: 0,
            partners: Vec::new(),
            report: Report::default(),
            age: Duration::ZERO,
        })
    }

    #[test]
    fn a_full_disk_is_retried_with_backoff() {
        let start = Instant::now();
        let mut run = Run::new(Role::Receiver, Terms::default(), start);
        let mut retries = Vec::new();
        for second in 0..40 {
            let (now, attempt) = (start + Duration::from_secs(second), run.attempt);
            run.handle_status(status(PartState::Failed, Some(ErrorCode::NoSpace)), now);
            retries.extend((run.attempt != attempt).then_some(second));
            let observation = run.observe(now, 0);
            assert!(observation.is_disk_full && observation.result.is_none());
            assert_eq!(observation.stalled_ms, second * 1000);
        }
        assert_eq!(retries, [5, 16, 37]);
    }

    #[test]
    fn the_wait_for_an_outdated_source_does_not_count_towards_the_expiry() {
        let start = Instant::now();
        let mut run = Run::new(Role::Receiver, Terms::default(), start);
        let week_later = start + Duration::from_secs(7 * 24 * 3600);
        run.handle_outdated_source(week_later);
        assert_eq!(run.observe(week_later, 0).stalled_ms, 30_000);
        assert_eq!(run.observe(week_later + Duration::from_secs(5), 0).stalled_ms, 35_000);
    }

    #[test]
    fn only_a_current_and_final_status_is_a_result() {
        let outcome = |role, status| {
            let mut run = Run::new(role, Terms::default(), Instant::now());
            run.handle_status(status, Instant::now());
            run.result(0).map(|end| end.outcome)
        };
        let complete = status(PartState::Complete, None);
        assert_eq!(outcome(Role::Receiver, complete.clone()), Some(Outcome::Done));
        assert_eq!(outcome(Role::Source, complete.clone()), None);
        assert_eq!(
            outcome(Role::Receiver, complete.map(|it| PartStatus { age: STATUS_AGE_MAX, ..it })),
            None
        );
        assert_eq!(
            outcome(Role::Source, status(PartState::Failed, Some(ErrorCode::Changed))),
            Some(Outcome::Failed)
        );
    }
}
