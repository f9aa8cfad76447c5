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
        let mut report = self.transfer_report_page(id, None).await?;
        while let Some(cursor) = report.next_cursor.take() {
            let page = self.transfer_report_page(id, Some(&cursor)).await?;
            report.items.extend(page.items);
            (report.summary, report.next_cursor) = (page.summary, page.next_cursor);
        }
        Ok(report)
    }

    /// `GET …/{id}/report`: the page at `cursor`, or the first one. While the transfer runs, the last page grows.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn transfer_report_page(
        &self,
        id: TransferId,
        cursor: Option<&str>,
    ) -> Result<TransferReport, ClientError> {
        let query = cursor.map(|cursor| format!("?cursor={}", percent_encode(cursor))).unwrap_or_default();
        self.document(&format!("{}{query}", paths::transfer_report(id))).await
    }
}
