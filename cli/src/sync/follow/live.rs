//! Prints a transfer's changes while it runs, from the part of its report that the near node already has.
use dwcp_api::{DetailedReport, Transfer, TransferId};
use dwcp_rsync::Printer;

use crate::exit::CliError;
use crate::progress::Display;
use crate::sync::route::Route;

/// The position in a growing report.
#[derive(Default)]
pub(super) struct Tail {
    /// The cursor of the last page; `None` for the first page.
    cursor: Option<String>,
    /// The items and remarks of that page that have been read.
    items: usize,
    remarks: usize,
}

impl Tail {
    /// Prints the items that have arrived since the last call.
    pub(super) async fn print(
        &mut self,
        route: &Route,
        transfer: &Transfer,
        printer: &Printer,
        display: &Display,
    ) -> Result<(), CliError> {
        let news = self.read(route, transfer.id).await;
        let print = || printer.print_items(transfer, news.items, &news.remarks);
        match display {
            Display::Bar(bar) => bar.suspend(print),
            _ => print(),
        }
    }

    async fn read(&mut self, route: &Route, id: TransferId) -> DetailedReport {
        let mut news = DetailedReport::default();
        for _ in 0..PAGES_PER_CALL_MAX {
            // There may be no report yet. If one cannot be read, that is reported at the end of the transfer.
            let Some(page) = route.report_page(id, self.cursor.as_deref()).await else { break };
            // The file is briefly shorter while the complete report replaces it, so the position only grows.
            for item in page.items.into_iter().skip(self.items) {
                news.items.push(item);
                self.items += 1;
            }
            for remark in page.remarks.into_iter().skip(self.remarks) {
                news.remarks.push(remark);
                self.remarks += 1;
            }
            if page.next_cursor.is_none() {
                break;
            }
            *self = Self { cursor: page.next_cursor, ..Self::default() };
        }
        news
    }
}

/// Signals and the end of the transfer are handled between calls.
const PAGES_PER_CALL_MAX: usize = 16;
