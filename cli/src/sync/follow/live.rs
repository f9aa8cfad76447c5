//! Prints a transfer's changes while it runs, from the part of its report that the near node already has.
use std::io::IsTerminal as _;
use std::time::Duration;

use dwcp_api::{DetailedReport, Transfer, TransferId};
use dwcp_rsync::Printer;

use crate::exit::CliError;
use crate::progress::Display;
use crate::sync::route::Route;

/// Whether the changes are printed only at the end, and thus in rsync's order.
///
/// The receiver reports directories and deletions last, and only the lines that are printed together can be sorted. The size
/// of the transfer therefore decides, so that a script gets the same output on a busy machine as on an idle one.
pub(super) fn waits_for_end(printer: &Printer, transfer: &Transfer, elapsed: Duration) -> bool {
    let is_small =
        transfer.counts.bytes_total <= SMALL_BYTES_MAX && transfer.counts.entries_total <= SMALL_ENTRIES_MAX;
    let is_watched = printer.prints_progress() || std::io::stdout().is_terminal();
    is_small && !is_watched && elapsed < WAIT_MAX
}

/// The position in a growing report.
#[derive(Default)]
pub(super) struct Tail {
    /// The cursor of the last page; `None` for the first page.
    cursor: Option<String>,
    /// The items and remarks of that page that have been read.
    items: usize,
    remarks: usize,
    has_begun: bool,
}

impl Tail {
    /// Whether [`Tail::print`] has been called.
    pub(super) const fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Prints the items that have arrived since the last call.
    pub(super) async fn print(
        &mut self,
        route: &Route,
        transfer: &Transfer,
        printer: &Printer,
        display: &Display,
    ) -> Result<(), CliError> {
        let news = self.read(route, transfer.id).await;
        self.has_begun = true;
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
const SMALL_BYTES_MAX: u64 = 4 << 20;
const SMALL_ENTRIES_MAX: u64 = 1000;
/// A small transfer that takes longer has a very slow link, so its lines show that it is alive.
const WAIT_MAX: Duration = Duration::from_secs(30);
