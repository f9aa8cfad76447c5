//! Schedules: named transfers that a node starts by itself.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp, TransferId};

documents!(Schedule = "dwcp.schedule/1", ScheduleList = "dwcp.schedules/1");

/// Response of `GET /api/v1/dwcp/schedules`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScheduleList {
    /// `dwcp.schedules/1`.
    pub schema: SchemaName,
    /// This node's schedules, by name. Each lists only its last finished run.
    pub schedules: Vec<Schedule>,
    /// The schedules of peers that have sent to this node.
    pub incoming: Vec<IncomingSchedule>,
}

impl ScheduleList {
    /// Whether a schedule is overdue or has failed.
    #[must_use]
    pub fn has_trouble(&self) -> bool {
        self.schedules.iter().any(|schedule| schedule.overdue || schedule.has_failed())
            || self.incoming.iter().any(|schedule| schedule.overdue)
    }
}

/// One of this node's schedules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Schedule {
    /// `dwcp.schedule/1`.
    pub schema: SchemaName,
    /// Its name in the configuration.
    pub name: String,
    /// Its due times and its deadline, such as `at 02:00 Europe/Berlin, by 06:00`.
    pub when: String,
    /// The sources, as operands of `dwcp sync`.
    pub sources: Vec<String>,
    /// The destination, as an operand of `dwcp sync`.
    pub destination: String,
    /// The options of the `dwcp sync` that a run stands for.
    pub options: Vec<String>,
    /// The rules of its snapshots; null if it makes none.
    pub retain: Option<String>,
    /// The name of the file that has the output of its command; null if it has no command.
    pub output: Option<String>,
    /// It starts no run by itself. It still becomes overdue.
    pub paused: bool,
    /// The next due time. It lies in the past while a due run waits.
    pub next_run_at: Timestamp,
    /// The schedule is overdue from this time on, unless a run succeeds.
    pub overdue_at: Timestamp,
    /// That time has passed.
    pub overdue: bool,
    /// Why its runs are bound to fail, such as an invalid option; null if no reason is known.
    pub problem: Option<String>,
    /// The run in progress.
    pub running: Option<ScheduleRun>,
    /// The last finished runs, newest first.
    pub runs: Vec<ScheduleRun>,
    /// The last run that was `done`.
    pub last_success: Option<ScheduleRun>,
}

impl Schedule {
    /// The [`crate::SyncOptions::retain_group`] of a schedule's runs, which outlasts a change of its sources.
    #[must_use]
    pub fn retain_group(name: &str) -> String {
        format!("schedule {name}")
    }

    /// Whether its last run was no success, or its next one cannot be.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.problem.is_some() || self.runs.first().is_some_and(|run| run.state != RunState::Done)
    }
}

/// One run of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScheduleRun {
    /// It counts the runs of the schedule, from 1.
    pub number: u64,
    /// Its result.
    pub state: RunState,
    /// Its due time; null if an operator has started it.
    pub due_at: Option<Timestamp>,
    /// When it began.
    pub started_at: Timestamp,
    /// When it ended, with the command `after`.
    pub finished_at: Option<Timestamp>,
    /// Its transfer; null until the commands before that have succeeded.
    pub transfer: Option<TransferId>,
    /// The size of the sources' files.
    pub bytes_total: u64,
    /// The bytes on the wire.
    pub bytes_wire: u64,
    /// The name of the snapshot that it has made.
    pub snapshot: Option<String>,
    /// Why it is `partial` or has `failed`.
    pub error: Option<String>,
}

impl ScheduleRun {
    /// The time from its start to its end; `None` while it runs.
    #[must_use]
    pub fn duration_ms(&self) -> Option<u64> {
        Some(self.finished_at?.unix_ms().saturating_sub(self.started_at.unix_ms()))
    }
}

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    /// It has not ended.
    Running,
    /// Everything has arrived, and all commands have succeeded.
    Done,
    /// Some entries have failed.
    Partial,
    /// A command or the transfer has failed, or the transfer was cancelled.
    Failed,
}

impl RunState {
    /// The name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Partial => "partial",
            Self::Failed => "failed",
        }
    }
}

/// A peer's schedule, as its receiver knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IncomingSchedule {
    /// The sender.
    pub peer: String,
    /// The name of the schedule there.
    pub name: String,
    /// The destination at this node, as the peer wrote it.
    pub destination: String,
    /// When its last complete run arrived.
    pub last_success_at: Option<Timestamp>,
    /// It is overdue from this time on, unless a complete run arrives.
    pub overdue_at: Timestamp,
    /// That time has passed.
    pub overdue: bool,
}
