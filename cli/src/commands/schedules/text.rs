//! The tables of `dwcp schedules`.
use std::fmt::Write as _;
use std::time::SystemTime;

use dwcp_api::{IncomingSchedule, Schedule, ScheduleList, ScheduleRun, Timestamp};
use dwcp_config::LocalClock;
use serde_json::Value;

use crate::output::{Colour, Tone, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) fn list(list: &ScheduleList) -> String {
    let mut parts = Vec::new();
    if !list.schedules.is_empty() {
        parts.push(own(&list.schedules));
    }
    if !list.incoming.is_empty() {
        parts.push(incoming(&list.incoming));
    }
    parts.join("\n")
}

fn own(schedules: &[Schedule]) -> String {
    let titles = ["SCHEDULE", "STATE", "LAST SUCCESS", "NEXT RUN", "WHEN", "DESTINATION"];
    let mut table = Table::new(&titles.map(|title| (title, Align::Left))).dropping(&["WHEN", "DESTINATION"]);
    let mut errors = String::new();
    for schedule in schedules {
        table.row([
            plain(&schedule.name),
            state(schedule),
            ago(schedule.last_success.as_ref().and_then(|run| run.finished_at)),
            next_run(schedule),
            plain(&schedule.when),
            plain(&schedule.destination),
        ]);
        if let Some(error) = error(schedule) {
            writeln!(errors, "{}: {}", plain(&schedule.name), plain(error)).expect(INFALLIBLE);
        }
    }
    table.render() + &errors
}

fn incoming(schedules: &[IncomingSchedule]) -> String {
    let titles = ["FROM A PEER", "STATE", "LAST SUCCESS", "OVERDUE FROM", "DESTINATION"];
    let mut table = Table::new(&titles.map(|title| (title, Align::Left))).dropping(&["DESTINATION"]);
    for schedule in schedules {
        table.row([
            plain(&format!("{}:{}", schedule.peer, schedule.name)),
            incoming_state(schedule).to_owned(),
            ago(schedule.last_success_at),
            time(schedule.overdue_at),
            plain(&schedule.destination),
        ]);
    }
    table.render()
}

/// The counts and the rows for `dwcp status`; `None` if the node knows no schedule. Those in trouble come first, so that
/// they are never among the omitted rows.
pub(in crate::commands) fn summary(list: &ScheduleList, colour: Colour) -> Option<(String, Vec<String>)> {
    let own = list.schedules.iter().map(|schedule| {
        let success = ago(schedule.last_success.as_ref().and_then(|run| run.finished_at));
        let rest = match error(schedule) {
            Some(error) => format!("last success {success}; {error}"),
            None => format!("last success {success}, next run {}", next_run(schedule)),
        };
        (schedule.overdue || schedule.has_failed(), schedule.name.clone(), state(schedule), rest)
    });
    let incoming = list.incoming.iter().map(|schedule| {
        let name = format!("{}:{}", schedule.peer, schedule.name);
        let rest = format!("last success {}", ago(schedule.last_success_at));
        (schedule.overdue, name, incoming_state(schedule).to_owned(), rest)
    });
    let mut all = Vec::from_iter(own.chain(incoming));
    all.sort_by_key(|(has_trouble, ..)| !has_trouble);
    let counts = [(list.schedules.len(), "of this node"), (list.incoming.len(), "of peers")];
    let counts =
        Vec::from_iter(counts.iter().filter(|it| it.0 > 0).map(|(count, whose)| format!("{count} {whose}")));
    let rows = all.iter().map(|(has_trouble, name, state, rest)| {
        let state = if *has_trouble { colour.paint(Tone::Bad, state) } else { state.clone() };
        format!("{}  {state}: {}", plain(name), plain(rest))
    });
    (!all.is_empty()).then(|| (counts.join(", "), rows.collect()))
}

/// `entry` is the schedule's entry in the configuration.
pub(super) fn show(schedule: &Schedule, entry: &Value) -> String {
    let key = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    let lines = [
        ("Schedule", schedule.name.clone()),
        ("State", state(schedule)),
        ("When", schedule.when.clone()),
        ("Sources", schedule.sources.join(" ")),
        ("Destination", schedule.destination.clone()),
        ("Options", key("options")),
        ("Retain", key("retain")),
        ("Before", key("before")),
        ("Command", key("command")),
        ("Output", key("output")),
        ("After", key("after")),
        ("Last success", ago(schedule.last_success.as_ref().and_then(|run| run.finished_at))),
        ("Next run", next_run(schedule)),
        ("Overdue from", time(schedule.overdue_at)),
        ("Problem", schedule.problem.clone().unwrap_or_default()),
    ];
    let mut text = String::new();
    for (title, value) in lines.iter().filter(|(_, value)| !value.is_empty()) {
        writeln!(text, "{:<14}{}", format!("{title}:"), plain(value)).expect(INFALLIBLE);
    }
    let all = Vec::from_iter(schedule.running.iter().chain(&schedule.runs));
    if !all.is_empty() {
        write!(text, "\n{}", runs(&all)).expect(INFALLIBLE);
    }
    text
}

fn runs(runs: &[&ScheduleRun]) -> String {
    let (left, right) = (Align::Left, Align::Right);
    let columns = [
        ("RUN", right),
        ("STARTED", left),
        ("RESULT", left),
        ("TOOK", right),
        ("SIZE", right),
        ("ON THE WIRE", right),
        ("TRANSFER", right),
        ("SNAPSHOT", left),
    ];
    let mut table = Table::new(&columns).dropping(&["ON THE WIRE", "TRANSFER", "SIZE"]);
    let mut errors = String::new();
    for run in runs {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let has_counts = run.transfer.is_some() && run.finished_at.is_some();
        table.row([
            run.number.to_string(),
            time(run.started_at),
            run.state.name().to_owned(),
            or_dash(run.duration_ms().map(|duration_ms| units::elapsed(duration_ms as f64 / 1000.0))),
            or_dash(has_counts.then(|| units::bytes(run.bytes_total))),
            or_dash(has_counts.then(|| units::bytes(run.bytes_wire))),
            or_dash(run.transfer.map(|id| id.to_string())),
            or_dash(run.snapshot.as_deref().map(plain)),
        ]);
        if let Some(error) = &run.error {
            writeln!(errors, "run {}: {}", run.number, plain(error)).expect(INFALLIBLE);
        }
    }
    table.render() + &errors
}

/// Everything that an operator should know at a glance, such as `overdue, failed`.
fn state(schedule: &Schedule) -> String {
    let failure = match schedule.runs.first() {
        Some(run) if schedule.problem.is_none() => run.state.name(),
        Some(_) | None => "invalid",
    };
    let states = [
        (schedule.overdue, "overdue"),
        (schedule.has_failed(), failure),
        (schedule.paused, "paused"),
        (schedule.running.is_some(), "running"),
    ];
    let states = Vec::from_iter(states.iter().filter(|(applies, _)| *applies).map(|(_, word)| *word));
    match (&states[..], &schedule.last_success) {
        ([], Some(_)) => "ok".to_owned(),
        ([], None) => "new".to_owned(),
        (states, _) => states.join(", "),
    }
}

fn incoming_state(schedule: &IncomingSchedule) -> &'static str {
    match (schedule.overdue, schedule.last_success_at) {
        (true, _) => "overdue",
        (false, Some(_)) => "ok",
        (false, None) => "new",
    }
}

fn error(schedule: &Schedule) -> Option<&String> {
    schedule.problem.as_ref().or_else(|| schedule.runs.first()?.error.as_ref())
}

pub(super) fn next_run(schedule: &Schedule) -> String {
    if schedule.paused {
        "paused".to_owned()
    } else if schedule.next_run_at.unix_ms() <= now_ms() {
        "due now".to_owned()
    } else {
        time(schedule.next_run_at)
    }
}

/// A time in the operator's zone.
pub(super) fn time(at: Timestamp) -> String {
    LocalClock::system(now_ms()).show(at.unix_ms())
}

fn ago(at: Option<Timestamp>) -> String {
    let ago = |at: Timestamp| format!("{} ago", units::seconds(now_ms().saturating_sub(at.unix_ms()) / 1000));
    at.map_or_else(|| "never".to_owned(), ago)
}

fn now_ms() -> u64 {
    Timestamp::from(SystemTime::now()).unix_ms()
}

const INFALLIBLE: &str = "writing to a String cannot fail";
