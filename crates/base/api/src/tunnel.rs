//! Tunnels: local listeners whose connections a peer forwards to a target.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(TunnelList = "dwcp.tunnels/1", TunnelResponse = "dwcp.tunnel/1");

/// Response of `GET /api/v1/dwcp/tunnels`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TunnelList {
    /// `dwcp.tunnels/1`.
    pub schema: SchemaName,
    /// Sorted by address.
    pub tunnels: Vec<TunnelStats>,
    /// Tunnel connections in both directions, for each peer that has had any.
    pub peers: Vec<TunnelPeer>,
}

/// Response of `POST /api/v1/dwcp/tunnels`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = TunnelAnswer))]
pub struct TunnelResponse {
    /// `dwcp.tunnel/1`.
    pub schema: SchemaName,
    /// The tunnel.
    #[serde(flatten)]
    pub tunnel: TunnelStats,
}

/// Body of `POST /api/v1/dwcp/tunnels`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TunnelRequest {
    /// Listen address: a port on 127.0.0.1, or `address:port`.
    pub listen: String,
    /// Name of the peer.
    pub peer: String,
    /// `host:port`, as seen from the peer.
    pub target: String,
}

/// Query of `DELETE /api/v1/dwcp/tunnels`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct TunnelQuery {
    /// Listen address of the tunnel, as given when it was added.
    pub listen: String,
}

/// One tunnel. Totals are since the dataplane started or the tunnel was added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = TunnelFigures))]
pub struct TunnelStats {
    /// `address:port`.
    pub listen: String,
    /// Name of the peer that connects to the target.
    pub peer: String,
    /// `host:port`, as seen from the peer.
    pub target: String,
    /// How the tunnel was created.
    pub origin: TunnelOrigin,
    /// Whether it listens.
    pub state: TunnelState,
    /// Why it does not listen, or why the last connection was refused.
    pub last_error: Option<String>,
    /// Time of that error; later connections may have succeeded. Null if unknown.
    #[serde(default)]
    pub last_error_at: Option<Timestamp>,
    /// Open connections.
    pub connections: u32,
    /// Total connections started.
    pub connections_total: u64,
    /// Connections that did not reach the target.
    pub refused_total: u64,
    /// Bytes sent to the target.
    pub bytes_sent: u64,
    /// Bytes received from the target.
    pub bytes_received: u64,
}

/// Tunnelled connections with a peer. Totals since the dataplane started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TunnelPeer {
    /// Its name.
    pub peer: String,
    /// Established tunnel lanes.
    pub lanes: u16,
    /// Lanes lost while connections were open. The connections survived.
    pub lanes_lost: u64,
    /// Round-trip time of a tunnel's lane in microseconds; null = not measured.
    pub rtt_us: Option<u32>,
    /// Open connections from local clients to targets at the peer, including those of removed tunnels.
    #[serde(default)]
    pub begun_connections: u32,
    /// Open connections from the peer to local targets.
    pub accepted_connections: u32,
    /// Total connections that the peer requested.
    pub accepted_total: u64,
    /// Requests refused because the target is not in `tunnels.allow` or did not answer.
    pub refused_total: u64,
    /// Bytes from targets here to the peer.
    pub bytes_sent: u64,
    /// Bytes from the peer to targets here.
    pub bytes_received: u64,
}

/// How a tunnel was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TunnelOrigin {
    /// `tunnels.listen` of the configuration.
    Configuration,
    /// It was added with `dwcp tunnel add`, and is kept until `dwcp tunnel remove`.
    Operator,
}

/// Whether a tunnel listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TunnelState {
    /// The tunnel is listening.
    Listening,
    /// Listening failed and is retried every few seconds; `last_error` gives the reason.
    Failed,
    /// The tunnel is not listening yet. Either the dataplane is absent or has not reported yet, or the configuration
    /// forbids listening. In the second case, `last_error` gives the reason.
    Waiting,
}

impl TunnelState {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Listening => "listening",
            Self::Failed => "failed",
            Self::Waiting => "waiting",
        }
    }
}

impl TunnelOrigin {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Configuration => "configuration",
            Self::Operator => "operator",
        }
    }
}
