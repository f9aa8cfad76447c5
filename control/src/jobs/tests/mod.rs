//! A harness that runs the job table in virtual time, with a scripted store and dataplane.
mod breakers;
mod deadlines;
mod no_space;
mod operations;
mod peer_identity;
mod persist;
mod priorities;
mod progress;
mod reconcile;
mod retry;
mod slots;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Command, Counts, Event, JobFinished, JobProgress, JobState, Outcome};
use dwcp_api::{Direction, PathText, TransferState};
use dwcp_job_adapter::JobOptions;

use super::*;

struct Fixture {
    jobs: Jobs,
    now: Now,
    /// The last stored record of each job.
    stored: BTreeMap<u64, JobRecord>,
    store_works: bool,
    /// The duration that finished attempts report.
    elapsed_ns: u64,
    /// The progress that attempts report.
    bytes_done: u64,
    /// Whether the attempts that end were accepted.
    is_accepted: bool,
}

/// A configuration with one peer, paris.
fn config() -> dwcp_config::Config {
    let identity = dwcp_config::Identity([1; 32]);
    let peer = dwcp_config::Peer { name: "paris".into(), identity, ..dwcp_config::Peer::default() };
    dwcp_config::Config { peers: vec![peer], ..dwcp_config::Config::default() }
}

impl Fixture {
    fn new() -> Self {
        let mut jobs = Jobs::new(&config());
        jobs.handle_recovered(crate::jobs::RecoveredJobs { next_id: 1, ..Default::default() });
        let now = Now { uptime: Duration::ZERO, unix_ms: 1_000_000 };
        Self {
            jobs,
            now,
            stored: BTreeMap::new(),
            store_works: true,
            elapsed_ns: 5,
            bytes_done: 0,
            is_accepted: false,
        }
    }

    /// A harness with an attached dataplane.
    fn attached() -> Self {
        let mut bench = Self::new();
        bench.attach(7);
        bench
    }

    fn settle(&mut self) {
        while let Some(Effect { record, then }) = self.jobs.poll_effect() {
            let id = record.id;
            if self.store_works {
                self.stored.insert(id, record);
            }
            let stored = if self.store_works { Ok(()) } else { Err("no room".to_owned()) };
            self.jobs.handle_stored(id, then, stored, self.now);
        }
    }

    fn create_job(&mut self) -> u64 {
        let request = JobRequest {
            direction: Direction::Send,
            peer: "paris".into(),
            sources: vec![PathText::new("/srv/a").unwrap()],
            destination: PathText::new("in/a").unwrap(),
            options: JobOptions::default(),
            deadline: None,
        };
        let (id, _durable) = self.jobs.create(Arc::new(request), None, PinnedAt::Neither, self.now);
        self.settle();
        id
    }

    fn attach(&mut self, instance: u64) {
        self.jobs.handle_attached(instance, 1, self.now);
        self.settle();
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now.uptime += Duration::from_secs(1);
            self.now.unix_ms += 1000;
            self.jobs.handle_tick(self.now);
            self.settle();
        }
    }

    /// Drains the only worker's commands as text, such as `start 1`, `forget`, `cancel` or `snapshot`.
    fn commands(&mut self) -> Vec<String> {
        let mut all = Vec::new();
        while let Some(bytes) = self.jobs.next_command(0) {
            all.push(match Command::decode(bytes).unwrap() {
                Command::Send(send) => format!("start {}", send.attempt),
                Command::Fetch(fetch) => format!("start {}", fetch.attempt),
                Command::Cancel(_) => "cancel".into(),
                Command::Pause(_) => "pause".into(),
                Command::Share(create_job) => {
                    format!("share {} {}", create_job.share.weight, create_job.share.bytes_per_s)
                }
                Command::Lease(lease) => format!("lease {} {}", lease.share.weight, lease.share.bytes_per_s),
                Command::Urgency(_) | Command::LeaseIncoming(_) => "scheduler".into(),
                Command::Forget(_) => "forget".into(),
                Command::ForgetIncoming(_) => "forget incoming".into(),
                Command::Snapshot(_) => "snapshot".into(),
                Command::Ping(_) => "ping".into(),
                Command::Baselines(_) => "baselines".into(),
            });
            self.jobs.handle_command_taken(0);
        }
        all
    }

    fn progress(&mut self, job: u64, attempt: u32) {
        self.count(job, attempt, Counts { bytes_done: self.bytes_done, ..Counts::NOTHING });
    }

    fn count(&mut self, job: u64, attempt: u32, counts: Counts) {
        let progress =
            JobProgress { job, attempt, state: JobState::Running, scanned: true, lanes: 4, counts };
        self.jobs.handle_event(0, &Event::Progress(progress), self.now).unwrap();
        self.settle();
    }

    fn finish(&mut self, job: u64, attempt: u32, outcome: Outcome) {
        self.finish_with_text(job, attempt, outcome, 0, b"no route");
    }

    /// Finishes an attempt with this count of entries done and this error text.
    fn finish_with_text(&mut self, job: u64, attempt: u32, outcome: Outcome, entries: u64, text: &[u8]) {
        let counts = Counts { bytes_done: self.bytes_done, entries_done: entries, ..Counts::NOTHING };
        self.finish_counted(job, attempt, outcome, text, counts);
    }

    fn finish_counted(&mut self, job: u64, attempt: u32, outcome: Outcome, text: &[u8], counts: Counts) {
        let finished = JobFinished {
            job,
            attempt,
            outcome,
            lanes: 0,
            counts,
            elapsed_ns: self.elapsed_ns,
            text,
            changes: b"",
            is_accepted: self.is_accepted,
        };
        self.jobs.handle_event(0, &Event::Finished(finished), self.now).unwrap();
        self.settle();
    }
}

fn state(bench: &Fixture, id: u64) -> TransferState {
    bench.stored[&id].state
}
