//! The table of cores that `dwcp status` and `dwcp top` share. Each adds its own columns.
use dwcp_api::CoreStatus;

use crate::table::{Align, Table};
use crate::units;

/// A column: its heading, its alignment, and a function that formats its cell.
pub(crate) type Column = (&'static str, Align, fn(&CoreStatus) -> String);

/// One row for each core; the columns of `more` come last.
pub(crate) fn table(cores: &[CoreStatus], more: &[Column]) -> Table {
    let columns: Vec<&Column> = COMMON.iter().chain(more).collect();
    let heads: Vec<(&str, Align)> = columns.iter().map(|(head, side, _)| (*head, *side)).collect();
    let mut table = Table::new(&heads).dropping(&["CPU", "LANES"]);
    for core in cores {
        table.row(columns.iter().map(|(.., shown)| shown(core)));
    }
    table
}

const COMMON: [Column; 5] = [
    ("WORKER", Align::Right, |core| core.worker.to_string()),
    ("CPU", Align::Right, |core| core.cpu.map_or_else(|| "-".to_owned(), |cpu| cpu.to_string())),
    ("LANES", Align::Right, |core| core.lanes.to_string()),
    ("SENDING", Align::Right, |core| units::rate(core.send_rate_bytes_per_s)),
    ("RECEIVING", Align::Right, |core| units::rate(core.receive_rate_bytes_per_s)),
];
