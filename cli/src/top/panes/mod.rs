//! The panes of `dwcp top`, one per file. To add a pane, add its data to the snapshot and list the pane in [`all`].
mod peers;
mod rates;
mod summary;
mod transfers;
mod workers;

use ratatui::layout::Size;
use ratatui::text::{Line, Text};

use super::view::View;

/// The panes from top to bottom. The screen cuts off whatever does not fit.
pub(super) fn all(view: &View, size: Size) -> Vec<Text<'static>> {
    let Some(snapshot) = &view.latest else { return vec!["no answer yet".into()] };
    // Workers and peers leave at least half of the screen to transfers.
    let rows_max = (usize::from(size.height).saturating_sub(9) / 2).div_ceil(2);
    vec![
        summary::pane(snapshot),
        rates::pane(view, size.width.into()),
        table_pane(&workers::table(&snapshot.status.cores), rows_max),
        table_pane(&peers::table(&snapshot.peers), rows_max),
        table_pane(&transfers::table(&snapshot.transfers, &snapshot.incoming), usize::MAX),
    ]
}

/// A blank line, the table's header and up to `rows_max` rows, then the number of hidden rows.
fn table_pane(table: &str, rows_max: usize) -> Text<'static> {
    let lines_max = rows_max.saturating_add(1);
    let mut pane = Text::from(Line::default());
    pane.extend(table.lines().take(lines_max).map(str::to_owned));
    let hidden = table.lines().count().saturating_sub(lines_max);
    if hidden > 0 {
        pane.push_line(format!("… {hidden} more"));
    }
    pane
}

fn gauge(share: f64) -> String {
    let share = share.clamp(0.0, 1.0);
    let full = (share * GAUGE_WIDTH as f64).round() as usize;
    format!("{}{} {:3.0} %", "█".repeat(full), "·".repeat(GAUGE_WIDTH - full), share * 100.0)
}

const GAUGE_WIDTH: usize = 10;
