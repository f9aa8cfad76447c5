//! The reference to a batch that the protocols order.
use crate::batch::BatchId;
use crate::crypto::Certificate;
use crate::wire::wire_struct;

wire_struct! {
    /// A batch with its availability certificate. A replica can order it before it has the payload.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct BatchRef list 256 {
        /// The batch's ID.
        pub name: BatchId,
        /// Signed acknowledgements from a quorum that stores the batch.
        pub certificate: Certificate,
    }
}
