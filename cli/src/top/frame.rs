//! Renders `dwcp top`: a pure function of the latest snapshot, the rate history and the screen size.
use std::collections::VecDeque;

use dwcp_api::{
    CoreFigures, Health, HealthStatus, IncomingTransfer, PeerFigures, PeerState, Status, Transfer,
};

use crate::cores::{self, Column};
use crate::output::{Colour, Tone, plain};
use crate::table::{Align, Table};
use crate::units;

/// Screen size in columns and lines.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub(super) width: usize,
    pub(super) height: usize,
}

/// The daemon's responses from one refresh.
pub(super) struct Snapshot {
    pub(super) status: Status,
    pub(super) health: Health,
    pub(super) peers: Vec<PeerFigures>,
    /// Active transfers first.
    pub(super) transfers: Vec<Transfer>,
    /// Transfers that peers started, running ones first.
    pub(super) incoming: Vec<IncomingTransfer>,
}

/// The latest snapshot and the recent rates.
#[derive(Default)]
pub(super) struct View {
    latest: Option<Snapshot>,
    lost: Option<String>,
    sending: VecDeque<u64>,
    receiving: VecDeque<u64>,
}

impl View {
    /// Records a new snapshot.
    pub(super) fn take(&mut self, snapshot: Snapshot) {
        let sum = |rate: fn(&CoreFigures) -> u64| snapshot.status.cores.iter().map(rate).sum();
        remember(&mut self.sending, sum(|core| core.send_rate_bytes_per_s));
        remember(&mut self.receiving, sum(|core| core.receive_rate_bytes_per_s));
        self.latest = Some(snapshot);
        self.lost = None;
    }

    /// Records that the daemon did not respond.
    pub(super) fn lose(&mut self, why: String) {
        remember(&mut self.sending, 0);
        remember(&mut self.receiving, 0);
        self.lost = Some(why);
    }

    /// Renders lines that fit the screen in both dimensions.
    pub(super) fn lines(&self, size: Size, is_paused: bool, colour: Colour) -> Vec<String> {
        let mut lines = Vec::new();
        match &self.latest {
            Some(snapshot) => self.instrument(snapshot, size, &mut lines),
            None => lines.push("no answer yet".to_owned()),
        }
        lines.truncate(size.height.saturating_sub(1));
        for line in &mut lines {
            *line = cut(line, size.width);
        }
        if let (Some(snapshot), Some(first)) = (&self.latest, lines.first_mut()) {
            *first = painted(first, snapshot, colour);
        }
        lines.resize(size.height.saturating_sub(1), String::new());
        let foot = match (&self.lost, is_paused) {
            (Some(why), _) => colour.paint(Tone::Bad, &cut(&plain(why), size.width)),
            (None, true) => colour.paint(Tone::Odd, &cut("paused; p resumes, q quits", size.width)),
            (None, false) => cut("q quits, p pauses", size.width),
        };
        lines.push(foot);
        lines
    }

    fn instrument(&self, snapshot: &Snapshot, size: Size, lines: &mut Vec<String>) {
        let Snapshot { status, health, peers, transfers, incoming } = snapshot;
        let head = format!(
            "{}  {}  up {}  {} lanes  {} of {} peers up  {} transfers active  {}",
            plain(&status.node_id),
            health.status.name(),
            units::seconds(status.uptime_seconds),
            status.streams,
            status.peers.up,
            status.peers.total,
            status.transfers_active + status.incoming_active,
            status.mode.name(),
        );
        lines.push(head);
        lines.push(trace("SENDING", &self.sending, size.width));
        lines.push(trace("RECEIVING", &self.receiving, size.width));
        // Cores and peers leave at least half of the screen to transfers.
        let room = size.height.saturating_sub(9) / 2;
        section(lines, &cores::table(&status.cores, &[BUSY]), room.div_ceil(2));
        section(lines, &peer_table(peers), room.div_ceil(2));
        section(lines, &transfer_table(transfers, incoming), usize::MAX);
    }
}

/// Appends a blank line, the header and up to `rows_max` rows, then the number of hidden rows.
fn section(lines: &mut Vec<String>, table: &str, rows_max: usize) {
    let rows: Vec<&str> = table.lines().collect();
    lines.push(String::new());
    lines.extend(rows.iter().take(rows_max.saturating_add(1)).map(|row| (*row).to_owned()));
    let hidden = rows.len().saturating_sub(rows_max.saturating_add(1));
    if hidden > 0 {
        lines.push(format!("… {hidden} more"));
    }
}

/// The current rate and a sparkline of its history, newest at the right, scaled to the visible peak.
fn trace(name: &str, rates: &VecDeque<u64>, width: usize) -> String {
    let now = units::rate(rates.back().copied().unwrap_or(0));
    let head = format!("{name:<9} {now:>11}  ");
    let room = width.saturating_sub(head.chars().count() + PEAK_WIDTH);
    let shown = rates.iter().skip(rates.len().saturating_sub(room));
    let peak = shown.clone().max().copied().unwrap_or(0);
    let bars: String = shown.map(|rate| bar(*rate, peak)).collect();
    format!("{head}{bars:<room$}  peak {}", units::rate(peak))
}

fn bar(rate: u64, peak: u64) -> char {
    if rate == 0 || peak == 0 {
        return ' ';
    }
    let eighths = (u128::from(rate) * BARS.len() as u128).div_ceil(u128::from(peak));
    BARS[(eighths as usize).clamp(1, BARS.len()) - 1]
}

/// A core's load as a gauge.
const BUSY: Column = ("BUSY", Align::Left, |core| core.busy_ratio.map_or_else(|| "-".to_owned(), gauge));

fn gauge(share: f64) -> String {
    let share = share.clamp(0.0, 1.0);
    let full = (share * GAUGE_WIDTH as f64).round() as usize;
    format!("{}{} {:3.0} %", "█".repeat(full), "·".repeat(GAUGE_WIDTH - full), share * 100.0)
}

/// Peers that are down come first, so that they stay visible if the table is truncated.
fn peer_table(peers: &[PeerFigures]) -> String {
    let mut peers: Vec<&PeerFigures> = peers.iter().collect();
    peers.sort_by_key(|peer| peer.state != PeerState::Down);
    let mut table = Table::new(&[
        ("PEER", Align::Left),
        ("STATE", Align::Left),
        ("LANES", Align::Right),
        ("BUSY", Align::Right),
        ("RTT", Align::Right),
        ("DELIVERED", Align::Right),
        ("CEILING", Align::Right),
        ("RESENT", Align::Right),
    ]);
    for peer in peers {
        let none = || "-".to_owned();
        let path = peer.path.as_ref();
        let rtt = path.filter(|path| path.rtt_us > 0);
        table.row([
            plain(&peer.name),
            peer.state.name().to_owned(),
            peer.lanes.to_string(),
            path.map_or_else(none, |path| path.busy_lanes.to_string()),
            rtt.map_or_else(none, |path| format!("{:.1} ms", f64::from(path.rtt_us) / 1000.0)),
            path.map_or_else(none, |path| units::rate(path.delivered_bytes_per_s)),
            path.and_then(|path| path.ceiling_bytes_per_s).map_or_else(none, units::rate),
            path.map_or_else(none, |path| format!("{:.1} %", path.resent_share * 100.0)),
        ]);
    }
    table.render()
}

/// Unfinished transfers come before ended ones, whichever node started them.
fn transfer_table(transfers: &[Transfer], incoming: &[IncomingTransfer]) -> String {
    let mut table = Table::new(&[
        ("TRANSFER", Align::Right),
        ("STATE", Align::Left),
        ("PEER", Align::Left),
        ("DONE", Align::Left),
        ("RATE", Align::Right),
        ("LEFT", Align::Right),
        ("WHAT", Align::Left),
    ]);
    let (running, ended): (Vec<_>, Vec<_>) =
        incoming.iter().partition(|transfer| transfer.finished_at.is_none());
    running.into_iter().for_each(|transfer| table.row(incoming_row(transfer)));
    for transfer in transfers {
        let counts = &transfer.counts;
        let share = counts.bytes_done as f64 / counts.bytes_total.max(1) as f64;
        let moves = !transfer.state.is_final();
        // The total is unknown until the scan is complete.
        let has_share = moves && transfer.scanned;
        table.row([
            transfer.id.to_string(),
            transfer.state.name().to_owned(),
            plain(&transfer.peer),
            if has_share { gauge(share) } else { units::bytes(counts.bytes_done) },
            if moves { units::rate(transfer.rate_bytes_per_s) } else { "-".to_owned() },
            transfer.eta_seconds.filter(|_| moves).map_or_else(|| "-".to_owned(), units::seconds),
            transfer.title().to_string(),
        ]);
    }
    ended.into_iter().for_each(|transfer| table.row(incoming_row(transfer)));
    table.render()
}

/// This node does not know the total size of a peer's transfer in advance, so there is no gauge and no time left.
fn incoming_row(transfer: &IncomingTransfer) -> [String; 7] {
    let is_running = transfer.finished_at.is_none();
    [
        transfer.id.to_string(),
        transfer.state.name().to_owned(),
        plain(&transfer.peer),
        units::bytes(transfer.counts.bytes_done),
        if is_running { units::rate(transfer.rate_bytes_per_s) } else { "-".to_owned() },
        "-".to_owned(),
        format!("{} {}", transfer.direction.name(), crate::incoming::what(transfer)),
    ]
}

/// Colours the health status. The line is truncated first, so that no escape sequence is cut.
fn painted(line: &str, snapshot: &Snapshot, colour: Colour) -> String {
    let tone = match snapshot.health.status {
        HealthStatus::Healthy => Tone::Good,
        HealthStatus::Degraded => Tone::Odd,
        HealthStatus::Unhealthy => Tone::Bad,
    };
    let word = format!("  {}  ", snapshot.health.status.name());
    line.replacen(&word, &format!("  {}  ", colour.paint(tone, word.trim())), 1)
}

/// Truncates to `width` characters, the unit that tables use.
fn cut(line: &str, width: usize) -> String {
    line.chars().take(width).collect()
}

fn remember(rates: &mut VecDeque<u64>, rate: u64) {
    rates.push_back(rate);
    if rates.len() > HISTORY_MAX {
        rates.pop_front();
    }
}

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const GAUGE_WIDTH: usize = 10;
/// Two spaces, `peak`, a space and a rate.
const PEAK_WIDTH: usize = 17;
/// More than the widest screen shows.
const HISTORY_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sparkline_is_scaled_to_its_peak() {
        let rates = [0, 1, 500, 1000, 250].into();
        let line = trace("SENDING", &rates, 50);
        assert_eq!(line, "SENDING       250 B/s   ▁▄█▂       peak 1000 B/s");
        assert!(trace("SENDING", &VecDeque::new(), 10).contains("0 B/s"));
    }

    #[test]
    fn a_narrow_screen_shows_the_newest_rates() {
        let rates: VecDeque<u64> = (0..100).collect();
        let line = trace("SENDING", &rates, 45);
        assert!(
            line.contains("peak 99 B/s") && line.chars().filter(|glyph| BARS.contains(glyph)).count() == 5
        );
    }

    #[test]
    fn a_peer_that_is_down_is_not_hidden_behind_others() {
        let peer = |(name, state): (&str, &str)| -> PeerFigures {
            let peer = serde_json::json!({"name": name, "fingerprint": "", "state": state, "lanes": 0});
            serde_json::from_value(peer).unwrap()
        };
        let table = peer_table(&[("berlin", "idle"), ("oslo", "up"), ("paris", "down")].map(peer));
        let names: Vec<&str> = table.lines().skip(1).filter_map(|row| row.split(' ').next()).collect();
        assert_eq!(names, ["paris", "berlin", "oslo"]);
    }

    #[test]
    fn a_missing_response_is_shown() {
        let mut view = View::default();
        view.lose("control\x1b[2J is away".to_owned());
        let lines = view.lines(Size { width: 20, height: 4 }, false, Colour::Never);
        assert_eq!(lines, ["no answer yet", "", "", "control\\u{1b}[2J is "]);
        assert_eq!(view.lines(Size { width: 0, height: 0 }, true, Colour::Never), [""]);
    }
}
