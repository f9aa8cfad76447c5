//! The transfers of this node, those that peers started on it, and its parts in orders.
use std::time::SystemTime;

use dwcp_api::{FleetView, IncomingTransfer, Order, Timestamp, Transfer};

use super::gauge;
use crate::output::plain;
use crate::table::{Align, Table};
use crate::{deadline, fleet_view, units};

/// Unfinished transfers come before ended ones, whichever node started them.
pub(super) fn table(
    orders: Vec<[String; 7]>,
    transfers: &[Transfer],
    incoming: &[IncomingTransfer],
    columns: usize,
) -> String {
    let mut table = Table::new(&[
        ("TRANSFER", Align::Right),
        ("STATE", Align::Left),
        ("PEER", Align::Left),
        ("DONE", Align::Left),
        ("RATE", Align::Right),
        ("LEFT", Align::Right),
        ("WHAT", Align::Left),
    ])
    .dropping(&["PEER", "RATE", "LEFT"]);
    let now = Timestamp::from(SystemTime::now());
    orders.into_iter().for_each(|row| table.row(row));
    let (running, ended): (Vec<_>, Vec<_>) =
        incoming.iter().partition(|transfer| transfer.finished_at.is_none());
    running.into_iter().for_each(|transfer| table.row(incoming_row(transfer)));
    for transfer in transfers {
        let counts = &transfer.counts;
        let share = counts.bytes_done as f64 / counts.bytes_total.max(1) as f64;
        let is_active = !transfer.state.is_final();
        // The total is unknown until the scan is complete.
        let has_share = is_active && transfer.scanned;
        table.row([
            transfer.id.to_string(),
            transfer.state.name().to_owned(),
            plain(&transfer.peer),
            if has_share { gauge(share) } else { units::bytes(counts.bytes_done) },
            if is_active { units::rate(transfer.rate_bytes_per_s) } else { "-".to_owned() },
            transfer
                .eta
                .map(|eta| eta.seconds.round() as u64)
                .or(transfer.eta_seconds)
                .filter(|_| is_active)
                .map_or_else(|| "-".to_owned(), units::seconds),
            deadline::with_title(transfer, now),
        ]);
    }
    ended.into_iter().for_each(|transfer| table.row(incoming_row(transfer)));
    table.render_unwrapped(columns)
}

/// A row for each order in which this node has an unfinished part.
pub(super) fn order_rows(fleet: &FleetView) -> Vec<[String; 7]> {
    let row = |order: &Order| {
        let mut parts = order.receivers.iter().chain(&order.sources);
        let part = parts.find(|part| part.name == fleet.node && !part.state.is_final())?;
        // A receiver shows its own progress. A source has all the data, so it shows that of the order.
        let (peer, bytes_done, eta) = if order.receivers.contains(part) {
            let sources: Vec<&str> = order.sources.iter().map(|source| source.name.as_str()).collect();
            (plain(&sources.join(",")), part.bytes_done, part.eta)
        } else {
            let receivers = units::count(order.receivers.len() as u64, "receiver", "receivers");
            (receivers, order.bytes_done, order.outlook.eta)
        };
        let left_s = eta.map(|eta| eta.expected_at.unix_ms().saturating_sub(fleet.now.unix_ms()) / 1000);
        Some([
            format!("order {}", order.id),
            part.state.name().to_owned(),
            peer,
            gauge(bytes_done as f64 / order.bytes_total.max(1) as f64),
            units::rate(part.rate_bytes_per_s),
            left_s.map_or_else(|| "-".to_owned(), units::seconds),
            fleet_view::describe_unfinished(order, fleet.now),
        ])
    };
    fleet.orders.iter().filter(|order| !order.state.is_final()).filter_map(row).collect()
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
