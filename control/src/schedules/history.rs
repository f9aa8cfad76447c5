//! What a node remembers of one schedule, and the decisions that follow from that: whether a run is due, and whether the
//! schedule is overdue. The caller supplies the wall clock, which may jump in either direction.
use dwcp_api::{RunState, ScheduleRun, Timestamp};
use dwcp_config::{ScheduledJob, Timetable};
use serde::{Deserialize, Serialize};

/// The stored state of a schedule. All times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    /// The due times for which `position` holds, as [`ScheduledJob::when`] describes them.
    when: String,
    anchor_ms: u64,
    position: Position,
    /// The position that lay far ahead of the clock. It applies again if the clock jumps back to it.
    set_aside: Option<Position>,
    pub(crate) current: Option<CurrentRun>,
    /// Newest first.
    pub(crate) runs: Vec<ScheduleRun>,
    pub(crate) last_success: Option<ScheduleRun>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    /// No due time up to this one needs a run.
    handled_ms: u64,
    overdue_ms: u64,
}

/// A run that has not ended. It is stored before its first command, so that a restart knows what to clean up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CurrentRun {
    /// Once this has a result, only the command `after` remains.
    pub(crate) run: ScheduleRun,
    /// The restarts that have interrupted its commands.
    pub(crate) interruptions: u32,
}

impl History {
    pub(crate) fn timetable<'a>(&self, job: &'a ScheduledJob) -> Timetable<'a> {
        job.timetable(self.anchor_ms)
    }

    /// Follows a change of the due times or a jump of the clock. Returns whether the history must be stored.
    pub(crate) fn handle_time(&mut self, job: &ScheduledJob, now_ms: u64) -> bool {
        let before = (self.position, self.set_aside);
        let when = job.when();
        let is_retimed = when != self.when;
        if is_retimed {
            let was_overdue = !self.when.is_empty() && self.is_overdue(now_ms);
            (self.when, self.anchor_ms, self.set_aside) = (when, now_ms, None);
            // The new times have not been missed. They must not silence an alert, either.
            self.position = Position::at(&self.timetable(job), now_ms);
            if was_overdue {
                self.position.overdue_ms = before.0.overdue_ms;
            }
        }
        let timetable = self.timetable(job);
        if spans_two_runs(&timetable, now_ms, self.position.handled_ms) {
            // After a small step back, the node waits, so that no run repeats. After a large one, waiting would stop the
            // schedule for as long as the clock was wrong.
            self.set_aside = Some(std::mem::replace(&mut self.position, Position::at(&timetable, now_ms)));
        }
        // The clock has got there run by run, so that position came from a wrong clock.
        self.set_aside.take_if(|aside| aside.handled_ms <= self.position.handled_ms);
        is_retimed || before != (self.position, self.set_aside)
    }

    /// Follows a jump forward that the node has seen. If the clock returns to where it once stepped back from, it was wrong in
    /// between, and the runs before that count. An outage proves no such thing, and a skipped run is worse than a repeated one.
    pub(crate) fn handle_jump_forward(&mut self, job: &ScheduledJob, now_ms: u64) -> bool {
        let timetable = self.timetable(job);
        let aside = self.set_aside.take_if(|aside| !spans_two_runs(&timetable, now_ms, aside.handled_ms));
        aside.inspect(|aside| self.position = *aside).is_some()
    }

    /// The first due time that has had no run. It lies in the past if a run is due.
    pub(crate) fn next_due_ms(&self, job: &ScheduledJob) -> u64 {
        self.timetable(job).next_after(self.position.handled_ms)
    }

    pub(crate) fn overdue_ms(&self) -> u64 {
        self.position.overdue_ms
    }

    pub(crate) fn is_overdue(&self, now_ms: u64) -> bool {
        now_ms >= self.position.overdue_ms
    }

    /// The time at which the schedule will be overdue if the current run succeeds.
    pub(crate) fn overdue_after_success_ms(&self, job: &ScheduledJob) -> u64 {
        Position::at(&self.timetable(job), self.position.handled_ms).overdue_ms
    }

    /// Begins a run, which stands for all due times that have passed. Returns false if one is in progress.
    pub(crate) fn start(&mut self, job: &ScheduledJob, now_ms: u64) -> bool {
        if self.current.is_some() {
            return false;
        }
        let is_due = self.next_due_ms(job) <= now_ms;
        let run = ScheduleRun {
            number: self.runs.first().map_or(1, |last| last.number + 1),
            state: RunState::Running,
            due_at: is_due.then(|| Timestamp::from_unix_ms(self.timetable(job).last_until(now_ms))),
            started_at: Timestamp::from_unix_ms(now_ms),
            finished_at: None,
            transfer: None,
            bytes_total: 0,
            bytes_wire: 0,
            snapshot: None,
            error: None,
        };
        self.position.handled_ms = self.position.handled_ms.max(now_ms);
        self.current = Some(CurrentRun { run, interruptions: 0 });
        true
    }

    /// Ends the current run with the result that it has.
    pub(crate) fn finish(&mut self, job: &ScheduledJob, now_ms: u64) {
        let Some(CurrentRun { mut run, .. }) = self.current.take() else { return };
        run.finished_at = Some(Timestamp::from_unix_ms(now_ms));
        if run.state == RunState::Done {
            self.position.overdue_ms = self.overdue_after_success_ms(job);
            self.last_success = Some(run.clone());
        }
        self.runs.insert(0, run);
        self.runs.truncate(RUNS_KEPT);
    }
}

impl Position {
    /// The position of a schedule that owes no run at this time.
    fn at(timetable: &Timetable<'_>, handled_ms: u64) -> Self {
        Self { handled_ms, overdue_ms: timetable.overdue_from(timetable.next_after(handled_ms)) }
    }
}

fn spans_two_runs(timetable: &Timetable<'_>, from_ms: u64, to_ms: u64) -> bool {
    from_ms < to_ms && timetable.next_after(timetable.next_after(from_ms)) <= to_ms
}

const RUNS_KEPT: usize = 14;
