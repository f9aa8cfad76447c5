//! The transfers of this node, and those that peers started on it.
use dwcp_api::{IncomingTransfer, Transfer};

use super::gauge;
use crate::output::plain;
use crate::table::{Align, Table};
use crate::units;

/// Unfinished transfers come before ended ones, whichever node started them.
pub(super) fn table(transfers: &[Transfer], incoming: &[IncomingTransfer]) -> String {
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
