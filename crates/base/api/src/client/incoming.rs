//! Requests about the transfers that peers start on the node.
use super::{Client, ClientError, with_query};
use crate::{IncomingId, IncomingList, IncomingTransfer, TransferQuery, paths};

impl Client {
    /// A page of incoming transfers.
    ///
    /// # Errors
    /// Any [`ClientError`]. A daemon that predates this route answers 404.
    pub async fn incoming_transfers(&self, query: &TransferQuery) -> Result<IncomingList, ClientError> {
        self.document(&with_query(paths::INCOMING, query)).await
    }

    /// One incoming transfer.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn incoming_transfer(&self, id: IncomingId) -> Result<IncomingTransfer, ClientError> {
        self.document(&paths::incoming(id)).await
    }
}
