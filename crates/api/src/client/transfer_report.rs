//! Reads the report of a transfer.
use super::{Client, ClientError};
use crate::paths::{self, percent_encode};
use crate::{TransferId, TransferReport};

impl Client {
    /// `GET …/{id}/report`: all pages of the report, joined.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn transfer_report(&self, id: TransferId) -> Result<TransferReport, ClientError> {
        let path = paths::transfer_report(id);
        let mut report: TransferReport = self.document(&path).await?;
        while let Some(cursor) = report.next_cursor.take() {
            let page: TransferReport =
                self.document(&format!("{path}?cursor={}", percent_encode(&cursor))).await?;
            report.items.extend(page.items);
            (report.summary, report.next_cursor) = (page.summary, page.next_cursor);
        }
        Ok(report)
    }
}
