//! Metrics of this node's schedules, and of those that peers run towards it. A schedule has all its series from its
//! creation on, so that one which never runs raises an alert too.
use dwcp_api::{IncomingSchedule, Schedule, ScheduleRun, Timestamp};

use super::page::Page;

pub(super) fn own(page: &mut Page, schedules: &[Schedule]) {
    let mut family = |name, value: &dyn Fn(&Schedule) -> f64| {
        page.family(name);
        for schedule in schedules {
            page.sample(&[("schedule", &schedule.name)], value(schedule));
        }
    };
    let of_success = |schedule: &Schedule, value: fn(&ScheduleRun) -> f64| {
        schedule.last_success.as_ref().map_or(0.0, value)
    };
    family("dwcp_schedule_overdue", &|it| it.overdue.into());
    family("dwcp_schedule_failed", &|it| it.has_failed().into());
    family("dwcp_schedule_paused", &|it| it.paused.into());
    family("dwcp_schedule_running", &|it| it.running.is_some().into());
    family("dwcp_schedule_next_run_timestamp_seconds", &|it| seconds(Some(it.next_run_at)));
    family("dwcp_schedule_last_success_timestamp_seconds", &|it| {
        of_success(it, |run| seconds(run.finished_at))
    });
    family("dwcp_schedule_last_success_duration_seconds", &|it| {
        of_success(it, |run| run.duration_ms().unwrap_or(0) as f64 / 1000.0)
    });
    family("dwcp_schedule_last_success_size_bytes", &|it| of_success(it, |run| run.bytes_total as f64));
    family("dwcp_schedule_last_success_wire_bytes", &|it| of_success(it, |run| run.bytes_wire as f64));
}

pub(super) fn incoming(page: &mut Page, schedules: &[IncomingSchedule]) {
    let mut family = |name, value: fn(&IncomingSchedule) -> f64| {
        page.family(name);
        for schedule in schedules {
            page.sample(&[("peer", &schedule.peer), ("schedule", &schedule.name)], value(schedule));
        }
    };
    family("dwcp_incoming_schedule_overdue", |it| it.overdue.into());
    family("dwcp_incoming_schedule_last_success_timestamp_seconds", |it| seconds(it.last_success_at));
}

fn seconds(time: Option<Timestamp>) -> f64 {
    time.map_or(0, |time| time.unix_ms() / 1000) as f64
}
