//! Two emulated links between the sender's and the receiver's namespace, and the routes that the rows need.
use std::io::ErrorKind;
use std::num::NonZeroU8;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::SshServer;
use dwcp_wan::{BlackHole, Emulator, LinkSpec, Namespace};

use crate::harness::link::{FIRST, SECOND};
use crate::runner::setting;

pub(crate) struct Network {
    pub(crate) links: [Emulator; 2],
}

/// Parses the specification of both directions. Keys after a colon apply only to the return path.
pub(crate) fn parse_link(text: &str) -> Result<LinkSpec> {
    let (both, back) = text.split_once(':').unwrap_or((text, ""));
    let back = format!("{both},{back}").parse()?;
    let link = LinkSpec { back, seed: setting("DWCP_BENCH_SEED", 1), ..LinkSpec::both_ways(both)? };
    ensure!(link.there.rate_bits_per_s.is_some(), "the link '{text}' needs a rate, such as rate=100mbit");
    Ok(link)
}

impl Network {
    /// A further address of the receiver on the first link.
    pub(crate) const ALIAS: &str = "10.78.0.3";

    pub(crate) fn start(specs: &[LinkSpec; 2]) -> Result<Self> {
        let first = Emulator::start(&specs[0])?;
        let second = first.add_link(NonZeroU8::MIN, &specs[1])?;
        let network = Self { links: [first, second] };
        for (table, link) in (UPLINK_TABLES..).zip(&network.links) {
            // As on any host with two uplinks, a packet leaves through the link that owns its source address.
            let device = link.device();
            network.sender().ip(&format!("route add default dev {device} table {table}"))?;
            network.sender().ip(&format!("rule add from {} table {table}", link.addresses()[0]))?;
        }
        network.receiver().ip(&format!("address add {}/32 dev wan0", Self::ALIAS))?;
        network.sender().ip(&format!("route add {} dev wan0", Self::ALIAS))?;
        for end in [network.sender(), network.receiver()] {
            match end.set("net/ipv4/tcp_congestion_control", "cubic") {
                // The host's `tcp_allowed_congestion_control` may exclude CUBIC. The rows do not depend on the default,
                // because lanes and iperf3 select their algorithm, and ssh gets its own from a route.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                result => result?,
            }
        }
        Ok(network)
    }

    pub(crate) fn sender(&self) -> &Namespace {
        self.links[0].first()
    }

    pub(crate) fn receiver(&self) -> &Namespace {
        self.links[0].second()
    }

    /// Lets MPTCP connections open a subflow on the second link.
    pub(crate) fn enable_mptcp(&self) -> Result<()> {
        let address = self.links[1].addresses()[1];
        self.sender().ip("mptcp limits set subflows 2 add_addr_accepted 2")?;
        self.receiver().ip("mptcp limits set subflows 2")?;
        Ok(self.receiver().ip(&format!("mptcp endpoint add {address} dev wan1 signal"))?)
    }

    pub(crate) fn set_ssh_congestion(&self, congestion: &str) -> Result<()> {
        self.route_ports(SSH_TABLE, &SshServer::PORT.to_string(), &format!("dev wan0 congctl {congestion}"))
    }

    /// Gives the direct lanes of `dwcp sync` CUBIC, and makes the kernel refuse any other algorithm.
    pub(crate) fn deny_bbr(&self) -> Result<()> {
        self.route_ports(LANE_TABLE, EPHEMERAL_PORTS, "dev wan0 congctl lock cubic")
    }

    /// Drops the packets of the direct lanes of `dwcp sync`. They go into the second link, because a `blackhole` route
    /// would report an error to the sending socket.
    pub(crate) fn drop_direct_lanes(&self) -> Result<()> {
        self.links[1].set_black_hole(BlackHole::All);
        self.route_ports(LANE_TABLE, EPHEMERAL_PORTS, "dev wan1")
    }

    /// The bytes that each link has delivered, and a warning if an emulator fell behind.
    pub(crate) fn summary(&self) -> String {
        let snapshots = self.links.each_ref().map(Emulator::snapshot);
        let [first, second] = snapshots.each_ref().map(|link| link.there.delivered_bytes as f64 / 1e6);
        let dropped: u64 = snapshots.iter().map(|link| link.there.dropped).sum();
        let segments: u64 = snapshots.iter().map(|link| link.there.segments).sum();
        let percent = 100.0 * dropped as f64 / segments.max(1) as f64;
        let void = snapshots.iter().find_map(|link| Some(format!(", {}", link.void()?))).unwrap_or_default();
        format!("{first:.1} + {second:.1} MB, {percent:.1} % tail drops{void}")
    }

    /// Applies a route to both directions of the connections to some ports of the receiver.
    fn route_ports(&self, table: u32, ports: &str, route: &str) -> Result<()> {
        for (end, peer, selector) in [(self.sender(), SECOND, "dport"), (self.receiver(), FIRST, "sport")] {
            end.ip(&format!("route add {peer} table {table} {route}"))?;
            end.ip(&format!("rule add ipproto tcp {selector} {ports} table {table}"))?;
        }
        Ok(())
    }
}

/// The first of two routing tables.
const UPLINK_TABLES: u32 = 100;
const SSH_TABLE: u32 = 110;
const LANE_TABLE: u32 = 111;
/// The kernel chooses the port of a temporary node from this range. sshd's port is below it.
const EPHEMERAL_PORTS: &str = "32768-65534";
