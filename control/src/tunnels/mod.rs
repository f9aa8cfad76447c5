//! The node's configured and operator-added tunnels, with the status that the dataplane reports. An added tunnel is
//! stored durably before it enters this table. Each `Config` here is that of the mesh, whose peers include the members.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dwcp_abi::ipc::{TunnelPeerStats, TunnelState as State, TunnelStats as TunnelReport};
use dwcp_api::{Timestamp, TunnelOrigin, TunnelPeer, TunnelState, TunnelStats};
use dwcp_config::{Config, Identity, Tunnel};
use dwcp_outcome::CauseKind;

use crate::jobs::peer_change;
use crate::util::Now;
use crate::work::{Tally, Work};

/// All tunnels.
#[derive(Default)]
pub(crate) struct Tunnels {
    added: BTreeMap<SocketAddr, AddedTunnel>,
    /// The status reported by the dataplane, by listen address.
    statuses: BTreeMap<String, TunnelStatus>,
    peers: BTreeMap<String, TunnelPeer>,
    failed: Tally,
}

/// A tunnel that an operator has added.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AddedTunnel {
    pub(crate) tunnel: Tunnel,
    /// The identity that the peer had then. Release 0.6.0 stored none, and its tunnels follow the name.
    pub(crate) peer_identity: Option<Identity>,
}

struct TunnelStatus {
    peer: String,
    target: String,
    state: TunnelState,
    last_error: Option<String>,
    last_error_ms: Option<u64>,
    connections: u32,
    connections_total: u64,
    refused_total: u64,
    bytes_sent: u64,
    bytes_received: u64,
}

impl Tunnels {
    /// Starts with the added tunnels recovered from the store.
    pub(crate) fn new(added: Vec<AddedTunnel>) -> Self {
        let added = added.into_iter().map(|added| (added.tunnel.listen, added)).collect();
        Self { added, ..Self::default() }
    }

    /// Adds an operator's tunnel that has been stored.
    pub(crate) fn add(&mut self, added: AddedTunnel) {
        // Discard the status of a previous tunnel at this address.
        self.statuses.remove(&added.tunnel.listen.to_string());
        self.added.insert(added.tunnel.listen, added);
    }

    /// Removes an operator-added tunnel.
    pub(crate) fn remove(&mut self, listen: SocketAddr) -> Option<AddedTunnel> {
        self.statuses.remove(&listen.to_string());
        self.added.remove(&listen)
    }

    /// Looks up an operator-added tunnel.
    pub(crate) fn added(&self, listen: SocketAddr) -> Option<&AddedTunnel> {
        self.added.get(&listen)
    }

    /// Whether the limit of added tunnels is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.added.len() >= ADDED_MAX
    }

    /// Every tunnel with its origin, configured ones first.
    pub(crate) fn all<'a>(&'a self, config: &'a Config) -> impl Iterator<Item = (&'a Tunnel, TunnelOrigin)> {
        let configured = config.tunnels.listen.iter().map(|tunnel| (tunnel, TunnelOrigin::Configuration));
        configured.chain(self.added.values().map(|added| (&added.tunnel, TunnelOrigin::Operator)))
    }

    /// The tunnels that should be listening.
    pub(crate) fn effective_tunnels(&self, config: &Config) -> Vec<Tunnel> {
        let allowed = self
            .all(config)
            .filter(|(tunnel, origin)| self.blocked_reason(tunnel, *origin, config).is_none());
        allowed.map(|(tunnel, _)| tunnel.clone()).collect()
    }

    /// Records a listener's status. Reports for tunnels that control did not request are ignored.
    pub(crate) fn handle_stats(&mut self, stats: &TunnelReport<'_>, config: &Config, now: Now) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (listen, peer, target) = (text(stats.listen), text(stats.peer), text(stats.target));
        let is_requested = self.all(config).any(|(tunnel, origin)| {
            (&tunnel.peer, &tunnel.target) == (&peer, &target)
                && tunnel.listen.to_string() == listen
                && self.blocked_reason(tunnel, origin, config).is_none()
        });
        if !is_requested {
            return;
        }
        let last_error = Some(crate::util::clean(stats.text)).filter(|text| !text.is_empty());
        let last_error_ms = match self.statuses.get(&listen) {
            // A failed listener is retried periodically, so its error is current.
            _ if matches!(stats.state, State::Failed) => Some(now.unix_ms),
            // Every report repeats the error until another connection is refused.
            Some(status) if (status.refused_total, &status.last_error) == (stats.refused, &last_error) => {
                status.last_error_ms
            }
            Some(status) if status.state == TunnelState::Listening => Some(now.unix_ms),
            // The time is unknown: the error may predate this control process, or the tunnel has recovered.
            _ => None,
        };
        // The first report includes the refusals that a previous control process has counted.
        let refused =
            self.statuses.get(&listen).map_or(0, |status| stats.refused.saturating_sub(status.refused_total));
        if refused > 0 {
            let reason = last_error.as_deref().unwrap_or("a connection was refused");
            let trouble = Work::Tunnel.trouble(CauseKind::Unreachable, format!("tunnel {listen}: {reason}"));
            self.failed.add(trouble.times(refused).at(now.unix_ms));
        }
        let status = TunnelStatus {
            peer,
            target,
            state: match stats.state {
                State::Listening => TunnelState::Listening,
                State::Failed => TunnelState::Failed,
            },
            last_error_ms: if last_error.is_some() { last_error_ms } else { None },
            last_error,
            connections: stats.open,
            connections_total: stats.opened,
            refused_total: stats.refused,
            bytes_sent: stats.bytes_sent,
            bytes_received: stats.bytes_received,
        };
        self.statuses.insert(listen, status);
    }

    /// Records a peer's tunnel statistics. Unconfigured peers are ignored.
    pub(crate) fn handle_peer(&mut self, stats: &TunnelPeerStats<'_>, config: &Config) {
        let Ok(peer) = std::str::from_utf8(stats.peer) else { return };
        if !config.peers.iter().any(|status| status.name == peer) {
            return;
        }
        let document = TunnelPeer {
            peer: peer.to_owned(),
            lanes: stats.lanes,
            lanes_lost: stats.lanes_lost,
            rtt_us: Some(stats.rtt_us).filter(|&rtt| rtt > 0),
            begun_connections: stats.initiated_open,
            accepted_connections: stats.accepted_open,
            accepted_total: stats.accepted,
            refused_total: stats.refused,
            bytes_sent: stats.bytes_sent,
            bytes_received: stats.bytes_received,
        };
        self.peers.insert(peer.to_owned(), document);
    }

    /// Clears all status after the dataplane has detached.
    pub(crate) fn handle_detached(&mut self) {
        self.statuses.clear();
        self.peers.clear();
    }

    /// Drops the status of tunnels and peers that a new configuration removes.
    pub(crate) fn handle_config(&mut self, config: &Config) {
        let effective_tunnels = self.effective_tunnels(config);
        self.statuses
            .retain(|listen, _| effective_tunnels.iter().any(|tunnel| tunnel.listen.to_string() == *listen));
        self.peers.retain(|name, _| config.peers.iter().any(|peer| peer.name == *name));
    }

    /// The status of every tunnel, for the API.
    pub(crate) fn stats(&self, config: &Config) -> Vec<TunnelStats> {
        let mut all: Vec<TunnelStats> =
            self.all(config).map(|(tunnel, origin)| self.one(tunnel, origin, config)).collect();
        all.sort_by(|a, b| a.listen.cmp(&b.listen));
        all
    }

    /// The connections that have not reached their targets.
    pub(crate) fn failed(&self) -> &Tally {
        &self.failed
    }

    /// Adds the tunnels of an enabled node that cannot or may not listen.
    pub(crate) fn add_blocked(&self, config: &Config, blocked: &mut Tally) {
        if !config.enabled {
            return;
        }
        for tunnel in self.stats(config) {
            let Some(reason) = tunnel.last_error else { continue };
            let cause = match tunnel.state {
                TunnelState::Listening => continue,
                TunnelState::Failed => CauseKind::Io,
                TunnelState::Waiting => CauseKind::Forbidden,
            };
            blocked.add(Work::Tunnel.trouble(cause, format!("tunnel {}: {reason}", tunnel.listen)));
        }
    }

    /// Open connections, both local and from peers. Some may belong to removed tunnels.
    pub(crate) fn connections(&self) -> u64 {
        let with =
            |peer: &TunnelPeer| u64::from(peer.begun_connections) + u64::from(peer.accepted_connections);
        self.peers.values().map(with).sum()
    }

    /// Every peer that had tunnelled connections.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &TunnelPeer> {
        self.peers.values()
    }

    /// The status of one tunnel, which may already have been removed.
    pub(crate) fn one(&self, tunnel: &Tunnel, origin: TunnelOrigin, config: &Config) -> TunnelStats {
        let listen = tunnel.listen.to_string();
        let blocked_reason = self.blocked_reason(tunnel, origin, config);
        let status = if blocked_reason.is_none() { self.statuses.get(&listen) } else { None };
        let status = status.filter(|status| status.peer == tunnel.peer && status.target == tunnel.target);
        TunnelStats {
            listen,
            peer: tunnel.peer.clone(),
            target: tunnel.target.clone(),
            origin,
            state: status.map_or(TunnelState::Waiting, |status| status.state),
            last_error: blocked_reason.or_else(|| status?.last_error.clone()),
            last_error_at: status.and_then(|status| status.last_error_ms).map(Timestamp::from_unix_ms),
            connections: status.map_or(0, |status| status.connections),
            connections_total: status.map_or(0, |status| status.connections_total),
            refused_total: status.map_or(0, |status| status.refused_total),
            bytes_sent: status.map_or(0, |status| status.bytes_sent),
            bytes_received: status.map_or(0, |status| status.bytes_received),
        }
    }

    /// Why a tunnel must not listen yet, if there is a reason. A configured tunnel takes precedence over an added tunnel
    /// at the same address.
    fn blocked_reason(&self, tunnel: &Tunnel, origin: TunnelOrigin, config: &Config) -> Option<String> {
        let Tunnel { listen, peer, .. } = tunnel;
        let found = config.peers.iter().find(|known| known.name == *peer).map(|known| known.identity);
        if !config.enabled {
            Some("the node is disabled (enabled: false in the configuration)".to_owned())
        } else if found.is_none() {
            Some(format!("`{peer}` is not in `peers:`, and is not a member of this node's cluster"))
        } else if origin == TunnelOrigin::Configuration {
            // The rest was validated when the configuration was loaded.
            None
        } else if config.tunnels.listen.iter().any(|other| other.listen == *listen) {
            Some("tunnels.listen of the configuration has another tunnel at this address".to_owned())
        } else if !listen.ip().is_loopback() && !config.tunnels.listen_beyond_loopback {
            Some(
                "it would be reachable from other hosts, which requires tunnels.listen_beyond_loopback: true"
                    .to_owned(),
            )
        } else {
            let change = peer_change(peer, self.added(*listen)?.peer_identity, found)?;
            Some(format!("{change}; add the tunnel again if the new machine is meant"))
        }
    }
}

/// Maximum number of operator-added tunnels.
pub(crate) const ADDED_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_tunnel_that_waits_for_another_configuration_is_listed_with_the_reason() {
        let tunnel = Tunnel::new("0.0.0.0:80", "paris:web:80").unwrap();
        let tunnels = Tunnels::new(vec![AddedTunnel { tunnel: tunnel.clone(), peer_identity: None }]);
        let peer = dwcp_config::Peer { name: "paris".into(), ..dwcp_config::Peer::default() };
        let usual = Config { peers: vec![peer], ..Config::default() };
        let listen = |listen, listen_beyond_loopback| dwcp_config::Tunnels {
            listen,
            listen_beyond_loopback,
            ..dwcp_config::Tunnels::default()
        };
        let open = Config { tunnels: listen(Vec::new(), true), ..usual.clone() };
        for (config, reason) in [
            (open.clone(), None),
            (usual.clone(), Some("tunnels.listen_beyond_loopback")),
            (Config { peers: Vec::new(), ..open.clone() }, Some("`paris` is not in `peers:`")),
            (Config { enabled: false, ..open }, Some("enabled: false")),
            (Config { tunnels: listen(vec![tunnel], true), ..usual }, Some("another tunnel at this address")),
        ] {
            let stats = tunnels.stats(&config).pop().unwrap();
            assert_eq!((stats.origin, stats.state), (TunnelOrigin::Operator, TunnelState::Waiting));
            let why = stats.last_error.as_deref();
            assert_eq!(why.is_some(), reason.is_some(), "{why:?}");
            assert!(reason.is_none_or(|reason| why.unwrap().contains(reason)), "{why:?}");
        }
    }

    #[test]
    fn the_last_error_is_as_old_as_the_last_refusal() {
        let peer = dwcp_config::Peer { name: "paris".into(), ..dwcp_config::Peer::default() };
        let config = Config { peers: vec![peer], ..Config::default() };
        let tunnel = Tunnel::new("15432", "paris:db:5432").unwrap();
        let mut tunnels = Tunnels::new(vec![AddedTunnel { tunnel, peer_identity: None }]);
        let mut report = |refused, text: &[u8], unix_ms| {
            let stats = TunnelReport {
                listen: b"127.0.0.1:15432",
                peer: b"paris",
                target: b"db:5432",
                state: State::Listening,
                open: 0,
                opened: 9,
                refused,
                bytes_sent: 0,
                bytes_received: 0,
                text,
            };
            tunnels.handle_stats(&stats, &config, Now { uptime: Duration::ZERO, unix_ms });
            let stats = tunnels.stats(&config).remove(0);
            assert_eq!(stats.last_error.is_some(), !text.is_empty());
            stats.last_error_at
        };
        let at = |unix_ms| Some(Timestamp::from_unix_ms(unix_ms));
        assert_eq!(report(1, b"no route", 1_000), None, "it may be from before");
        assert_eq!(report(2, b"no route", 2_000), at(2_000));
        assert_eq!(report(2, b"no route", 3_000), at(2_000));
        assert_eq!(report(2, b"too many files", 4_000), at(4_000));
        assert_eq!(report(2, b"", 5_000), None);
    }
}
