//! `--by`: reads the deadline in this process's time zone, and describes the outlook.
use std::time::Duration;

use dwcp_api::{DeadlineState, Timestamp, Transfer, TransferDeadline, Yield};
use dwcp_terminal::clock;

use crate::output::plain;
use crate::units;

/// Parses the value of `--by`.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    clock::now().parse_deadline(text).map(Timestamp::from_unix_ms)
}

/// Parses the end of a period, which starts now by default. A time of day means its first occurrence after the start.
pub(crate) fn parse_after(text: &str, start: Option<Timestamp>) -> Result<Timestamp, String> {
    let clock = clock::now();
    clock.parse_end(text, start.map_or(clock.now_ms, |start| start.unix_ms())).map(Timestamp::from_unix_ms)
}

/// Parses the value of `history --since`.
pub(crate) fn parse_since(text: &str) -> Result<Duration, String> {
    clock::now().parse_since(text)
}

/// A time in this process's time zone.
pub(crate) fn local_time(at: Timestamp) -> String {
    clock::now().show(at.unix_ms())
}

/// `due in 5 min 00 s` or `12 s overdue`.
pub(crate) fn due(at: Timestamp, now: Timestamp) -> String {
    let distance = units::seconds(at.unix_ms().abs_diff(now.unix_ms()) / 1000);
    if at >= now { format!("due in {distance}") } else { format!("{distance} overdue") }
}

/// A transfer's title, after its deadline if it has one and is unfinished.
pub(crate) fn with_title(transfer: &Transfer, now: Timestamp) -> String {
    match transfer.deadline.as_ref().filter(|_| !transfer.state.is_final()) {
        Some(deadline) => format!("{}, {}; {}", due(deadline.at, now), state(deadline), transfer.title()),
        None => transfer.title().to_string(),
    }
}

/// The state in a word or two.
pub(crate) fn state(deadline: &TransferDeadline) -> String {
    deadline.state.name().replace('_', " ")
}

/// For example `2026-12-27 06:00:00 +01:00, at risk: the path to berlin may be too slow`.
pub(crate) fn describe(deadline: &TransferDeadline) -> String {
    let clock = clock::now();
    let mut text = format!("{}, {}", clock.show(deadline.at.unix_ms()), state(deadline));
    if deadline.state == DeadlineState::Feasible && deadline.promised {
        text.push_str(" and promised");
    }
    if let Some(reason) = &deadline.reason {
        text.push_str(&format!(": {}", plain(reason)));
    }
    if let Some(earliest) = deadline.earliest_at.filter(|earliest| *earliest > deadline.at) {
        text.push_str(&format!("; the earliest safe deadline is {}", clock.show(earliest.unix_ms() + 999)));
    }
    text
}

/// The deadline to which some work gives way, the rate that it keeps, and who chose that rate.
pub(crate) fn yields(to: &Yield) -> String {
    let chooser = match to.chosen_by.as_str() {
        "shield" => "the minimum, because a promise is behind".to_owned(),
        source => format!("chosen by the {}", plain(source)),
    };
    let promised = if to.promised { " and promised" } else { "" };
    format!(
        "{} {} of {}, due {}{promised}; keeps {} ({chooser})",
        plain(&to.kind),
        to.id,
        plain(&to.member),
        local_time(to.deadline),
        units::rate(to.cap_bytes_per_s)
    )
}
