//! The panes of `dwcp top`, one per file. To add a pane, add its data to the snapshot and list the pane in [`all`].
mod fleet;
mod peers;
mod rates;
mod summary;
mod transfers;
mod workers;

use ratatui::layout::Size;
use ratatui::text::{Line, Text};

use super::view::{Snapshot, View};
use crate::fleet_view::Area;

/// The panes from top to bottom. The screen cuts off whatever does not fit.
pub(super) fn all(view: &View, size: Size) -> Vec<Text<'static>> {
    let Some(snapshot) = &view.latest else { return vec!["no answer yet".into()] };
    let width = usize::from(size.width);
    let mut panes = vec![summary::pane(snapshot, view.stale_s(), width)];
    if view.shows_fleet {
        panes.extend(fleet_panes(view, snapshot, size));
        return panes;
    }
    panes.extend(snapshot.fleet.as_ref().map(|fleet| fleet::summary(fleet, snapshot)));
    // Workers and peers leave at least half of the screen to transfers.
    let rows_max = (usize::from(size.height).saturating_sub(9) / 2).div_ceil(2);
    let orders = snapshot.fleet.as_ref().map(transfers::order_rows).unwrap_or_default();
    let running = snapshot.status.transfers_active.saturating_add(snapshot.status.incoming_active);
    let running = running.saturating_add(orders.len() as u64);
    let transfers =
        table_pane(&transfers::table(orders, &snapshot.transfers, &snapshot.incoming, width), usize::MAX);
    let others = [
        rates::pane(view, width),
        table_pane(&workers::table(&snapshot.status.cores, width), rows_max),
        table_pane(&peers::table(&snapshot.peers, width), rows_max),
    ];
    // On a small screen, the other panes give way to running transfers and orders.
    let needed = if running == 0 { 0 } else { 3 + running.min(size.height.into()) as usize };
    let mut left = usize::from(size.height).saturating_sub(panes.len() + needed);
    for pane in others {
        let Some(rest) = left.checked_sub(pane.height()) else { break };
        left = rest;
        panes.push(pane);
    }
    panes.push(transfers);
    panes
}

/// The fleet, and this node's rates below it if they take no space from running work.
fn fleet_panes(view: &View, snapshot: &Snapshot, size: Size) -> Vec<Text<'static>> {
    let Some(fleet) = &snapshot.fleet else {
        return vec!["not in a cluster; `dwcp cluster init` creates one, and f shows this node".into()];
    };
    // The summary and the status line take one line each.
    let height = usize::from(size.height).saturating_sub(2);
    let width = usize::from(size.width);
    let transfers = snapshot.transfers.iter().filter(|transfer| !transfer.state.is_final()).count();
    let orders = fleet.orders.iter().filter(|order| !order.state.is_final()).count();
    if height < GRAPH_HEIGHT_MIN + orders + transfers + fleet.incoming.len() {
        return vec![fleet::pane(fleet, snapshot, Area { width, height })];
    }
    let rates = rates::pane(view, width);
    let area = Area { width, height: height - rates.height() - 1 };
    vec![fleet::pane(fleet, snapshot, area), Line::default().into(), rates]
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
/// The fleet view has graphs only if running work leaves this many lines.
const GRAPH_HEIGHT_MIN: usize = 18;
