//! The send and receive rates, each with a sparkline of its history.
use std::collections::VecDeque;

use ratatui::text::Text;

use crate::top::view::View;
use crate::units;

pub(super) fn pane(view: &View, width: usize) -> Text<'static> {
    let series = [("SENDING", &view.sending), ("RECEIVING", &view.receiving)];
    if view.latest.as_ref().is_none_or(|snapshot| snapshot.rates.is_none()) {
        return series.into_iter().map(|(name, rates)| sparkline(name, rates, width)).collect();
    }
    // The daemon's rates are one second apart. They end at the right edge, above the axis's `now`.
    let columns = width.saturating_sub(HEAD_WIDTH + PEAK_WIDTH);
    let lines = series.map(|(name, rates)| {
        let padding = std::iter::repeat_n(0, columns.saturating_sub(rates.len()));
        sparkline(name, &padding.chain(rates.iter().copied()).collect(), width)
    });
    lines.into_iter().chain([time_axis(columns)]).collect()
}

fn time_axis(columns: usize) -> String {
    let start = format!("-{columns} s ");
    let line = "─".repeat(columns.saturating_sub(start.len() + " now".len()));
    format!("{}{start}{line} now", " ".repeat(HEAD_WIDTH))
}

/// The current rate and a sparkline of its history, newest at the right, scaled to the visible peak.
fn sparkline(name: &str, rates: &VecDeque<u64>, width: usize) -> String {
    let now = units::rate(rates.back().copied().unwrap_or(0));
    let head = format!("{name:<9} {now:>11}  ");
    let columns = width.saturating_sub(head.chars().count() + PEAK_WIDTH);
    let shown = rates.iter().skip(rates.len().saturating_sub(columns));
    let peak = shown.clone().max().copied().unwrap_or(0);
    let bars: String = shown.map(|rate| bar(*rate, peak)).collect();
    format!("{head}{bars:<columns$}  peak {}", units::rate(peak))
}

fn bar(rate: u64, peak: u64) -> char {
    if rate == 0 || peak == 0 {
        return ' ';
    }
    let eighths = (u128::from(rate) * BARS.len() as u128).div_ceil(u128::from(peak));
    BARS[(eighths as usize).clamp(1, BARS.len()) - 1]
}

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The name and the current rate.
const HEAD_WIDTH: usize = 23;
/// Two spaces, `peak`, a space and a rate.
const PEAK_WIDTH: usize = 17;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sparkline_is_scaled_to_its_peak() {
        let rates = [0, 1, 500, 1000, 250].into();
        let line = sparkline("SENDING", &rates, 50);
        assert_eq!(line, "SENDING       250 B/s   ▁▄█▂       peak 1000 B/s");
        assert!(sparkline("SENDING", &VecDeque::new(), 10).contains("0 B/s"));
    }

    #[test]
    fn a_narrow_screen_shows_the_newest_rates() {
        let rates: VecDeque<u64> = (0..100).collect();
        let line = sparkline("SENDING", &rates, 45);
        assert!(
            line.contains("peak 99 B/s") && line.chars().filter(|glyph| BARS.contains(glyph)).count() == 5
        );
    }
}
