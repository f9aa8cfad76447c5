//! Progress output: a bar, lines, JSON or nothing. It shows the daemon's reports and measures nothing itself.
use dwcp_api::{Transfer, TransferState};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::arguments::Progress;
use crate::context::Context;
use crate::exit::CliError;
use crate::fit::{self, Field};
use crate::output::{self, plain};
use crate::units;

/// A progress output mode and its state.
pub(crate) enum Display {
    Bar(ProgressBar),
    Lines(Lines),
    Json,
    Silent,
}

impl Display {
    pub(crate) fn new(context: &Context, wanted: Progress) -> Self {
        match wanted {
            Progress::Json => Self::Json,
            Progress::None => Self::Silent,
            Progress::Auto | Progress::Bar | Progress::Line if context.quiet => Self::Silent,
            // Scripts that read JSON treat stderr as errors.
            Progress::Auto if context.json => Self::Silent,
            Progress::Bar => Self::bar(),
            Progress::Line => Self::Lines(Lines::default()),
            Progress::Auto if output::stderr_is_terminal() => Self::bar(),
            Progress::Auto => Self::Lines(Lines::default()),
        }
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(self, Self::Json)
    }

    /// Shows a progress report, or stores it for the next tick.
    pub(crate) fn progress(&mut self, transfer: &Transfer) -> Result<(), CliError> {
        match self {
            Self::Bar(bar) => {
                bar.set_length(transfer.counts.bytes_total.max(1));
                bar.set_position(if is_growing(transfer) { 0 } else { transfer.counts.bytes_done });
                BarText::of_transfer(transfer, fit::stderr_columns()).show(bar);
            }
            Self::Lines(lines) => lines.latest = Some(line(transfer)),
            Self::Json => output::json_line(transfer)?,
            Self::Silent => {}
        }
        Ok(())
    }

    /// Like [`Self::progress`], for a report that is not a transfer.
    pub(crate) fn show(
        &mut self,
        report: &impl serde::Serialize,
        done: u64,
        total: u64,
        text: String,
    ) -> Result<(), CliError> {
        match self {
            Self::Bar(bar) => {
                bar.set_length(total.max(1));
                bar.set_position(done);
                BarText::of_sentence(&text, fit::stderr_columns()).show(bar);
            }
            Self::Lines(lines) => lines.latest = Some(text),
            Self::Json => output::json_line(report)?,
            Self::Silent => {}
        }
        Ok(())
    }

    /// A line counts as unchanged for as long as `key` is, even if its text has a running time.
    pub(crate) fn compare_by(&mut self, key: String) {
        if let Self::Lines(lines) = self {
            lines.key = Some(key);
        }
    }

    /// Called once per second.
    pub(crate) fn tick(&mut self) {
        if let Self::Lines(lines) = self
            && let Some(text) = lines.due()
        {
            output::error(text);
        }
    }

    /// Shows the final state and removes the bar.
    pub(super) fn finish(&mut self, transfer: &Transfer) -> Result<(), CliError> {
        if let Self::Lines(_) = self {
            output::error(&line(transfer));
        }
        if self.is_json() {
            output::json_line(transfer)?;
        }
        self.clear();
        Ok(())
    }

    /// Prints a note without corrupting the bar.
    pub(crate) fn note(&self, context: &Context, text: &str) {
        match self {
            Self::Bar(bar) => bar.suspend(|| context.note(text)),
            Self::Lines(_) | Self::Json | Self::Silent => context.note(text),
        }
    }

    /// Notes that the daemon is unreachable, and discards the stale report.
    pub(crate) fn away(&mut self, context: &Context, text: &str) {
        if let Self::Lines(lines) = self {
            *lines = Lines::default();
        }
        self.note(context, text);
    }

    /// Removes the bar.
    pub(crate) fn clear(&mut self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }

    fn bar() -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(BAR_HZ));
        // The template is a constant; if it were invalid, the default bar would be used.
        if let Ok(style) = ProgressStyle::with_template("[{bar:16}] {wide_msg}\n{prefix}") {
            bar.set_style(style.progress_chars("=> "));
        }
        Self::Bar(bar)
    }
}

/// Line output, suitable for logs: at most one line per second, and an unchanged line only once per minute.
#[derive(Default)]
pub(crate) struct Lines {
    /// The latest report.
    latest: Option<String>,
    /// What is compared instead of the latest report, if anything.
    key: Option<String>,
    /// The key or text of the last line shown, and the ticks since.
    shown: Option<(String, u32)>,
}

impl Lines {
    /// The line to show at this tick, if any.
    fn due(&mut self) -> Option<&str> {
        let latest = self.latest.as_deref()?;
        let key = self.key.as_deref().unwrap_or(latest);
        if let Some((text, ticks)) = &mut self.shown {
            *ticks += 1;
            if *text == key && *ticks < REPEAT_TICKS {
                return None;
            }
        }
        self.shown = Some((key.to_owned(), 0));
        Some(latest)
    }
}

/// The text of a bar, fitted to the terminal.
struct BarText {
    beside: String,
    below: String,
}

impl BarText {
    fn of_transfer(transfer: &Transfer, columns: usize) -> Self {
        if let Some(reason) = waits_for(transfer) {
            return Self::of_sentence(&format!("{}: {reason}", transfer.state.name()), columns);
        }
        let left = time_left(transfer, " left").unwrap_or_else(|| transfer.state.name().to_owned());
        let (left, interval) = left.split_at(left.find(" (").unwrap_or(left.len()));
        let done = units::bytes(transfer.counts.bytes_done);
        let share = share(transfer);
        // Without a percentage, only the bytes show the progress.
        let bytes_importance = if share.is_some() { 2 } else { 6 };
        let fields = vec![
            Field { importance: 6, text: share.map(|share| format!("{share:>5}  ")).unwrap_or_default() },
            Field { importance: bytes_importance, text: format!("{done} of {}  ", total(transfer)) },
            Field { importance: 3, text: format!("{}  ", units::rate(transfer.rate_bytes_per_s)) },
            Field {
                importance: 0,
                text: saved_share(transfer).map(|saved| saved + "  ").unwrap_or_default(),
            },
            Field { importance: 5, text: left.to_owned() },
            Field { importance: 1, text: interval.to_owned() },
            Field { importance: 4, text: deadline_text(transfer) },
        ];
        Self {
            beside: fit::line(fields, columns.saturating_sub(BAR_COLUMNS)),
            below: file_line(transfer, columns),
        }
    }

    /// The clauses that do not fit next to the bar continue below it.
    fn of_sentence(text: &str, columns: usize) -> Self {
        let (beside, rest) = fit::split(text, columns.saturating_sub(BAR_COLUMNS));
        Self { beside: beside.to_owned(), below: fit::shorten(rest, columns.saturating_sub(1)) }
    }

    fn show(self, bar: &ProgressBar) {
        bar.set_message(self.beside);
        bar.set_prefix(self.below);
    }
}

/// The line below the bar, if there is a current file. A long path loses its beginning, because its end identifies it.
fn file_line(transfer: &Transfer, columns: usize) -> String {
    let Some(name) = transfer.current_file.as_ref().map(ToString::to_string) else { return String::new() };
    let excess = name.chars().count().saturating_sub(columns.saturating_sub(1));
    let mark = if excess > 0 { "…" } else { "" };
    format!("{mark}{}", name.chars().skip(excess + mark.chars().count()).collect::<String>())
}

/// `transfer 7 running: 44 %, 1.2 GiB of 2.7 GiB, 3 of 10 entries, 120 MiB/s, 56 % saved, 12 s left, 32 lanes`
fn line(transfer: &Transfer) -> String {
    let counts = &transfer.counts;
    if has_lost_entries(transfer) {
        let state = transfer.state.name();
        return format!(
            "transfer {} {state}: {} of {} entries",
            transfer.id, counts.entries_done, counts.entries_total
        );
    }
    let share = share(transfer).map_or_else(String::new, |share| format!("{share}, "));
    let mut text = format!(
        "transfer {} {}: {share}{} of {}, {} of {} entries",
        transfer.id,
        transfer.state.name(),
        units::bytes(counts.bytes_done),
        total(transfer),
        counts.entries_done,
        counts.entries_total,
    );
    // A transfer that waits has no rate, and the summary follows one that has ended.
    let is_moving = matches!(transfer.state, TransferState::Running | TransferState::Finishing);
    if is_moving && counts.bytes_done > 0 {
        text.push_str(&format!(", {}", units::rate(transfer.rate_bytes_per_s)));
        text.extend(saved_share(transfer).map(|saved| format!(", {saved}")));
        text.extend(time_left(transfer, " left").map(|left| format!(", {left}")));
        text.push_str(&format!(", {}", units::count(transfer.lanes.into(), "lane", "lanes")));
    }
    text.push_str(&deadline_text(transfer));
    if transfer.attempt > 1 {
        text.push_str(&format!(", attempt {}", transfer.attempt));
    }
    if let Some(reason) = waits_for(transfer) {
        text.push_str(&format!(" ({reason})"));
    }
    text
}

/// The share of the bytes so far that deltas and compression have kept off the wire, such as `56 % saved`.
fn saved_share(transfer: &Transfer) -> Option<String> {
    let percent = (100.0 - 100.0 / transfer.ratio?).floor();
    (percent >= 1.0).then(|| format!("{percent} % saved"))
}

/// Formats the time left, such as `12 s left (9 s to 20 s)` if `suffix` is ` left`. Until the transfer has an ETA, the
/// time is computed from its current rate.
pub(crate) fn time_left(transfer: &Transfer, suffix: &str) -> Option<String> {
    let text = match transfer.eta {
        Some(eta) => {
            let [median, low, high] = [eta.seconds.round(), eta.low_seconds.floor(), eta.high_seconds.ceil()]
                .map(|seconds| units::seconds(seconds as u64));
            format!("{median}{suffix} ({low} to {high})")
        }
        None => format!("{}{suffix}", units::seconds(transfer.eta_seconds?)),
    };
    (transfer.state == TransferState::Running).then_some(text)
}

/// `, deadline at risk`, or nothing without a deadline.
fn deadline_text(transfer: &Transfer) -> String {
    let state = transfer.deadline.as_ref().map(crate::deadline::state);
    state.map_or_else(String::new, |state| format!(", deadline {state}"))
}

/// Why the transfer is waiting, if it is.
pub(crate) fn waits_for(transfer: &Transfer) -> Option<String> {
    let waits = match transfer.state {
        TransferState::Queued
        | TransferState::Connecting
        | TransferState::Finishing
        | TransferState::Paused
        | TransferState::Interrupted => true,
        TransferState::Running => transfer.lanes == 0,
        TransferState::Done | TransferState::Partial | TransferState::Failed | TransferState::Cancelled => {
            false
        }
    };
    transfer.error.as_deref().filter(|_| waits).map(plain)
}

/// The total, with a `+` while it may grow.
fn total(transfer: &Transfer) -> String {
    let growing = if is_growing(transfer) { "+" } else { "" };
    format!("{}{growing}", units::bytes(transfer.counts.bytes_total))
}

/// Whether the scan may still find more data.
fn is_growing(transfer: &Transfer) -> bool {
    !transfer.scanned && !transfer.state.is_final()
}

/// Whether a transfer has ended with entries that did not arrive. Their bytes count as done, so the bytes say nothing.
fn has_lost_entries(transfer: &Transfer) -> bool {
    matches!(transfer.state, TransferState::Failed | TransferState::Partial) && transfer.counts.failures > 0
}

/// Progress in percent, rounded down so that 100 % means complete. `None` if it is unknown.
pub(crate) fn share(transfer: &Transfer) -> Option<String> {
    let counts = &transfer.counts;
    if is_growing(transfer) || has_lost_entries(transfer) {
        return None;
    }
    if counts.bytes_total == 0 {
        let percent = if transfer.state == TransferState::Done { 100 } else { 0 };
        return Some(format!("{percent} %"));
    }
    let percent = u128::from(counts.bytes_done) * 100 / u128::from(counts.bytes_total);
    Some(format!("{} %", percent.min(100)))
}

/// The width of the bar, with its brackets and the space after it.
const BAR_COLUMNS: usize = 19;
/// Maximum redraws per second, so that a slow terminal does not delay the reports.
const BAR_HZ: u8 = 10;
/// Ticks before an unchanged line is repeated: one minute.
const REPEAT_TICKS: u32 = 60;

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer() -> Transfer {
        serde_json::from_str(include_str!("../../tests/fixtures/transfer.json")).unwrap()
    }

    fn bar_text(transfer: &Transfer) -> String {
        BarText::of_transfer(transfer, 200).beside
    }

    #[test]
    fn a_narrow_bar_loses_whole_fields() {
        let mut transfer = transfer();
        transfer.eta_seconds = Some(127);
        let beside = |columns| BarText::of_transfer(&transfer, columns).beside;
        assert_eq!(beside(100), " 44 %  1.2 GiB of 2.7 GiB  120 MiB/s  56 % saved  2 min 07 s left");
        assert_eq!(beside(80), " 44 %  1.2 GiB of 2.7 GiB  120 MiB/s  2 min 07 s left");
        assert_eq!(beside(60), " 44 %  120 MiB/s  2 min 07 s left");
    }

    #[test]
    fn a_long_report_continues_below_the_bar() {
        let first = "order 17 running: 44 % of 186 GiB, 3 of 12 receivers done,";
        let text = BarText::of_sentence(&format!("{first} 120 MiB/s (lima is unreachable)"), 80);
        assert_eq!([text.beside, text.below], [first, "120 MiB/s (lima is unreachable)"]);
    }

    #[test]
    fn no_percentage_while_the_total_grows() {
        let mut stream = transfer();
        (stream.scanned, stream.counts.bytes_done) = (false, stream.counts.bytes_total);
        let text = line(&stream);
        assert!(text.starts_with("transfer 7 running: 2.7 GiB of 2.7 GiB+, 3 of 10 entries, "), "{text}");
        stream.state = TransferState::Done;
        let text = line(&stream);
        assert!(text.starts_with("transfer 7 done: 100 %, 2.7 GiB of 2.7 GiB, "), "{text}");
    }

    #[test]
    fn entries_that_were_refused_are_not_shown_as_progress() {
        let mut refused = transfer();
        refused.state = TransferState::Failed;
        refused.counts.bytes_done = refused.counts.bytes_total;
        refused.counts.failures = 7;
        assert_eq!(line(&refused), "transfer 7 failed: 3 of 10 entries");
        assert_eq!(share(&refused), None);
    }

    #[test]
    fn a_line_says_what_is_saved_so_far() {
        let mut transfer = transfer();
        assert!(line(&transfer).ends_with(" entries, 120 MiB/s, 56 % saved, 12 s left, 32 lanes"));
        transfer.ratio = Some(0.99);
        assert!(line(&transfer).ends_with(" entries, 120 MiB/s, 12 s left, 32 lanes"));
    }

    #[test]
    fn the_bar_shows_the_percentage_and_the_end_of_the_current_path() {
        let mut transfer = transfer();
        assert!(bar_text(&transfer).starts_with(" 44 %  1.2 GiB of 2.7 GiB  "), "{}", bar_text(&transfer));
        assert_eq!(file_line(&transfer, 80), "");
        transfer.current_file = dwcp_api::PathText::new("images/vm\n7.raw").ok();
        assert_eq!(file_line(&transfer, 80), r"images/vm\n7.raw");
        assert_eq!(file_line(&transfer, 11), r"…vm\n7.raw");
    }

    #[test]
    fn an_eta_is_shown_with_its_interval() {
        let mut transfer = transfer();
        assert!(bar_text(&transfer).ends_with("  12 s left"));
        let basis = dwcp_api::EtaBasis::Forecast;
        transfer.eta = Some(dwcp_api::TransferEta {
            seconds: 44.6,
            low_seconds: 30.9,
            high_seconds: 64.1,
            confidence: 0.95,
            basis,
        });
        assert!(bar_text(&transfer).ends_with("  45 s left (30 s to 1 min 05 s)"));
        assert!(line(&transfer).contains(", 45 s left (30 s to 1 min 05 s), "));
    }

    #[test]
    fn a_line_that_stays_the_same_is_shown_once_a_minute() {
        let mut lines = Lines::default();
        assert_eq!(lines.due(), None);
        lines.latest = Some("1 %".to_owned());
        let shown = (0..180).filter(|_| lines.due().is_some()).count();
        assert_eq!(shown, 3);
        lines.latest = Some("2 %".to_owned());
        assert_eq!(lines.due(), Some("2 %"));
        assert_eq!(lines.due(), None);
    }

    #[test]
    fn a_waiting_transfer_shows_its_reason() {
        let mut transfer = transfer();
        transfer.error = Some("the peer is draining".to_owned());
        transfer.state = TransferState::Interrupted;
        assert_eq!(bar_text(&transfer), "interrupted: the peer is draining");
        assert!(line(&transfer).ends_with(" entries (the peer is draining)"));
        transfer.state = TransferState::Finishing;
        transfer.error = Some("the disk is full".to_owned());
        assert_eq!(bar_text(&transfer), "finishing: the disk is full");
    }
}
