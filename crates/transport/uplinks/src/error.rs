//! The reasons why a route cannot work, each with its fix.
use std::net::IpAddr;

use dwcp_abi::ipc::PathFault;
use dwcp_engine::paths::Uplink;

/// Why a path cannot work on this host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the message of each variant describes it")]
pub enum RouteError {
    #[error(
        "the uplink `{uplink}` cannot be used: the interface `{interface}` does not exist, is down or has no address. \
         Check `ip address` and transport.uplinks"
    )]
    NoInterface { uplink: String, interface: String },
    #[error(
        "the uplink `{uplink}` cannot be used: no interface that is up has the address {address}. Check `ip address` \
         and transport.uplinks"
    )]
    NoAddress { uplink: String, address: IpAddr },
    #[error(
        "the uplink `{uplink}` has no {family} address from which to reach {remote}. Check `ip address`, or give the \
         peer an address of the other family too",
        family = if .remote.is_ipv4() { "IPv4" } else { "IPv6" }
    )]
    NoFamily { uplink: String, remote: IpAddr },
    #[error(
        "the uplink `{}` has no route to {}. Check its route and rule, or add them: {}",
        .0.uplink, .0.remote, .0.commands()
    )]
    NoRoute(Attempted),
    #[error(
        "packets of the uplink `{}` to {} would leave through `{}` instead of `{}`. Check its route and rule, or add \
         them: {}",
        .0.uplink, .0.remote, .1, .0.interface, .0.commands()
    )]
    OtherInterface(Attempted, String),
    #[error(
        "rp_filter drops the replies of {} on the uplink `{}`, because no rule routes its address through `{}`. Check \
         its route and rule, or add them: {}",
        .0.remote, .0.uplink, .0.interface, .0.commands()
    )]
    ReversePathFilter(Attempted),
    #[error("the routing table has no route to {remote}. Check `ip route get {remote}`")]
    NoTableRoute { remote: IpAddr },
    #[error(
        "the routing table now leads to {remote} through the uplink `{}`, which has a path of its own. Check \
         `ip route get {remote}`",
        .uplink.name
    )]
    TableUsesUplink { uplink: Uplink, remote: IpAddr },
}

/// A combination of an uplink and an address whose route is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempted {
    pub(crate) uplink: String,
    pub(crate) interface: String,
    pub(crate) source: IpAddr,
    pub(crate) remote: IpAddr,
}

impl RouteError {
    /// The kind of fault that the path reports.
    #[must_use]
    pub const fn fault(&self) -> PathFault {
        match self {
            Self::NoInterface { .. } | Self::NoAddress { .. } => PathFault::NoUplink,
            Self::NoFamily { .. }
            | Self::NoRoute(_)
            | Self::OtherInterface(..)
            | Self::ReversePathFilter(_)
            | Self::NoTableRoute { .. }
            | Self::TableUsesUplink { .. } => PathFault::NoRoute,
        }
    }
}

impl Attempted {
    fn commands(&self) -> String {
        dwcp_sys::route::source_routing_commands(&self.interface, self.source)
    }
}
