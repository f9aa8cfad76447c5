//! Carries out one run: the commands before the transfer, the transfer, and the command after it. It also continues a
//! run that a restart has interrupted.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{CauseKind, Direction, RunState, ScheduleMark, ScheduleRun, TransferId, TransferState};
use dwcp_config::ScheduledJob;
use dwcp_job_adapter::check::check_request;
use tokio::sync::watch;

use super::SchedulesHandle;
use super::history::CurrentRun;
use super::request::{check, program, spool_directory};
use crate::hooks::Program;
use crate::http::ApiError;
use crate::jobs::{Deadline, JobRecord, JobRequest, LiveStats, PinnedAt, SCHEDULE_KEY_PREFIX};
use crate::util::printable;

/// The task of one run. It keeps the job with which it began, so that `after` matches `before`.
pub(super) struct Runner {
    handle: Arc<SchedulesHandle>,
    job: Arc<ScheduledJob>,
    current: CurrentRun,
    is_removed: watch::Receiver<bool>,
}

/// Whether this process has started a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Fresh,
    AfterRestart,
}

impl Runner {
    /// Starts the task for the current run of a schedule, unless that has one.
    pub(super) fn spawn(handle: &Arc<SchedulesHandle>, name: &str, start: Start) {
        let runner = handle.table().change(name, |entry| {
            let current = entry.history.current.clone().filter(|_| entry.runner.is_none())?;
            let is_removed = entry.runner.insert(watch::Sender::new(false)).subscribe();
            Some(Self { handle: Arc::clone(handle), job: Arc::clone(&entry.job), current, is_removed })
        });
        if let Some(runner) = runner.flatten() {
            tokio::spawn(runner.run(start));
        }
    }

    async fn run(mut self, start: Start) {
        if self.current.run.state == RunState::Running {
            if let Err(error) = self.deliver(start).await {
                self.fail(&error);
            }
            // The command `after` may have to undo `before`, so it does not wait for a store that fails.
            self.publish();
            drop(self.handle.store().await);
        }
        if let Err(error) = self.clean_up(self.current.run.state.name()).await {
            self.fail(&error);
        }
        let Self { handle, job, current: CurrentRun { run, .. }, .. } = &self;
        match &run.error {
            None => {
                tracing::info!(component = "schedules", schedule = job.name, run.snapshot, "a run is done")
            }
            Some(error) => {
                tracing::error!(component = "schedules", schedule = job.name, error, "a run has failed")
            }
        }
        self.publish();
        handle.table().change(&job.name, |entry| {
            entry.history.finish(&entry.job, handle.node.now().unix_ms);
            entry.runner = None;
        });
        // The task of all schedules repeats a write that fails.
        drop(handle.store().await);
    }

    /// Runs the steps up to the end of the transfer.
    async fn deliver(&mut self, start: Start) -> Result<(), String> {
        let mut job = None;
        if start == Start::AfterRestart {
            job = self.find_job().await?;
            if job.is_none() {
                self.undo_preparation().await?;
            }
        }
        let job = match job {
            Some(job) => job,
            None => {
                let mut is_removed = self.is_removed.clone();
                let request = tokio::select! {
                    request = self.prepare() => request?,
                    _ = is_removed.wait_for(|is_removed| *is_removed) => return Err(REMOVED.to_owned()),
                };
                self.submit(request).await?
            }
        };
        self.current.run.transfer = Some(TransferId(job));
        self.publish();
        let record = self.await_end(job).await?;
        self.conclude(&record);
        Ok(())
    }

    /// The job that the previous process has created for this run.
    async fn find_job(&self) -> Result<Option<u64>, String> {
        let (node, key) = (&self.handle.node, self.key());
        let active = node.lock().jobs.find_key(&key);
        let record = match active {
            Some(record) => Some(record),
            None => node.store.by_key(key).await.map_err(|error| error.to_string())?,
        };
        Ok(record.map(|record| record.id))
    }

    /// Lets a run start again whose commands a restart has interrupted.
    async fn undo_preparation(&mut self) -> Result<(), String> {
        self.current.interruptions += 1;
        // A command may reset the machine. A restore pauses all schedules, and their runs may have ended long ago.
        let is_paused = self.handle.table().get(&self.job.name).is_some_and(|entry| entry.is_paused);
        if is_paused || self.current.interruptions >= INTERRUPTIONS_MAX {
            return Err("a restart or a restore of the node has interrupted the run".to_owned());
        }
        self.await_stored().await;
        // `before` may not have got far enough for `after` to succeed. If something is left, the next `before` fails.
        drop(self.clean_up("interrupted").await);
        Ok(())
    }

    /// Runs the commands before the transfer, and returns its request.
    async fn prepare(&self) -> Result<Prepared, String> {
        self.await_stored().await;
        let (handle, job) = (Arc::clone(&self.handle), Arc::clone(&self.job));
        if let Some(before) = program(&handle, &job, &job.before.0) {
            execute("before", before, None).await?;
        }
        if let Some(command) = program(&handle, &job, &job.command.0) {
            let file = create_spool(&spool_directory(&handle, &job), &job.output).map_err(unspooled)?;
            execute("command", command, Some(file.try_clone().map_err(unspooled)?)).await?;
            // The job outlasts a power failure, and must not send a file that has lost its end.
            tokio::fs::File::from_std(file).sync_all().await.map_err(unspooled)?;
        }
        // This follows `before`, which may write the rule files.
        let checked = check(&handle, &job).await;
        handle.table().note_check(&job, checked.as_ref().err().cloned());
        self.complete(checked?)
    }

    /// Adds what depends on the time of this run.
    fn complete(&self, mut request: dwcp_api::SafeguardedRequest) -> Result<Prepared, String> {
        let now_ms = self.handle.node.now().unix_ms;
        let table = self.handle.table();
        let history = &table.get(&self.job.name).ok_or(REMOVED)?.history;
        let timetable = history.timetable(&self.job);
        if !request.sync.retain.is_empty() {
            request.sync.retain_group = dwcp_api::Schedule::retain_group(&self.job.name);
            request.sync.retain_utc_offset_seconds = Some(timetable.clock(now_ms).utc_offset_s());
        }
        if request.direction == Direction::Send {
            let within_ms = history.overdue_after_success_ms(&self.job).saturating_sub(now_ms);
            request.sync.schedule = Some(ScheduleMark {
                name: self.job.name.clone(),
                success_within_seconds: within_ms.div_ceil(1000),
            });
        }
        // A run that starts after its deadline has no claim on the bandwidth of others.
        let deadline_ms = self.current.run.due_at.and_then(|due| timetable.deadline(due.unix_ms()));
        let deadline =
            deadline_ms.filter(|at_ms| *at_ms > now_ms).map(|at_ms| Deadline { at_ms, expected_bytes: None });
        let (job, lists) =
            check_request(&request).map_err(|invalid| ApiError::from(invalid).detail().to_owned())?;
        Ok(Prepared { request: Arc::new(JobRequest { deadline, ..job }), lists })
    }

    /// Creates the job once the node accepts one.
    async fn submit(&self, Prepared { request, lists }: Prepared) -> Result<u64, String> {
        let node = &self.handle.node;
        let stored = node.store_lists(&request.options.sync, lists).await;
        stored.map_err(|error| format!("cannot store the lists of the transfer: {error}"))?;
        let (job, durable) = loop {
            if *self.is_removed.borrow() {
                return Err(REMOVED.to_owned());
            }
            let is_enabled = node.settings().config.enabled;
            let created = node.change(|state, now| {
                state.jobs.admit(is_enabled).ok()?;
                Some(state.jobs.create(Arc::clone(&request), Some(self.key()), PinnedAt::Neither, now))
            });
            match created {
                Some(created) => break created,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        if durable.await != Ok(true) {
            return Err("the job store has rejected the transfer; see `dwcp status`".to_owned());
        }
        node.pin_roots(job, &request).await;
        self.handle.transfers.sampler_wake.notify_one();
        Ok(job)
    }

    /// Waits for the end of the job, and cancels it if the schedule is removed.
    async fn await_end(&mut self, job: u64) -> Result<JobRecord, String> {
        let node = &self.handle.node;
        let changed = node.lock().jobs.watch(job);
        if let Some(mut changed) = changed {
            let mut ended = std::pin::pin!(async { while changed.changed().await.is_ok() {} });
            let is_removed = async { drop(self.is_removed.wait_for(|is_removed| *is_removed).await) };
            tokio::select! {
                () = &mut ended => {}
                () = is_removed => {
                    node.change(|state, now| drop(state.jobs.cancel(job, now)));
                    ended.await;
                }
            }
        }
        let record = node.store.one(job).await.map_err(|error| error.to_string())?;
        record.ok_or_else(|| format!("transfer {job} is missing from the history"))
    }

    fn conclude(&mut self, record: &JobRecord) {
        let transfer = record.document(LiveStats::default(), self.handle.node.now().unix_ms);
        let snapshot = transfer.note_causes.iter().find(|note| note.kind == CauseKind::Snapshot);
        let run = &mut self.current.run;
        run.snapshot = snapshot.and_then(|note| note.path.as_ref()).map(ToString::to_string);
        (run.bytes_total, run.bytes_wire) = (transfer.counts.bytes_total, transfer.counts.bytes_wire);
        // A file that vanishes during the run is no failure of a backup. The list of failures may be incomplete, so only a
        // receiver that has made a complete snapshot can vouch for more than it shows.
        let are_all_left_out = transfer.failures.iter().all(|failure| failure.left_out);
        let is_vouched = run.snapshot.as_ref().is_some_and(|name| !name.ends_with(".partial"));
        let is_listed = transfer.counts.failures <= transfer.failures.len() as u64;
        match transfer.state {
            TransferState::Done => run.state = RunState::Done,
            TransferState::Partial if are_all_left_out && (is_listed || is_vouched) => {
                run.state = RunState::Done
            }
            state => {
                let first =
                    transfer.failures.iter().find(|failure| !failure.left_out).map(|failure| &failure.error);
                let reason = first.or(transfer.error.as_ref()).map_or(state.name(), String::as_str);
                self.fail(&format!("transfer {}: {reason}", record.id));
                if state == TransferState::Partial {
                    self.current.run.state = RunState::Partial;
                }
            }
        }
    }

    /// Removes the command's output, and runs `after` with this result.
    async fn clean_up(&self, result: &str) -> Result<(), String> {
        let Self { handle, job, current, .. } = self;
        if let Err(error) = remove_spool(&spool_directory(handle, job)).await {
            tracing::warn!(component = "schedules", schedule = job.name, %error, "the output of a command remains");
        }
        let Some(after) = program(handle, job, &job.after.0) else { return Ok(()) };
        let snapshot = current.run.snapshot.as_deref().unwrap_or_default();
        let after = after
            .with_variable("DWCP_SCHEDULE_RESULT", result)
            .with_variable("DWCP_SCHEDULE_SNAPSHOT", snapshot);
        execute("after", after, None).await
    }

    /// Marks the run as failed. An earlier error stays first, because it is the cause.
    fn fail(&mut self, error: &str) {
        let ScheduleRun { state, error: known, .. } = &mut self.current.run;
        let error = printable(&error.replace('\n', "; ")).take(ERROR_CHARS_MAX).collect();
        *state = RunState::Failed;
        *known = Some(Vec::from_iter(known.take().into_iter().chain([error])).join("; then "));
    }

    /// Waits until the store has the run, because a restart must know that a command may have begun.
    async fn await_stored(&self) {
        self.publish();
        while self.handle.store().await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Copies the run's state into the table.
    fn publish(&self) {
        self.handle
            .table()
            .change(&self.job.name, |entry| entry.history.current = Some(self.current.clone()));
    }

    /// The idempotency key of the run's job. The time distinguishes it from a removed schedule of the same name.
    fn key(&self) -> String {
        let run = &self.current.run;
        format!("{SCHEDULE_KEY_PREFIX}{}:{}:{}", self.job.name, run.number, run.started_at.unix_ms())
    }
}

/// A job that is ready to be created.
struct Prepared {
    request: Arc<JobRequest>,
    lists: Option<Vec<u8>>,
}

async fn execute(key: &str, program: Program, output: Option<File>) -> Result<(), String> {
    let (result, last_lines) = program.run(output).await;
    let separator = if last_lines.is_empty() { "" } else { ": " };
    result.map_err(|error| format!("`{key}` {error}{separator}{last_lines}"))
}

/// A dump is as secret as its database, and its mode travels with it.
fn create_spool(directory: &Path, name: &str) -> io::Result<File> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(directory.join(name))?;
    directory.ancestors().take(3).try_for_each(|directory| File::open(directory)?.sync_all())?;
    Ok(file)
}

async fn remove_spool(directory: &Path) -> io::Result<()> {
    match tokio::fs::remove_dir_all(directory).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn unspooled(error: io::Error) -> String {
    format!("cannot keep the output of `command` in the state directory: {error}")
}

const REMOVED: &str = "the schedule was removed";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const INTERRUPTIONS_MAX: u32 = 5;
const ERROR_CHARS_MAX: usize = 600;
