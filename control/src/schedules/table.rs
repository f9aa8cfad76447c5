//! The schedules in memory. The table follows the configuration, and notes which rows the store lacks.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_api::{RunState, Schedule, ScheduleRun, Timestamp};
use dwcp_config::ScheduledJob;
use tokio::sync::watch;

use super::history::History;
use crate::settings::Settings;
use crate::store::StoredSchedule;

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<String, Entry>,
    /// The stored rows that have no entry yet; `None` until the store has been read.
    rows: Option<BTreeMap<String, StoredSchedule>>,
    /// The configuration that the entries follow.
    settings: Option<Arc<Settings>>,
    /// The clock at the last call of [`Self::follow`].
    last_ms: u64,
    /// The clock when all due times were last computed.
    reviewed_ms: u64,
    /// The names whose rows must be written or deleted.
    pub(super) unstored: BTreeSet<String>,
}

pub(super) struct Entry {
    pub(super) job: Arc<ScheduledJob>,
    pub(super) history: History,
    pub(super) is_paused: bool,
    /// Why the job cannot run.
    pub(super) problem: Option<String>,
    /// The job has not been validated, and its mount points not remembered, since it or the configuration has changed.
    pub(super) is_unchecked: bool,
    /// Set while a task carries out the current run. Its value says that the schedule was removed.
    pub(super) runner: Option<watch::Sender<bool>>,
    /// The configuration no longer has the schedule, which stays until its run has ended.
    is_removed: bool,
    /// A cache, so that an idle schedule needs no calendar.
    next_due_ms: u64,
}

impl Table {
    pub(super) fn is_loaded(&self) -> bool {
        self.rows.is_some()
    }

    pub(super) fn load(&mut self, rows: Vec<StoredSchedule>) {
        self.rows.get_or_insert_with(|| rows.into_iter().map(|row| (row.name.clone(), row)).collect());
    }

    /// Applies a new configuration, and the passing of time.
    pub(super) fn follow(&mut self, settings: Arc<Settings>, now_ms: u64) {
        let is_new = !self.settings.as_ref().is_some_and(|known| Arc::ptr_eq(known, &settings));
        if is_new {
            self.configure(&settings);
            self.settings = Some(settings);
        }
        // The host's time zone can change without any signal, so the due times are also computed now and then.
        if is_new || now_ms < self.last_ms || now_ms.abs_diff(self.reviewed_ms) >= REVIEW_INTERVAL_MS {
            self.reviewed_ms = now_ms;
            // This runs every second, so a long gap is a jump.
            let has_jumped = self.last_ms > 0 && now_ms.saturating_sub(self.last_ms) >= JUMP_MS_MIN;
            for (name, entry) in &mut self.entries {
                let has_returned = has_jumped && entry.history.handle_jump_forward(&entry.job, now_ms);
                if entry.history.handle_time(&entry.job, now_ms) || has_returned {
                    self.unstored.insert(name.clone());
                }
                entry.next_due_ms = entry.history.next_due_ms(&entry.job);
            }
        }
        self.last_ms = now_ms;
    }

    fn configure(&mut self, settings: &Settings) {
        let jobs = BTreeMap::from_iter(settings.config.schedules.iter().map(|job| (job.name.as_str(), job)));
        let rows = self.rows.get_or_insert_default();
        for (name, job) in &jobs {
            let entry =
                self.entries.entry((*name).to_owned()).or_insert_with(|| Entry::new(job, rows.remove(*name)));
            entry.is_removed = false;
            // A problem may have come from another part of the configuration, such as a missing peer.
            entry.is_unchecked |= *entry.job != **job || entry.problem.is_some();
            if *entry.job != **job {
                entry.job = Arc::new((*job).clone());
                entry.problem = None;
            }
        }
        // The last good configuration may lack a schedule that the repaired files will have again.
        if settings.load_error.is_none() {
            self.unstored.extend(std::mem::take(rows).into_keys());
        }
        let removed =
            Vec::from_iter(self.entries.keys().filter(|name| !jobs.contains_key(name.as_str())).cloned());
        for name in removed {
            self.change(&name, |entry| {
                entry.is_removed = true;
                if let Some(runner) = &entry.runner {
                    runner.send_replace(true);
                }
            });
        }
    }

    /// The entries that the configuration has.
    pub(super) fn configured(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| !entry.is_removed)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Entry> {
        self.entries.get(name)
    }

    /// Changes an entry, and notes that its row must be stored. A removed entry ends with its runner.
    pub(super) fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let entry = self.entries.get_mut(name)?;
        let result = change(entry);
        entry.next_due_ms = entry.history.next_due_ms(&entry.job);
        if entry.is_removed && entry.runner.is_none() {
            self.entries.remove(name);
        }
        self.unstored.insert(name.to_owned());
        Some(result)
    }

    /// Records the result of validating `job`, unless the schedule has changed meanwhile.
    pub(super) fn note_check(&mut self, job: &Arc<ScheduledJob>, problem: Option<String>) {
        if let Some(entry) = self.entries.get_mut(&job.name).filter(|entry| Arc::ptr_eq(&entry.job, job)) {
            (entry.problem, entry.is_unchecked) = (problem, false);
        }
    }

    /// The names whose rows have changed, and the rows of those that still exist.
    pub(super) fn take_changes(&mut self) -> (Vec<String>, Vec<StoredSchedule>) {
        let names = Vec::from_iter(std::mem::take(&mut self.unstored));
        let rows = names.iter().filter_map(|name| self.entries.get(name)).map(Entry::row).collect();
        (names, rows)
    }
}

impl Entry {
    fn new(job: &ScheduledJob, row: Option<StoredSchedule>) -> Self {
        let mut is_paused = row.as_ref().is_some_and(|row| row.is_paused);
        let history = row.map(|row| serde_json::from_str(&row.history)).transpose().unwrap_or_else(|error| {
            // A run may be in progress, and a second one must not start beside it.
            tracing::error!(component = "schedules", schedule = job.name, %error, "a damaged history pauses its schedule");
            is_paused = true;
            None
        });
        Self {
            job: Arc::new(job.clone()),
            history: history.unwrap_or_default(),
            is_paused,
            problem: None,
            is_unchecked: true,
            runner: None,
            is_removed: false,
            next_due_ms: u64::MAX,
        }
    }

    fn row(&self) -> StoredSchedule {
        let history = serde_json::to_string(&self.history).expect("a history has only texts and numbers");
        StoredSchedule { name: self.job.name.clone(), history, is_paused: self.is_paused }
    }

    /// Whether the schedule should start a run by itself.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        !self.is_paused && self.history.current.is_none() && self.next_due_ms <= now_ms
    }

    /// The schedule's document, with this many finished runs.
    pub(super) fn describe(&self, now_ms: u64, runs: usize) -> Schedule {
        let Self { job, history, .. } = self;
        let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        // The run has its result before the command `after` has ended.
        let running =
            history.current.as_ref().map(|it| ScheduleRun { state: RunState::Running, ..it.run.clone() });
        Schedule {
            schema: Schedule::SCHEMA,
            name: job.name.clone(),
            when: job.when(),
            sources: job.sources.0.clone(),
            destination: job.destination.clone(),
            options: job.sync_options(),
            retain: text(&job.retain),
            output: text(&job.output),
            paused: self.is_paused,
            next_run_at: Timestamp::from_unix_ms(self.next_due_ms),
            overdue_at: Timestamp::from_unix_ms(history.overdue_ms()),
            overdue: history.is_overdue(now_ms),
            problem: self.problem.clone(),
            running,
            runs: history.runs.iter().take(runs).cloned().collect(),
            last_success: history.last_success.clone(),
        }
    }
}

const REVIEW_INTERVAL_MS: u64 = 60_000;
const JUMP_MS_MIN: u64 = 600_000;
