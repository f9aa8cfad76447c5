//! Reads the report of a transfer.
use super::{Client, ClientError};
use crate::paths::{self, percent_encode};
use crate::{DetailedReport, TransferId, TransferReport};

impl Client {
    /// `GET …/{id}/report`: all pages of the report, joined.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn transfer_report(&self, id: TransferId) -> Result<TransferReport, ClientError> {
        let DetailedReport { schema, items, summary, next_cursor, .. } = self.detailed_report(id).await?;
        Ok(TransferReport { schema, items, summary, next_cursor })
    }

    /// Like [`Self::transfer_report`], with all fields of the response.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn detailed_report(&self, id: TransferId) -> Result<DetailedReport, ClientError> {
        let mut report = self.detailed_report_page(id, None).await?;
        while let Some(cursor) = report.next_cursor.take() {
            report.append(self.detailed_report_page(id, Some(&cursor)).await?);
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
        self.document(&page_route(id, cursor)).await
    }

    /// Like [`Self::transfer_report_page`], with all fields of the response.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn detailed_report_page(
        &self,
        id: TransferId,
        cursor: Option<&str>,
    ) -> Result<DetailedReport, ClientError> {
        self.document(&page_route(id, cursor)).await
    }
}

fn page_route(id: TransferId, cursor: Option<&str>) -> String {
    let query = cursor.map(|cursor| format!("?cursor={}", percent_encode(cursor))).unwrap_or_default();
    format!("{}{query}", paths::transfer_report(id))
}
