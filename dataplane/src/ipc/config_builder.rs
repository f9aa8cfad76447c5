//! Builds a runtime configuration from the messages on the setup socket.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::CodecError;
use dwcp_abi::ipc::{self, CONGESTION_AUTO, ModelEnd, PEER_ADDRESSES_MAX, Setup, UPLINKS_MAX};
use dwcp_compression::selector::{FOREST_BYTES_MAX, Forest, ModelRole};
use dwcp_engine::paths::Uplink;

use crate::connector::{Payload, PeerEntry, SocketOptions};
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;
use crate::network::rdma::RdmaConfig;
use crate::runtime_config::{Export, Peer, RuntimeConfig, SelectorModel, Tunnel, TunnelAllow};

/// Maximum length of each list in a configuration.
const PEERS_MAX: usize = 4096;
/// Each of the 1,024 entries of `tunnels.allow` may select every member.
const TUNNEL_RULES_MAX: usize = 1024 * PEERS_MAX;

/// Collects the messages of one configuration.
#[derive(Debug, Default)]
pub(super) struct Builder {
    config: RuntimeConfig,
    /// The parts of the selector's model so far.
    model_bytes: Vec<u8>,
}

impl Builder {
    /// Handles one message. Returns the configuration after its last message.
    ///
    /// # Errors
    /// Fails if a list is malformed or too long.
    pub(super) fn take(&mut self, message: &Setup<'_>) -> Result<Option<RuntimeConfig>, CodecError> {
        match message {
            Setup::Attach(_) => return Err(CodecError::Unknown { field: "second attach", value: 0 }),
            Setup::Transport(transport) => self.config.transport = *transport,
            Setup::Peer(peer) | Setup::Member(peer) => {
                check("peers", self.config.peers.len())?;
                self.config.peers.push(Peer {
                    name: PeerName(Arc::from(peer.name)),
                    fingerprint: Fingerprint(peer.fingerprint),
                    address: String::from_utf8_lossy(peer.address).into_owned(),
                    further_addresses: Vec::new(),
                    pacing_bytes_per_s: peer.pacing_bytes_per_s,
                    stay_connected: peer.stay_connected,
                    is_configured: matches!(message, Setup::Peer(_)),
                });
            }
            Setup::Roles(roles) => {
                check("members", self.config.routing.members.len())?;
                self.config.routing.members.push(*roles);
            }
            Setup::Address(further) => {
                let peer = self
                    .config
                    .peers
                    .last_mut()
                    .ok_or(CodecError::Unknown { field: "address without a peer", value: 0 })?;
                check_limit("addresses", 1 + peer.further_addresses.len(), PEER_ADDRESSES_MAX)?;
                peer.further_addresses.push(String::from_utf8_lossy(further.address).into_owned());
            }
            Setup::Uplink(message) => {
                check_limit("uplinks", self.config.uplinks.len(), UPLINKS_MAX)?;
                self.config.uplinks.push(uplink(message)?);
            }
            Setup::Relay(relay) => self.config.routing.relay_bytes_per_s = relay.bytes_per_s,
            Setup::Export(export) => {
                check("exports", self.config.exports.len())?;
                self.config.exports.push(Export::from_message(export)?);
            }
            Setup::OwnFile(file) => {
                let own = Arc::make_mut(&mut self.config.own_paths);
                let paths = if file.is_secret { &mut own.secret } else { &mut own.read_only };
                check("own files", paths.len())?;
                paths.push(OsStr::from_bytes(file.path).into());
            }
            Setup::Tunnel(tunnel) => {
                check("tunnels", self.config.tunnels.len())?;
                self.config.tunnels.push(Tunnel {
                    listen: String::from_utf8_lossy(tunnel.listen).into_owned(),
                    peer: PeerName(Arc::from(tunnel.peer)),
                    target: String::from_utf8_lossy(tunnel.target).into_owned(),
                });
            }
            Setup::TunnelAllow(allow) => {
                check_limit("tunnel allow rules", self.config.tunnel_allow.len(), TUNNEL_RULES_MAX)?;
                self.config.tunnel_allow.push(TunnelAllow {
                    peer: allow.peer.to_vec(),
                    host: String::from_utf8_lossy(allow.host).into_owned(),
                    ports: allow.port_first..=allow.port_last,
                });
            }
            Setup::Ebpf(kernel) => self.config.kernel.begin(kernel),
            Setup::Class(class) => self.config.kernel.set_class(class)?,
            Setup::Selector(selector) => {
                check("selectors", self.config.kernel.selectors.len())?;
                self.config.kernel.add_selector(selector)?;
            }
            Setup::Rdma(rdma) => self.config.rdma = RdmaConfig::from_message(rdma),
            Setup::Admission(admission) => self.config.open = admission.open,
            Setup::ModelPart(part) => {
                // The excess of an oversized model is dropped. One byte too many remains, so the model is rejected.
                self.model_bytes.extend_from_slice(part.bytes);
                self.model_bytes.truncate(FOREST_BYTES_MAX + 1);
            }
            Setup::ModelEnd(end) => {
                self.config.selector = checked_model(end, &std::mem::take(&mut self.model_bytes))
            }
            Setup::ConfigEnd(end) => {
                let mut config = std::mem::take(&mut self.config);
                config.generation = end.generation;
                self.config.selector = config.selector.clone();
                config.kernel.peer_ports =
                    config.peers.iter().flat_map(Peer::addresses).filter_map(port).collect();
                return Ok(Some(config));
            }
        }
        Ok(None)
    }
}

/// An invalid model does not invalidate the configuration, because the heuristic can replace it.
fn checked_model(end: &ModelEnd, bytes: &[u8]) -> SelectorModel {
    let role = match end.role {
        ipc::ModelRole::Unused => return SelectorModel::default(),
        ipc::ModelRole::Shadow => ModelRole::Shadow,
        ipc::ModelRole::Acting => ModelRole::Acting,
    };
    let (model, forest) = (end.model.escape_ascii(), Forest::from_bytes(bytes));
    match &forest {
        Ok(_) => tracing::debug!(%model, ?role, "received the compression model"),
        Err(error) => tracing::warn!(%model, %error, "the compression model is invalid; using the heuristic"),
    }
    SelectorModel { id: end.model, role, percent: end.percent, forest: forest.ok().map(Arc::new) }
}

fn uplink(message: &ipc::Uplink<'_>) -> Result<Uplink, CodecError> {
    let text = |bytes: &[u8]| (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into_owned());
    let source = text(message.source).map(|source| source.parse()).transpose();
    Ok(Uplink {
        name: text(message.name).unwrap_or_default(),
        interface: text(message.interface),
        source: source.or(Err(CodecError::Unknown { field: "source address", value: 0 }))?,
        is_standby: message.is_standby,
        limit_bytes_per_s: message.bytes_per_s,
    })
}

fn port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

fn check(field: &'static str, count: usize) -> Result<(), CodecError> {
    check_limit(field, count, PEERS_MAX)
}

fn check_limit(field: &'static str, count: usize, max: usize) -> Result<(), CodecError> {
    if count < max {
        return Ok(());
    }
    Err(CodecError::TooLarge { field, value: count as u64, max: max as u64 })
}

/// Extracts the connector's part of a configuration.
pub(super) fn for_connector(config: &RuntimeConfig) -> crate::connector::PeerConfig {
    let transport = &config.transport;
    let peers = config.peers.iter().map(|peer| PeerEntry {
        name: peer.name.clone(),
        fingerprint: peer.fingerprint,
        address: peer.address.clone(),
    });
    crate::connector::PeerConfig {
        peers: peers.collect(),
        routing: config.routing.clone(),
        uplinks: config.uplinks.clone(),
        payload: if transport.encrypt { Payload::Encrypted } else { Payload::PlaintextIfBoth },
        connect_timeout: Duration::from_millis(u64::from(transport.connect_timeout_ms.clamp(100, 600_000))),
        socket: SocketOptions {
            congestion: match transport.congestion {
                1 | CONGESTION_AUTO => Some("bbr"),
                2 => Some("cubic"),
                3 => Some("reno"),
                _ => None,
            },
            send_buffer_bytes: transport.send_buffer_size,
            receive_buffer_bytes: transport.recv_buffer_size,
            dscp: 0,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_is_checked_and_outlasts_its_configuration() {
        let mut builder = Builder::default();
        let mut send = |model: Option<&[u8]>| {
            for bytes in model.iter().flat_map(|model| model.chunks(50)) {
                builder.take(&Setup::ModelPart(ipc::ModelPart { bytes })).unwrap();
            }
            if model.is_some() {
                builder
                    .take(&Setup::ModelEnd(ModelEnd {
                        model: [b'1'; 12],
                        role: ipc::ModelRole::Acting,
                        percent: 100,
                    }))
                    .unwrap();
            }
            let config = builder.take(&Setup::ConfigEnd(ipc::ConfigEnd { generation: 1 })).unwrap().unwrap();
            assert_eq!(config.selector.role, ModelRole::Acting);
            config.selector.forest.is_some()
        };
        let valid = Forest::new(dwcp_compression::selector::ForestParts::default()).unwrap().to_bytes();
        assert!(send(Some(&valid)) && send(None));
        assert!(!send(Some(&valid[1..])) && !send(None));
        assert!(!send(Some(&vec![0; 2 * FOREST_BYTES_MAX])) && send(Some(&valid)));
    }
}
