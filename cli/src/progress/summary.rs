//! The lines that close `send`, `fetch` and `transfers follow`: what has arrived, and what did not have to be sent. A
//! terminal and a pipe get the same text.
use dwcp_api::{Direction, Transfer};

use super::changes;
use crate::output::plain;
use crate::units;

/// The summary of a transfer that has ended. With `names`, the changed entries precede it.
pub(super) fn summary(transfer: &Transfer, names: bool) -> String {
    let Some(changes) = &transfer.changes else { return moved(transfer) };
    let listed = if names { changes::names(changes) } else { String::new() };
    let moved = if transfer.options.dry_run { String::new() } else { moved(transfer) };
    let changed = changes::line(changes, transfer.direction, transfer.options.dry_run);
    format!("{listed}{moved}{changed}\n")
}

/// Whether the rate describes the link. A tiny transfer spends its time on round trips. If the receiver already had
/// nearly everything, the time was spent on comparison.
pub(crate) fn has_rate(transfer: &Transfer) -> bool {
    if !transfer.state.is_final() {
        return true;
    }
    let counts = &transfer.counts;
    // The stored record of an old transfer lacks `bytes_moved`, so the last attempt's bytes count too.
    let moved = counts.bytes_moved.max(counts.bytes_done.saturating_sub(counts.bytes_resumed));
    moved >= RATE_BYTES_MIN && moved.saturating_mul(RATE_SHARE) >= counts.bytes_done
}

/// Explains why the last attempt did not have to send the resumed bytes.
pub(crate) fn resumed_reason(transfer: &Transfer) -> &'static str {
    let leaves_out = transfer.options.skip_unchanged || transfer.options.checksum;
    match (transfer.attempt > 1, leaves_out) {
        (false, _) => "were there already",
        (true, false) => "came from an earlier attempt",
        (true, true) => "were there already or came from an earlier attempt",
    }
}

fn moved(transfer: &Transfer) -> String {
    let counts = &transfer.counts;
    let peer = plain(&transfer.peer);
    let way = match transfer.direction {
        Direction::Send => format!("sent to {peer}:{}", transfer.destination),
        Direction::Fetch => format!("fetched from {peer} into {}", transfer.destination),
    };
    let size = units::bytes(counts.bytes_done);
    let entries = units::count(counts.entries_done, "entry", "entries");
    let mut text = format!("{way}: {size} in {entries}, {}", units::elapsed(transfer.elapsed_seconds));
    if has_rate(transfer) {
        text.push_str(&format!(" ({})", units::rate(transfer.rate_bytes_per_s)));
    }
    if counts.bytes_resumed > 0 {
        let resumed = units::bytes(counts.bytes_resumed);
        text.push_str(&format!("\nskipped {resumed} that {}", resumed_reason(transfer)));
    }
    if let Some(saved) = units::savings(transfer) {
        text.push_str(&format!("\nsaved {saved}"));
    }
    text + "\n"
}

/// A finished transfer shows its rate if it has moved at least this much, and at least 1/N of its bytes.
const RATE_BYTES_MIN: u64 = 1 << 20;
const RATE_SHARE: u64 = 10;

#[cfg(test)]
mod tests {
    use dwcp_api::{Savings, TransferState};

    use super::*;

    fn done() -> Transfer {
        let transfer = serde_json::from_str(include_str!("../../tests/fixtures/transfer.json")).unwrap();
        Transfer { state: TransferState::Done, changes: None, ..transfer }
    }

    #[test]
    fn only_the_methods_that_have_saved_bytes_are_named() {
        let first = "sent to berlin:data/in: 1.2 GiB in 3 entries, 10.5 s (120 MiB/s)\n";
        assert_eq!(moved(&done()), first);
        for (counts, expected) in [
            ([0, 0, 2048], "saved 2.0 KiB by compression\n"),
            ([0, 1024, 2048], "saved 1.0 KiB by deltas, 2.0 KiB by compression\n"),
            ([512, 0, 0], "saved 512 B by reusing other files\n"),
        ] {
            let mut saved = Savings::default();
            [saved.reused_bytes, saved.delta_bytes, saved.compression_bytes] = counts;
            assert_eq!(moved(&Transfer { savings: Some(saved), ..done() }), format!("{first}{expected}"));
        }
    }

    #[test]
    fn the_savings_of_a_stream_come_from_its_totals() {
        let mut stream = done();
        stream.counts.bytes_moved = stream.counts.bytes_done;
        assert!(moved(&stream).ends_with("\nsaved 697 MiB by deltas or compression\n"), "{}", moved(&stream));
    }

    #[test]
    fn a_tiny_transfer_has_no_rate() {
        let mut transfer = done();
        transfer.counts.bytes_done = 3;
        transfer.counts.bytes_moved = 3;
        assert_eq!(moved(&transfer), "sent to berlin:data/in: 3 B in 3 entries, 10.5 s\n");
        transfer.state = TransferState::Running;
        assert!(has_rate(&transfer));
    }

    #[test]
    fn no_rate_is_shown_if_almost_nothing_was_sent() {
        let mut transfer = done();
        transfer.counts.bytes_resumed = transfer.counts.bytes_done - 2 * RATE_BYTES_MIN;
        assert!(moved(&transfer).contains(" entries, 10.5 s\n"), "{}", moved(&transfer));
    }

    /// The connection broke after nearly all data had arrived.
    #[test]
    fn resumed_bytes_are_distinguished_from_unchanged_ones() {
        let mut transfer = done();
        transfer.counts.bytes_moved = transfer.counts.bytes_done;
        transfer.counts.bytes_resumed = transfer.counts.bytes_done - 355;
        for (attempt, skip_unchanged, expected) in [
            (1, true, "were there already\n"),
            (2, false, "came from an earlier attempt\n"),
            (2, true, "were there already or came from an earlier attempt\n"),
        ] {
            transfer.attempt = attempt;
            transfer.options.skip_unchanged = skip_unchanged;
            let text = moved(&transfer);
            assert!(text.contains(&format!("(120 MiB/s)\nskipped 1.2 GiB that {expected}")), "{text}");
        }
    }
}
