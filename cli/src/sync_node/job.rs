//! One transfer of a temporary node, as a sans-io state machine. A command waits for it, so it differs from a job of
//! control: nothing is stored, and it fails if it would have to wait for an operator.
use std::time::Duration;

use dwcp_abi::ipc::{Command, Event, ForgetJob, JobFinished, JobProgress, Outcome, ShareJob};
use dwcp_abi::wire::JobShare;
use dwcp_api::{Counts, PathText, SafeguardedRequest, Transfer, TransferState};
use dwcp_job_adapter::check::{Invalid, check_request, check_size};
use dwcp_job_adapter::document::Status;
use dwcp_job_adapter::outcome::{causes, final_state, running_state};
use dwcp_job_adapter::progress::{accumulate, after_freeing};
use dwcp_job_adapter::share::{divided, share_at};
use dwcp_job_adapter::{JobRequest, PassEnd, Passes, RateMeter, encode};
use dwcp_outcome::{Cause, CauseKind};

use crate::exit::CliError;

/// Validates a request. Also returns the lists that must be stored for the job, if there are any.
pub(super) fn checked(request: &SafeguardedRequest) -> Result<(JobRequest, Option<Vec<u8>>), CliError> {
    let invalid = |(Invalid::Malformed(message) | Invalid::Unprocessable(message))| CliError::usage(message);
    let (job, lists) = check_request(request).map_err(invalid)?;
    check_size(&job).map_err(invalid)?;
    Ok((job, lists))
}

/// The time on the monotonic clock and on the wall clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) uptime: Duration,
    pub(super) unix_ms: u64,
}

pub(super) struct Job {
    id: u64,
    request: JobRequest,
    created: Now,
    state: TransferState,
    attempt: u32,
    passes: Passes,
    /// When the next attempt starts; `None` during an attempt and after the end.
    due: Option<Duration>,
    /// Consecutive attempts that got no further than the earlier ones.
    fruitless_attempts: u32,
    /// The most bytes that the receiver had after any attempt.
    reached_bytes: u64,
    /// The share that the current attempt has.
    share: JobShare,
    /// The worker holds the result of an attempt, which it may now forget.
    has_result: bool,
    /// The command has not seen the latest state.
    has_changed: bool,
    counts: Counts,
    /// The counts at the start of the current attempt.
    counts_before: Counts,
    is_scanned: bool,
    lanes: u16,
    rate: RateMeter,
    current_file: Option<PathText>,
    causes: Vec<Cause>,
    changes: Vec<u8>,
}

impl Job {
    pub(super) fn new(id: u64, request: JobRequest, now: Now) -> Self {
        Self {
            id,
            passes: Passes::new(&request, 0),
            request,
            created: now,
            state: TransferState::Queued,
            attempt: 0,
            due: Some(now.uptime),
            fruitless_attempts: 0,
            reached_bytes: 0,
            share: JobShare::default(),
            has_result: false,
            has_changed: true,
            counts: Counts::default(),
            counts_before: Counts::default(),
            is_scanned: false,
            lanes: 0,
            rate: RateMeter::new(RATE_WINDOW),
            current_file: None,
            causes: Vec::new(),
            changes: Vec::new(),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Handles an event of the near node. Events about other jobs or attempts are ignored.
    pub(super) fn handle_event(&mut self, event: &Event<'_>, now: Now) {
        let is_current = |job, attempt| job == self.id && attempt == self.attempt && self.is_in_attempt();
        match event {
            Event::Progress(progress) if is_current(progress.job, progress.attempt) => {
                self.handle_progress(progress, now)
            }
            Event::Finished(finished) if is_current(finished.job, finished.attempt) => {
                self.handle_finished(finished, now)
            }
            Event::CurrentFile(file) if is_current(file.job, file.attempt) => {
                self.current_file = PathText::new(file.name).ok()
            }
            _ => {}
        }
    }

    /// The encoded commands that are due for the job's home worker. The `running` jobs divide the command's limit.
    pub(super) fn poll_commands(&mut self, now: Now, running: usize) -> Vec<Vec<u8>> {
        let mut commands = Vec::new();
        if std::mem::take(&mut self.has_result) {
            commands.push(encode::encode(&Command::Forget(ForgetJob { job: self.id })));
        }
        if self.due.take_if(|due| *due <= now.uptime).is_some() {
            self.begin_attempt();
            commands.push(encode::start(&self.request, self.id, self.attempt, &self.passes));
        }
        // The limit may depend on the time of day.
        let share = divided(share_at(&self.request.options, now.unix_ms / 1000), running);
        if self.is_in_attempt() && std::mem::replace(&mut self.share, share) != share {
            commands.push(encode::encode(&Command::Share(ShareJob { job: self.id, share })));
        }
        // `checked` has validated the size of the only command that can be too long.
        commands.into_iter().flatten().collect()
    }

    /// The state of the transfer, if it has changed since the last call.
    pub(super) fn poll_transfer(&mut self, now: Now) -> Option<Transfer> {
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        // The wall clock may be stepped during the transfer.
        let now_ms = self.created.unix_ms + now.uptime.saturating_sub(self.created.uptime).as_millis() as u64;
        let status = Status {
            id: self.id,
            state: self.state,
            attempt: self.attempt,
            is_scanned: self.is_scanned,
            lanes: self.lanes,
            counts: self.counts,
            created_ms: self.created.unix_ms,
            started_ms: Some(self.created.unix_ms),
            finished_ms: self.state.is_final().then_some(now_ms),
            causes: &self.causes,
            changes: &self.changes,
            current_file: self.current_file.as_ref(),
            rate_bytes_per_s: self.rate.per_second().unwrap_or(0.0) as u64,
        };
        Some(status.document(&self.request, now_ms))
    }

    fn is_in_attempt(&self) -> bool {
        self.due.is_none() && !self.state.is_final()
    }

    fn begin_attempt(&mut self) {
        self.attempt += 1;
        self.state = TransferState::Queued;
        self.counts_before = self.counts;
        self.share = JobShare::default();
        self.rate = RateMeter::new(RATE_WINDOW);
        self.current_file = None;
    }

    fn handle_progress(&mut self, progress: &JobProgress, now: Now) {
        self.has_changed = true;
        self.state = running_state(progress.state);
        self.lanes = progress.lanes;
        // The error of the previous attempt stays until this one has a lane.
        if progress.lanes > 0 {
            self.causes.clear();
        }
        if accumulate(&mut self.counts, &self.counts_before, &progress.counts) {
            self.is_scanned = progress.scanned;
        }
        self.rate.observe(now.uptime, progress.counts.bytes_done);
    }

    fn handle_finished(&mut self, finished: &JobFinished<'_>, now: Now) {
        self.has_changed = true;
        self.has_result = true;
        accumulate(&mut self.counts, &self.counts_before, &finished.counts);
        self.lanes = finished.lanes;
        self.changes = finished.changes.to_vec();
        self.causes = causes(finished.outcome, finished.text);
        if let Some(end) = self.passes.handle_end(finished.outcome, &mut self.causes) {
            if end == PassEnd::Freeing {
                self.counts = after_freeing(&self.counts, &self.counts_before);
            }
            self.causes.clear();
            self.due = Some(now.uptime);
            return;
        }
        if let Some(state) = final_state(finished) {
            self.state = state;
            return;
        }

        let has_progressed = finished.counts.bytes_done > self.reached_bytes;
        self.reached_bytes = self.reached_bytes.max(finished.counts.bytes_done);
        self.fruitless_attempts = if has_progressed { 0 } else { self.fruitless_attempts + 1 };
        let changed_root = self.causes.first_mut().filter(|cause| cause.kind == CauseKind::FileSystemChanged);
        let needs_operator = finished.outcome == Outcome::NoSpace || changed_root.is_some();
        if needs_operator || self.fruitless_attempts >= FRUITLESS_ATTEMPTS_MAX {
            self.state = TransferState::Failed;
            changed_root.into_iter().for_each(advise_restart);
            return;
        }
        self.state = TransferState::Interrupted;
        self.lanes = 0;
        self.due = Some(now.uptime + PAUSE * self.fruitless_attempts.max(1));
    }
}

/// Rewords the error of a changed file system, with which the job of a configured node would wait for an operator.
fn advise_restart(cause: &mut Cause) {
    let description =
        cause.reason.rsplit_once("; ").map_or(&cause.reason[..], |(description, _advice)| description);
    cause.reason = format!("{description}; restore the original file system, and run the command again");
    cause.context = Box::default();
}

const FRUITLESS_ATTEMPTS_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);
const RATE_WINDOW: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use dwcp_abi::codec::Encoded as _;
    use dwcp_abi::ipc;
    use dwcp_api::Direction;
    use dwcp_job_adapter::JobOptions;

    use super::*;

    fn at(seconds: u64) -> Now {
        Now { uptime: Duration::from_secs(seconds), unix_ms: 1_800_000_000_000 }
    }

    fn job(bandwidth_limit: &str) -> Job {
        let path = || PathText::new("/data").unwrap();
        let options = JobOptions { bandwidth_limit: bandwidth_limit.to_owned(), ..JobOptions::default() };
        let request = JobRequest {
            deadline: None,
            direction: Direction::Send,
            peer: "far".to_owned(),
            sources: vec![path()],
            destination: path(),
            options,
        };
        Job::new(1, request, at(0))
    }

    fn commands(job: &mut Job, now: Now) -> Vec<String> {
        let describe = |bytes: &Vec<u8>| match Command::decode(bytes).unwrap() {
            Command::Send(send) => format!("start {}", send.attempt),
            Command::Share(share) => format!("limit {}", share.share.bytes_per_s),
            Command::Forget(_) => "forget".to_owned(),
            other => panic!("{other:?}"),
        };
        job.poll_commands(now, 1).iter().map(describe).collect()
    }

    /// Starts the next attempt, and ends it in this way.
    fn attempt(job: &mut Job, outcome: Outcome, kind: CauseKind, bytes_done: u64) -> Transfer {
        let now = at(u64::from(job.attempt) * 10);
        job.poll_commands(now, 1);
        let counts = ipc::Counts { bytes_done, bytes_wire: 10, ..ipc::Counts::NOTHING };
        let text = &dwcp_outcome::list::encode(&[Cause::new(kind, "lost")], 100);
        let finished = JobFinished {
            job: 1,
            attempt: job.attempt,
            outcome,
            lanes: 1,
            counts,
            elapsed_ns: 1,
            text,
            changes: &[],
            is_accepted: true,
        };
        job.handle_event(&Event::Finished(finished), now);
        job.poll_transfer(now).unwrap()
    }

    #[test]
    fn a_job_is_retried_until_three_attempts_in_a_row_make_no_progress() {
        let mut job = job("");
        for bytes_done in [0, 0, 5, 5, 0] {
            assert_eq!(
                attempt(&mut job, Outcome::Interrupted, CauseKind::Unreachable, bytes_done).state,
                TransferState::Interrupted
            );
        }
        let transfer = attempt(&mut job, Outcome::Interrupted, CauseKind::Unreachable, 5);
        assert_eq!(
            (transfer.state, transfer.attempt, transfer.counts.bytes_wire),
            (TransferState::Failed, 6, 60)
        );
        assert_eq!(transfer.error.as_deref(), Some("lost"));
    }

    #[test]
    fn a_job_does_not_wait_for_an_operator() {
        for (outcome, kind) in
            [(Outcome::NoSpace, CauseKind::NoSpace), (Outcome::Postponed, CauseKind::FileSystemChanged)]
        {
            assert_eq!(attempt(&mut job(""), outcome, kind, 5).state, TransferState::Failed);
        }
    }

    #[test]
    fn each_attempt_gets_the_bandwidth_limit() {
        let mut job = job("8Mbps");
        assert_eq!(commands(&mut job, at(0)), ["start 1", "limit 1000000"]);
        attempt(&mut job, Outcome::Interrupted, CauseKind::Unreachable, 0);
        assert_eq!(commands(&mut job, at(10)), ["forget"]);
        assert_eq!(commands(&mut job, at(11)), ["start 2", "limit 1000000"]);
    }
}
