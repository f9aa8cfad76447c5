//! Decides from the kernel's routes which uplink a connection uses, and how a socket must be bound to use a given one.
//! An uplink stands for an interface, and for all addresses of both families on it.
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};

use dwcp_engine::paths::Uplink;
use dwcp_sys::route::{Egress, Flow, is_unroutable, lookup, only_holds_addresses, table_entry, vrf_of};
use nix::sys::socket::{getsockopt, sockopt};

use crate::error::{Attempted, RouteError};
use crate::interfaces::Interfaces;

/// The configured uplinks, with a snapshot of the interfaces. Each method asks for the current routes.
#[derive(Debug)]
pub struct Uplinks<'a> {
    /// In the order of preference.
    pub configured: &'a [Uplink],
    interfaces: Interfaces,
}

/// The properties of a connected socket on which its route depends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    local: SocketAddr,
    remote: SocketAddr,
    bound_interface: Option<String>,
}

/// To what a socket must be bound.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) interface: Option<String>,
    pub(crate) source: Option<IpAddr>,
}

impl<'a> Uplinks<'a> {
    /// Without uplinks, this makes no system call.
    #[must_use]
    pub fn read(configured: &'a [Uplink]) -> Self {
        let interfaces = if configured.is_empty() { Interfaces::default() } else { Interfaces::read() };
        Self { configured, interfaces }
    }

    /// Whether there are uplinks, but the kernel could not be asked about them.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        !self.configured.is_empty() && self.interfaces.is_unknown()
    }

    /// The uplink of a connection that this node has dialled over `intended`.
    #[must_use]
    pub fn of_dialled(&self, endpoints: &Endpoints, intended: Option<&Uplink>) -> Option<&'a Uplink> {
        let egress = self.egress(endpoints)?;
        let intended = self.configured.iter().find(|uplink| Some(*uplink) == intended);
        intended
            .filter(|uplink| self.carries(uplink, &egress, endpoints.remote))
            .or_else(|| self.owner(&egress, endpoints.remote))
    }

    /// The uplink of a connection that the peer has dialled.
    #[must_use]
    pub fn of_accepted(&self, endpoints: &Endpoints) -> Option<&'a Uplink> {
        let outgoing = self.of_dialled(endpoints, None);
        // The peer's packets arrive on the uplink that has the local address, whichever route the replies take. Standby
        // applies to both directions.
        let incoming = self.owner(&self.egress_by_address(endpoints), endpoints.remote);
        [outgoing, incoming].into_iter().flatten().find(|uplink| uplink.is_standby).or(outgoing)
    }

    /// Fails if this host does not have the uplink.
    pub(crate) fn check_presence(&self, uplink: &Uplink) -> Result<(), RouteError> {
        if self.interfaces.is_unknown() {
            return Ok(());
        }
        if let Some(interface) = uplink.interface.clone()
            && self.interfaces.of_uplink(uplink).is_none()
        {
            return Err(RouteError::NoInterface { uplink: uplink.name.clone(), interface });
        }
        match uplink.source.filter(|source| self.interfaces.of_address(*source).is_none()) {
            Some(address) => Err(RouteError::NoAddress { uplink: uplink.name.clone(), address }),
            None => Ok(()),
        }
    }

    /// Finds a binding with which a socket reaches `remote` through the uplink.
    pub(crate) fn binding(&self, uplink: &Uplink, remote: SocketAddr) -> Result<Binding, RouteError> {
        let remote_ip = remote.ip().to_canonical();
        let no_family = || RouteError::NoFamily { uplink: uplink.name.clone(), remote: remote_ip };
        let source = uplink.source.filter(|source| source.is_ipv4() == remote_ip.is_ipv4());
        let Some(interface) = self.interfaces.of_uplink(uplink) else {
            if source != uplink.source {
                return Err(no_family());
            }
            self.check_presence(uplink)?;
            return Ok(Binding { interface: uplink.interface.clone(), source });
        };
        self.check_presence(uplink)?;
        let (bound, sources) = match source {
            Some(source) => (uplink.interface.as_deref(), vec![source]),
            None => (Some(interface), self.sources(interface, remote)),
        };
        let mut first_error = None;
        for source in sources {
            let flow = Flow { destination: remote, source: Some((source, 0).into()), interface: bound };
            let attempted = Attempted {
                uplink: uplink.name.clone(),
                interface: interface.into(),
                source,
                remote: remote_ip,
            };
            match self.check_flow(uplink, flow, attempted) {
                Ok(()) => return Ok(Binding { interface: bound.map(String::from), source: Some(source) }),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(no_family))
    }

    /// Fails unless an unbound socket reaches `remote` through an interface that belongs to no uplink.
    pub(crate) fn check_table(&self, remote: SocketAddr) -> Result<(), RouteError> {
        let remote_ip = remote.ip().to_canonical();
        match table_egress(remote) {
            Ok(egress) => self.owner(&egress, remote).map_or(Ok(()), |uplink| {
                Err(RouteError::TableUsesUplink { uplink: uplink.clone(), remote: remote_ip })
            }),
            Err(error) if is_unroutable(&error) => Err(RouteError::NoTableRoute { remote: remote_ip }),
            Err(_) => Ok(()),
        }
    }

    /// Whether the uplink is not meant to lead to `remote`, which has a specific route through another interface.
    pub(crate) fn is_unrelated(&self, uplink: &Uplink, remote: SocketAddr) -> bool {
        let flow = Flow { destination: remote, source: None, interface: None };
        // A VPN overrides the default route with two routes of one bit.
        let specific = table_entry(flow).ok().filter(|entry| entry.prefix_bits > 1);
        let Some((entry, egress)) = specific.zip(table_egress(remote).ok()) else { return false };
        // The interface of a missing uplink is unknown, so its fault must stay visible.
        if self.interfaces.of_uplink(uplink).is_none_or(|interface| interface == egress.interface) {
            return false;
        }
        let has_owner = self.owner(&egress, remote).is_some();
        // The routes of a PPP uplink have no gateway, however far they lead.
        let is_distant =
            has_owner && !entry.is_connected && self.interfaces.is_point_to_point(&egress.interface);
        let is_neighbour = egress.gateway.is_none() && !is_distant;
        // A neighbour is reached only through its own link. A peer behind the gateway of a LAN or a VPN may be
        // reachable through the uplink too, but the lack of such a route is no fault.
        is_neighbour || !has_owner && self.binding(uplink, remote).is_err()
    }

    /// The interface's addresses that can reach `remote`, with the kernel's choice first. The others are needed if only
    /// a rule for the source address leads through the interface.
    fn sources(&self, interface: &str, remote: SocketAddr) -> Vec<IpAddr> {
        let chosen = lookup(Flow { destination: remote, source: None, interface: Some(interface) });
        let chosen = chosen.ok().and_then(|egress| egress.source);
        let mut sources = self.interfaces.sources(interface, remote.ip().to_canonical());
        sources.sort_by_key(|source| Some(*source) != chosen);
        sources
    }

    /// If the kernel cannot be asked, the flow passes, and the dial shows whether it works.
    fn check_flow(&self, uplink: &Uplink, flow: Flow<'_>, attempted: Attempted) -> Result<(), RouteError> {
        match lookup(flow) {
            Ok(egress) if !self.carries(uplink, &egress, flow.destination) => {
                return Err(RouteError::OtherInterface(attempted, egress.interface));
            }
            Err(error) if is_unroutable(&error) => return Err(RouteError::NoRoute(attempted)),
            Ok(_) | Err(_) => {}
        }
        // Only IPv4 lets a bound socket send without a route, and filters the replies by their reverse path.
        if !attempted.remote.is_ipv4() {
            return Ok(());
        }
        let Some(interface) = flow.interface else { return Ok(()) };
        let lacks_route = table_entry(flow).is_err_and(|error| is_unroutable(&error));
        if lacks_route && !self.interfaces.is_point_to_point(interface) {
            return Err(RouteError::NoRoute(attempted));
        }
        if filters_replies(interface, flow) { Err(RouteError::ReversePathFilter(attempted)) } else { Ok(()) }
    }

    /// `None` if there are no uplinks. A connection without a route counts for the interface that has its address.
    fn egress(&self, endpoints: &Endpoints) -> Option<Egress> {
        let has_uplinks = !self.configured.is_empty();
        has_uplinks.then(|| lookup(endpoints.flow()).unwrap_or_else(|_| self.egress_by_address(endpoints)))
    }

    fn egress_by_address(&self, endpoints: &Endpoints) -> Egress {
        let local = endpoints.local.ip().to_canonical();
        let interface = endpoints.bound_interface.as_deref().or_else(|| self.interfaces.of_address(local));
        Egress { interface: interface.unwrap_or_default().to_owned(), source: Some(local), gateway: None }
    }

    /// If uplinks share an interface, the source address tells them apart.
    fn owner(&self, egress: &Egress, remote: SocketAddr) -> Option<&'a Uplink> {
        let candidates = self.configured.iter().filter(|uplink| self.carries(uplink, egress, remote));
        candidates
            .min_by_key(|uplink| (uplink.source != egress.source, uplink.source.is_some(), uplink.is_standby))
    }

    fn carries(&self, uplink: &Uplink, egress: &Egress, remote: SocketAddr) -> bool {
        let has_source = uplink.source.is_some() && uplink.source == egress.source;
        match (&uplink.interface, self.interfaces.of_uplink(uplink)) {
            (Some(interface), _) => *interface == egress.interface,
            (None, Some(interface)) => {
                interface == egress.interface
                    || has_source && self.holds_service_address(interface, egress, remote)
            }
            (None, None) => has_source,
        }
    }

    /// A router keeps its own address on the loopback interface or on a dummy one, and sends from it through any other.
    fn holds_service_address(&self, interface: &str, egress: &Egress, remote: SocketAddr) -> bool {
        if self.interfaces.is_loopback(interface) {
            return true;
        }
        // A modem that has lost its route looks like a dummy interface. Its traffic must not pass through another
        // uplink, because it would escape that uplink's limit and its standby rule.
        let uses_other_uplink =
            self.configured.iter().any(|other| self.interfaces.of_uplink(other) == Some(&egress.interface));
        !uses_other_uplink && only_holds_addresses(interface, remote)
    }
}

impl Endpoints {
    /// `None` if the socket is no longer connected.
    #[must_use]
    pub fn of(stream: &TcpStream) -> Option<Self> {
        let bound = getsockopt(stream, sockopt::BindToDevice).unwrap_or_default();
        let bound = bound.to_string_lossy().trim_end_matches('\0').to_owned();
        Some(Self {
            local: stream.local_addr().ok()?,
            remote: stream.peer_addr().ok()?,
            bound_interface: Some(bound).filter(|name| !name.is_empty()),
        })
    }

    /// Whether an unbound socket would have the same local address.
    #[must_use]
    pub fn follows_routing_table(&self) -> bool {
        let routed = lookup(Flow { destination: self.remote, source: None, interface: None });
        routed.ok().is_none_or(|egress| egress.source == Some(self.local.ip().to_canonical()))
    }

    /// Whether the connection's packets can leave this host at all.
    #[must_use]
    pub fn has_route(&self) -> bool {
        lookup(self.flow()).is_ok()
    }

    fn flow(&self) -> Flow<'_> {
        Flow {
            destination: self.remote,
            source: Some(self.local),
            interface: self.bound_interface.as_deref(),
        }
    }
}

/// The kernel routes an unbound socket twice: to choose its source address, and then with that address.
fn table_egress(remote: SocketAddr) -> std::io::Result<Egress> {
    let flow = Flow { destination: remote, source: None, interface: None };
    let source = lookup(flow)?.source.map(|source| SocketAddr::new(source, 0));
    lookup(Flow { source, ..flow })
}

/// Whether reverse path filtering (RFC 3704) drops the replies to a flow that is bound to `interface`.
fn filters_replies(interface: &str, flow: Flow<'_>) -> bool {
    let setting = |scope: &str| {
        let text = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{scope}/rp_filter")).ok()?;
        text.trim().parse::<u8>().ok()
    };
    // The higher of the two settings applies (ip-sysctl in the kernel's documentation).
    let mode = setting("all").max(setting(interface)).unwrap_or(0);
    // The filter searches the table of the incoming interface's VRF (`__fib_validate_source` in Linux).
    let vrf = vrf_of(interface);
    let reverse = Flow { interface: vrf.as_deref(), ..flow };
    match lookup(reverse) {
        // The filter accepts any of several next hops, but a lookup shows only one.
        Ok(egress) => {
            mode == RP_FILTER_STRICT
                && egress.interface != interface
                && table_entry(reverse).is_ok_and(|entry| !entry.is_multipath)
        }
        Err(error) => mode != 0 && is_unroutable(&error),
    }
}

const RP_FILTER_STRICT: u8 = 1;
