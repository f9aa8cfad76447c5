//! Orders as text. Names, paths and errors come from other members, so their control characters are escaped.
use std::time::SystemTime;

use dwcp_api::{CauseKind, OnMiss, Order, OrderPart, OrderPartState, OrderState, Timestamp};
use serde_json::Value;

use super::{deadlines, entries, savings};
use crate::output::plain;
use crate::table::{Align, Table};
use crate::{deadline, release_text, units};

/// `order 17: 186 GiB in 1200 files to 12 nodes`
pub(super) fn accepted(order: &Order) -> String {
    if let Some(rollback) = release_text::of_rollback(order) {
        return format!("order {}: {rollback} at {}", order.id, receivers(order));
    }
    let files = units::count(order.entries_total, "file", "files");
    let size = units::bytes(order.bytes_total);
    let quote = deadlines::accepted(order);
    format!("order {}: {size} in {files} to {}{quote}", order.id, receivers(order))
}

/// `for tier=edge, and follows the changes of the source`, if the order is in force.
pub(super) fn standing(order: &Order) -> Option<String> {
    let changes = if order.first_version.is_some() { ", and follows the changes of the source" } else { "" };
    Some(format!("for {}{changes}", plain(order.in_force_for.as_ref()?)))
}

/// The notice of a release names its replacement, or says what an operator must still do.
pub(super) fn release_notice(order: &Order) -> Option<String> {
    order.release.as_ref().and(order.notice.as_deref()).map(plain)
}

/// `order 17 running: 44 % of 186 GiB, 3 of 12 receivers done, 120 MiB/s`
pub(super) fn progress(order: &Order) -> String {
    let id = order.id;
    let state = order.state.name();
    let total = units::bytes(order.bytes_total);
    let mut text = format!("order {id} {state}: {} of {total}", percent(order.bytes_done, order.bytes_total));
    if order.receivers.len() > 1 {
        text.push_str(&format!(
            ", {} of {} receivers done",
            count(order, OrderPartState::Done),
            order.receivers.len()
        ));
    }
    let rates = order.receivers.iter().map(|part| part.rate_bytes_per_s);
    text.push_str(&format!(", {}", units::rate(rates.fold(0, u64::saturating_add))));
    text.push_str(&deadlines::progress(&order.outlook));
    let is_delayed =
        |part: &&OrderPart| matches!(part.state, OrderPartState::Waiting | OrderPartState::Unreachable);
    let delayed: Vec<&OrderPart> = order.receivers.iter().filter(is_delayed).collect();
    match (&order.notice, &delayed[..]) {
        (Some(notice), _) => text.push_str(&format!(" ({})", plain(notice))),
        (None, []) => {}
        (None, [part]) => text.push_str(&format!(" ({} is {})", plain(&part.name), part.state.name())),
        (None, parts) => text.push_str(&format!(" ({} receivers are waiting or unreachable)", parts.len())),
    }
    text
}

/// A key that changes if the order makes progress or has a new notice, but not merely because time passes.
pub(super) fn progress_key(order: &Order) -> String {
    let states: Vec<OrderPartState> = order.receivers.iter().map(|part| part.state).collect();
    let parts = order.sources.iter().chain(&order.receivers);
    let notice = order.notice.as_deref().map(|notice| NoticeKey::of(notice, parts));
    format!("{:?}", (order.state, order.bytes_done, order.outlook.promise, notice, states))
}

/// What distinguishes one notice from another.
#[derive(Debug, PartialEq, Eq)]
enum NoticeKey<'a> {
    /// The notice quotes why a participant waits. That message may count seconds, so its state and cause stand for it.
    Part { state: OrderPartState, kind: Option<CauseKind> },
    /// The notice is about the whole order, such as its wave. The order has no other field with that information.
    Order(&'a str),
}

impl<'a> NoticeKey<'a> {
    fn of(notice: &'a str, parts: impl Iterator<Item = &'a OrderPart>) -> Self {
        let is_quoted = |part: &&OrderPart| part.error.as_deref().is_some_and(|error| notice.contains(error));
        match parts.filter(|part| !part.state.is_final()).find(is_quoted) {
            Some(part) => Self::Part { state: part.state, kind: part.cause.as_ref().map(|cause| cause.kind) },
            None => Self::Order(notice),
        }
    }
}

/// One line about an order that has ended.
pub(super) fn outcome(order: &Order) -> String {
    let id = order.id;
    let counts = entries::omissions(order).into_iter().chain(entries::deletions(order));
    let counts: String = counts.map(|count| format!("; {count}")).collect();
    if order.state == OrderState::Done
        && let Some(rollback) = release_text::of_rollback(order)
    {
        return format!("order {id} done: {rollback} at {}", receivers(order));
    }
    if order.state == OrderState::Done {
        let elapsed = elapsed(order).map(|elapsed| format!(" in {elapsed}")).unwrap_or_default();
        return format!(
            "order {id} done: {} to {}{elapsed}{}{counts}",
            units::bytes(order.bytes_total),
            receivers(order),
            deadlines::outcome(&order.outlook)
        );
    }
    format!("order {id} {}: {}{counts}", order.state.name(), receivers_done(order))
}

/// The start and the end are read from different members' clocks. An end before the start or in the future shows that a
/// clock is wrong, and the duration is then unknown.
fn elapsed(order: &Order) -> Option<String> {
    let latest_ms = Timestamp::from(SystemTime::now()).unix_ms() + CLOCK_SKEW_MS_MAX;
    let end = order.ended_at.filter(|end| end.unix_ms() <= latest_ms)?;
    let elapsed_ms = end.unix_ms().checked_sub(order.created_at.unix_ms())?;
    Some(units::elapsed(elapsed_ms as f64 / 1000.0))
}

/// `3 of 12 receivers done`
pub(super) fn receivers_done(order: &Order) -> String {
    let total = units::count(order.receivers.len() as u64, "receiver", "receivers");
    format!("{} of {total} done", count(order, OrderPartState::Done))
}

/// One line for each participant that ended without success, by its own report.
pub(super) fn failures(order: &Order) -> impl Iterator<Item = String> {
    let parts = order.sources.iter().chain(&order.receivers).filter(|part| part.ended_at.is_some());
    let parts = parts.filter(|part| part.state != OrderPartState::Done);
    parts.filter_map(|part| {
        Some(format!("{} {}: {}", plain(&part.name), part.state.name(), plain(part.error.as_ref()?)))
    })
}

pub(super) fn table(orders: &[Order]) -> String {
    let has_releases = orders.iter().any(|order| release_text::of_order(order).is_some());
    let mut table = Table::new(&[
        ("ID", Align::Right),
        ("STATE", Align::Left),
        ("PROGRESS", Align::Right),
        ("DONE", Align::Right),
        ("SIZE", Align::Right),
        ("FROM", Align::Left),
        ("TO", Align::Left),
        ("AUTHOR", Align::Left),
        (if has_releases { "RELEASE" } else { "" }, Align::Left),
    ])
    .dropping(&["AUTHOR", "SIZE", "DONE", "FROM"]);
    for order in orders {
        let in_force = if order.in_force_for.is_some() { ", in force" } else { "" };
        table.row([
            order.id.to_string(),
            format!("{}{in_force}", order.state.name()),
            if order.state.is_final() {
                "-".to_owned()
            } else {
                percent(order.bytes_done, order.bytes_total)
            },
            format!("{}/{}", count(order, OrderPartState::Done), order.receivers.len()),
            units::bytes(order.bytes_total),
            source(order),
            format!("{}:{}", receivers(order), plain(&order.into)),
            plain(&order.author),
            release_text::of_order(order).unwrap_or_default(),
        ]);
    }
    table.render()
}

pub(super) fn details(order: &Order) -> String {
    let time = deadline::local_time;
    let on_miss = if order.on_miss == OnMiss::Cancel { ", cancelled if missed" } else { "" };
    let mut deletion = if order.delete { ", with deletion" } else { "" }.to_owned();
    deletion.extend(order.max_delete.map(|limit| format!(" of at most {limit}")));
    let lines = [
        ("Order", Some(order.id.to_string())),
        ("State", Some(order.state.name().to_owned())),
        ("Reason", order.notice.as_deref().map(plain)),
        ("Release", release_text::of_order(order)),
        ("Digest", order.release.as_ref().and_then(|release| release.digest.as_deref()).map(plain)),
        ("In force", standing(order)),
        ("From", Some(source(order))),
        ("Into", Some(format!("{}{deletion}", plain(&order.into)))),
        (
            "Size",
            Some(format!(
                "{} in {}",
                units::bytes(order.bytes_total),
                units::count(order.entries_total, "file", "files")
            )),
        ),
        ("Saved", savings::describe(order)),
        ("Backups", order.backup_dir.as_deref().map(plain)),
        ("Options", options(order)),
        ("Priority", Some(order.priority.name().to_owned())),
        ("Deadline", order.deadline.map(|at| format!("{}{on_miss}", time(at)))),
        ("Submitted", Some(format!("{} at {}", time(order.created_at), plain(&order.author)))),
        ("Ended", order.ended_at.map(time)),
        ("Warning", order.stale_s.map(staleness)),
    ];
    let lines = deadlines::labelled(lines.into_iter().chain(deadlines::lines(&order.outlook)));
    let entries: String = entries::lines(order).iter().map(|line| format!("{line}\n")).collect();
    format!("{lines}\n{}{entries}", parts_table(order))
}

/// `chmod=go-w, filters (2), no_times, owner`
fn options(order: &Order) -> Option<String> {
    let mut words = Vec::new();
    for (name, value) in order.options.iter().chain(&order.sync) {
        match value {
            Value::Bool(true) => words.push(name.clone()),
            Value::Array(flags) if name == "flags" => {
                words.extend(flags.iter().filter_map(Value::as_str).map(str::to_owned))
            }
            // Lists of rules and paths may be long; `--json` shows them.
            Value::Array(list) => words.push(format!("{name} ({})", list.len())),
            Value::String(text) => words.push(format!("{name}={text}")),
            other => words.push(format!("{name}={other}")),
        }
    }
    words.extend(order.base.as_ref().map(|base| format!("base={base}")));
    words.extend(order.atomic.then(|| "atomic".to_owned()));
    words.extend(order.ready_percent.map(|percent| format!("ready={percent}%")));
    (!words.is_empty()).then(|| plain(&words.join(", ")))
}

fn parts_table(order: &Order) -> String {
    let mut table = Table::new(&[
        ("MEMBER", Align::Left),
        ("ROLE", Align::Left),
        ("STATE", Align::Left),
        ("PROGRESS", Align::Right),
        ("RATE", Align::Right),
        ("SENT", Align::Right),
        ("ETA", Align::Right),
        ("NOTE", Align::Left),
    ])
    .dropping(&["SENT", "ROLE", "RATE", "ETA"]);
    let sources = order.sources.iter().map(|part| (part, "source", "-".to_owned()));
    let receivers = order.receivers.iter().map(|part| {
        let is_done = part.state == OrderPartState::Done;
        (part, "receiver", if is_done { percent(1, 1) } else { percent(part.bytes_done, order.bytes_total) })
    });
    for (part, role, progress) in sources.chain(receivers) {
        let is_unrecorded = part.ended_at.is_some() && !part.is_recorded;
        let deletions =
            part.deleted.map(|count| format!("deleted {}", units::count(count, "entry", "entries")));
        let mut notes = Vec::from_iter(part.error.as_deref().map(plain));
        notes.extend(deletions);
        notes.extend(is_unrecorded.then(|| "not recorded yet".to_owned()));
        table.row([
            plain(&part.name),
            role.to_owned(),
            part.state.name().to_owned(),
            progress,
            if part.state == OrderPartState::Running {
                units::rate(part.rate_bytes_per_s)
            } else {
                "-".to_owned()
            },
            units::bytes(part.bytes_sent),
            part.eta.map_or_else(|| "-".to_owned(), |eta| deadlines::short_time(eta.expected_at)),
            notes.join("; "),
        ]);
    }
    table.render()
}

pub(crate) fn staleness(stale_s: u64) -> String {
    format!(
        "this node has had no quorum for {}, so newer orders and changes may be missing",
        units::seconds(stale_s)
    )
}

fn source(order: &Order) -> String {
    let names: Vec<&str> = order.sources.iter().map(|part| part.name.as_str()).collect();
    plain(&format!("{}:{}", names.join(","), order.path))
}

pub(super) fn receivers(order: &Order) -> String {
    match &order.receivers[..] {
        [only] => plain(&only.name),
        all => format!("{} nodes", all.len()),
    }
}

fn count(order: &Order, state: OrderPartState) -> usize {
    order.receivers.iter().filter(|part| part.state == state).count()
}

/// Rounded down, so that 100 % means complete.
fn percent(done: u64, total: u64) -> String {
    format!("{} %", (u128::from(done) * 100 / u128::from(total.max(1))).min(100))
}

const CLOCK_SKEW_MS_MAX: u64 = 2000;

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable_for(seconds: u64) -> [OrderPart; 1] {
        let part = serde_json::json!({
            "name": "oslo", "state": "unreachable", "bytes_done": 0, "rate_bytes_per_s": 0, "bytes_sent": 0,
            "error": format!("no heartbeat for {seconds} s"), "is_recorded": false,
        });
        [serde_json::from_value(part).unwrap()]
    }

    #[test]
    fn a_longer_absence_is_not_progress_but_the_next_wave_is() {
        let earlier = unreachable_for(11);
        let later = unreachable_for(12);
        assert_eq!(
            NoticeKey::of("oslo: no heartbeat for 11 s", earlier.iter()),
            NoticeKey::of("oslo: no heartbeat for 12 s", later.iter())
        );
        assert_ne!(NoticeKey::of("wave 1 of 3", earlier.iter()), NoticeKey::of("wave 2 of 3", later.iter()));
    }
}
