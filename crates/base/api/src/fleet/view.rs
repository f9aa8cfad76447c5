//! The whole cluster as one member sees it.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{IncomingTransfer, LinkCapacity, Order, PoolStatus, ReleaseDestination, SchemaName, Timestamp};

documents!(FleetView = "dwcp.fleet/1");

/// The response of `GET /api/v1/dwcp/fleet`. It needs no quorum.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FleetView {
    /// `dwcp.fleet/1`.
    pub schema: SchemaName,
    /// This node's name in the cluster.
    pub node: String,
    /// This node's clock, to which the ETAs refer.
    pub now: Timestamp,
    /// As in [`Order`].
    pub stale_s: Option<u64>,
    /// Up to 100 orders: running, then waiting, then paused, then the latest 10 that have ended.
    pub orders: Vec<Order>,
    /// The number of unfinished orders that are not listed.
    pub orders_omitted: u64,
    /// The running transfers that peers started on this node.
    pub incoming: Vec<IncomingTransfer>,
    /// All members, sorted by state with the worst first, then by site and name.
    pub members: Vec<FleetMember>,
    /// The members' pools.
    pub pools: Vec<PoolStatus>,
    /// The destinations of releases. Those with sites that differ are first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub releases: Vec<ReleaseDestination>,
}

/// One member and the links of its site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FleetMember {
    /// Its name.
    pub name: String,
    /// Its site; the default is its name.
    pub site: String,
    /// Its region; may be empty.
    pub region: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its state.
    pub state: FleetMemberState,
    /// Seconds since its last heartbeat, which is also the age of its capacities; null before the first.
    pub age_s: Option<u64>,
    /// The sending direction.
    pub uplink: LinkCapacity,
    /// The receiving direction.
    pub downlink: LinkCapacity,
    /// Its current traffic; null if its state is `unreachable` or `unknown`, or if it reports none.
    pub traffic: Option<MemberTraffic>,
    /// The name of the standby uplink that it uses now; absent if it uses none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_uplink: Option<String>,
    /// The version of DWCP that it has last reported; absent if this node has no report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// The state of a member. The last three are its own report, which counts only while it is reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum FleetMemberState {
    /// This node is not connected to it, or has had no heartbeat from it for 5 seconds.
    Unreachable,
    /// It is connected, but has not reported its health.
    Unknown,
    /// It reports that it is unhealthy.
    Unhealthy,
    /// It reports that it is degraded.
    Degraded,
    /// It reports that it is healthy.
    Healthy,
}

impl FleetMemberState {
    /// Every state, the worst first.
    pub const ALL: [Self; 5] =
        [Self::Unreachable, Self::Unknown, Self::Unhealthy, Self::Degraded, Self::Healthy];

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Unknown => "unknown",
            Self::Unhealthy => "unhealthy",
            Self::Degraded => "degraded",
            Self::Healthy => "healthy",
        }
    }
}

/// A member's traffic, of both orders and transfers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MemberTraffic {
    /// Bytes sent on the wire per second, over the last few seconds.
    pub send_rate_bytes_per_s: u64,
    /// Bytes received on the wire per second, over the last few seconds.
    pub receive_rate_bytes_per_s: u64,
    /// The number of running transfers that peers started on it.
    pub incoming_active: u64,
}
