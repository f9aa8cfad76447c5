//! One round trip to a peer.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(PingResponse = "dwcp.ping/1");

/// Response of `POST /api/v1/dwcp/peers/{name}/ping`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = PingAnswer))]
pub struct PingResponse {
    /// `dwcp.ping/1`.
    pub schema: SchemaName,
    /// Name of the peer.
    pub peer: String,
    /// RTT over an authenticated connection, in nanoseconds; null if the ping failed.
    pub rtt_ns: Option<u64>,
    /// Why the ping failed.
    pub error: Option<String>,
}
