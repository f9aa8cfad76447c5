//! Prints a transfer's changes while it runs, from the part of its report that the near node already has.
use dwcp_api::{ReportItem, TransferId};

use super::outcome::Printer;
use super::route::Route;
use crate::exit::CliError;
use crate::progress::Display;

/// The position in a growing report.
#[derive(Default)]
pub(super) struct Tail {
    /// The cursor of the last page; `None` for the first page.
    cursor: Option<String>,
    /// The items of that page that have been read.
    seen: usize,
}

impl Tail {
    /// Prints the items that have arrived since the last call.
    pub(super) async fn print(
        &mut self,
        route: &Route,
        id: TransferId,
        printer: &Printer,
        display: &Display,
    ) -> Result<(), CliError> {
        let items = self.read(route, id).await;
        let print = || printer.print_items(route.context(), items);
        match display {
            Display::Bar(bar) => bar.suspend(print),
            _ => print(),
        }
    }

    async fn read(&mut self, route: &Route, id: TransferId) -> Vec<ReportItem> {
        let mut items = Vec::new();
        for _ in 0..PAGES_PER_CALL_MAX {
            // There may be no report yet. If one cannot be read, that is reported at the end of the transfer.
            let Some(page) = route.report_page(id, self.cursor.as_deref()).await else { break };
            let count = page.items.len();
            items.extend(page.items.into_iter().skip(self.seen));
            if page.next_cursor.is_none() {
                // The file is briefly shorter while the complete report replaces it.
                self.seen = self.seen.max(count);
                break;
            }
            *self = Self { cursor: page.next_cursor, seen: 0 };
        }
        items
    }
}

/// Signals and the end of the transfer are handled between calls.
const PAGES_PER_CALL_MAX: usize = 16;
