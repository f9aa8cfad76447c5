//! Converts the configuration into the dataplane's runtime configuration, which is sent in full on every attach and
//! reload.
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

use dwcp_abi::ipc::{
    ALL_PEERS, Access, Admission, ConfigEnd, Export, OwnFile, Peer, PeerAddress, Rdma, RelayRate, Setup,
    Tunnel, TunnelAllow, Uplink,
};
use dwcp_job_adapter::transport::transport;
use dwcp_sys::ipc::{LinkError, send_message};

use crate::mesh::{Basis, Mesh, Right, Target};
use crate::node::own_files;
use crate::util::Limits;

/// Sends the transport settings, peers, members and their roles, exports, tunnels, eBPF and RDMA settings and the admission state, followed by
/// `ConfigEnd`. `tunnels` includes both configured and operator-added tunnels.
pub(super) fn send(
    socket: &UnixStream,
    mesh: &Mesh,
    tunnels: &[dwcp_config::Tunnel],
    limits: &Limits,
    admission: Admission,
    generation: u64,
) -> Result<(), LinkError> {
    let config = &mesh.config;
    send_message(socket, &Setup::Transport(transport(config, limits.total)))?;
    send_uplinks(socket, &config.transport.uplinks, &limits.uplinks)?;
    send_peers(socket, mesh, &limits.peers)?;
    for roles in mesh.membership().roles() {
        send_message(socket, &Setup::Roles(roles))?;
    }
    // A disabled node relays nothing.
    let bytes_per_s = if config.enabled { config.fleet.relay.bytes_per_s() } else { 0 };
    send_message(socket, &Setup::Relay(RelayRate { bytes_per_s }))?;
    let rights = Rights::of(mesh);
    for export in &config.exports {
        let Some(peers) = rights.allowed(export) else { continue };
        send_message(
            socket,
            &Setup::Export(Export {
                name: export.name.as_bytes(),
                path: export.path.as_os_str().as_bytes(),
                access: access(export.access),
                peers: &peers,
                privileged: export.privileged,
                has_hook: !export.hook.as_os_str().is_empty(),
                append_only_s: export.append_only.map_or(0, |hold| hold.as_secs().max(1)),
            }),
        )?;
    }
    for tunnel in tunnels {
        let listen = tunnel.listen.to_string();
        let (peer, target) = (tunnel.peer.as_bytes(), tunnel.target.as_bytes());
        send_message(socket, &Setup::Tunnel(Tunnel { listen: listen.as_bytes(), peer, target }))?;
    }
    // A disabled node allows no tunnel targets.
    for allow in config.tunnels.allow.iter().filter(|_| config.enabled) {
        // In the IPC message, an empty value matches everything.
        let peers = rights.holders(Target::Tunnel(allow), b"");
        let host = allow.host.as_deref().unwrap_or("").as_bytes();
        let (port_first, port_last) = (*allow.ports.start(), *allow.ports.end());
        for peer in peers {
            let rule = TunnelAllow { peer, host, port_first, port_last };
            send_message(socket, &Setup::TunnelAllow(rule))?;
        }
    }
    super::ebpf_config::send(socket, config)?;
    let transport = &config.transport;
    send_message(
        socket,
        &Setup::Rdma(Rdma {
            wanted: transport.enable_rdma,
            device: transport.rdma_device.as_bytes(),
            // Configuration validation limits these three to less than 256.
            port: u8::try_from(transport.rdma_port).unwrap_or(0),
            traffic_class: u8::try_from(transport.rdma_traffic_class).unwrap_or(0),
            service_level: u8::try_from(transport.rdma_service_level).unwrap_or(0),
            pkey_index: transport.rdma_pkey_index,
        }),
    )?;
    send_message(socket, &Setup::Admission(admission))?;
    send_message(socket, &Setup::ConfigEnd(ConfigEnd { generation }))
}

/// Sends the node's own files. They take effect with the configuration that follows.
pub(super) fn send_own_files(socket: &UnixStream, files: &[own_files::OwnFile]) -> Result<(), LinkError> {
    files.iter().try_for_each(|file| {
        let message = OwnFile { path: file.path.as_os_str().as_bytes(), is_secret: file.is_secret };
        send_message(socket, &Setup::OwnFile(message))
    })
}

fn send_uplinks(
    socket: &UnixStream,
    uplinks: &[dwcp_config::Uplink],
    limits: &[u64],
) -> Result<(), LinkError> {
    const { assert!(dwcp_config::UPLINKS_MAX == dwcp_abi::ipc::UPLINKS_MAX) };
    for (uplink, &bytes_per_s) in uplinks.iter().zip(limits) {
        let source = uplink.source.map(|ip| ip.to_string()).unwrap_or_default();
        let message = Uplink {
            name: uplink.name.as_bytes(),
            interface: uplink.interface.as_bytes(),
            source: source.as_bytes(),
            bytes_per_s,
            is_standby: uplink.standby,
        };
        send_message(socket, &Setup::Uplink(message))?;
    }
    Ok(())
}

fn send_peers(socket: &UnixStream, mesh: &Mesh, limits: &[u64]) -> Result<(), LinkError> {
    const { assert!(dwcp_config::ADDRESSES_MAX == dwcp_abi::ipc::PEER_ADDRESSES_MAX) };
    for (peer, &pacing_bytes_per_s) in mesh.config.peers.iter().zip(limits) {
        let message = Peer {
            name: peer.name.as_bytes(),
            fingerprint: peer.identity.0,
            address: peer.address.as_bytes(),
            pacing_bytes_per_s,
            stay_connected: peer.stay_connected,
        };
        // The dataplane excludes a `Member` from the rules for all peers, and treats it like a `Peer` otherwise.
        let is_among_all = mesh.is_among_all_peers(&peer.identity.0);
        send_message(socket, &if is_among_all { Setup::Peer(message) } else { Setup::Member(message) })?;
        for address in &peer.addresses.0 {
            send_message(socket, &Setup::Address(PeerAddress { address: address.as_bytes() }))?;
        }
    }
    Ok(())
}

/// The rights of every peer and member, by its name in the dataplane.
struct Rights<'a> {
    exports: &'a [dwcp_config::Export],
    rights: Vec<(&'a str, Right<'a>)>,
}

impl<'a> Rights<'a> {
    fn of(mesh: &'a Mesh) -> Self {
        let rights = mesh.config.peers.iter().flat_map(|peer| {
            mesh.rights(&peer.identity.0).into_iter().map(|right| (peer.name.as_str(), right))
        });
        Self { exports: &mesh.config.exports, rights: rights.collect() }
    }

    /// The names of the nodes that may use `target`. The word `all` stands for those that may as one of all peers,
    /// because their names need not fit into one message.
    fn holders(&self, target: Target<'_>, all: &'a [u8]) -> BTreeSet<&'a [u8]> {
        let rights = self.rights.iter().filter(|(_, right)| right.target == target);
        rights
            .map(|(name, right)| if right.basis == Basis::AllPeers { all } else { name.as_bytes() })
            .collect()
    }

    /// Encodes the names of the peers and members that may use the export. The list is never empty, because that means
    /// all peers in the IPC message.
    fn allowed(&self, export: &dwcp_config::Export) -> Option<Vec<u8>> {
        let mut names = self.holders(Target::Export(export), ALL_PEERS);
        if names.is_empty() {
            let is_closed = export.peers == dwcp_config::ExportPeers::Only(Vec::new())
                && export.members.is_none()
                && export.pool.is_none();
            let is_nested = |other: &dwcp_config::Export| {
                other.name != export.name
                    && (other.path.starts_with(&export.path) || export.path.starts_with(&other.path))
            };
            // The dataplane would let a closed export decide on paths that another export opens.
            if is_closed && self.exports.iter().any(is_nested) {
                return None;
            }
            // A peer should learn that it lacks the right, not that the export is missing.
            names.insert(NO_PEER);
        }
        let mut list = Vec::new();
        for name in names {
            // Names are at most 71 bytes long.
            list.extend_from_slice(&(name.len() as u16).to_le_bytes());
            list.extend_from_slice(name);
        }
        Some(list)
    }
}

/// A name that no peer can have.
const NO_PEER: &[u8] = b"/";

fn access(access: dwcp_config::Access) -> Access {
    match access {
        dwcp_config::Access::Read => Access::Read,
        dwcp_config::Access::Write => Access::Write,
        dwcp_config::Access::ReadWrite => Access::ReadWrite,
    }
}

#[cfg(test)]
mod tests {
    use dwcp_abi::codec::Encoded;
    use dwcp_abi::ipc;

    use super::*;
    use crate::mesh::{Member, Membership};

    fn names(mesh: &Mesh) -> Option<Vec<String>> {
        let list = Rights::of(mesh).allowed(&mesh.config.exports[0])?;
        Some(ipc::strings(&list).map(|name| String::from_utf8_lossy(name.unwrap()).into_owned()).collect())
    }

    #[test]
    fn no_export_is_sent_with_an_empty_list() {
        for (keys, expected) in [
            ("access: read", Some("*")),
            ("peers: []", Some("/")),
            ("peers: []}, {name: outer, path: /", None),
            ("peers: [rome]", Some("rome")),
            ("members: all", Some("paris")),
            ("members: all, peers: all", Some("* paris")),
            ("members: region=us", Some("/")),
            ("members: all, pool: 1GB", Some("/")),
        ] {
            let yaml = format!(
                "peers: [{{name: rome, identity: FINGERPRINT_9}}]\nexports: [{{name: e, path: /e, {keys}}}]"
            );
            let mesh = Mesh::for_test(&yaml, &[("here", "eu"), ("paris", "eu")]);
            assert_eq!(names(&mesh).map(|names| names.join(" ")).as_deref(), expected, "{keys}");
        }
    }

    /// Every member has a longest name that a configured peer has too, and the export's own list is at its limit.
    #[test]
    fn the_largest_cluster_fits_into_one_message() {
        let name = |number: u8| format!("{number:064}");
        let peers = (0..=255).map(|number| {
            let mut identity = dwcp_config::Identity([number; 32]);
            identity.0[0] = !number;
            format!("{{name: '{}', identity: '{identity}'}}", name(number))
        });
        let (peers, listed): (Vec<String>, Vec<String>) = (peers.collect(), (0..106).map(name).collect());
        let yaml = format!(
            "peers: [{}]\nexports: [{{name: e, path: /e, members: all, peers: '{}'}}]",
            peers.join(","),
            listed.join(",")
        );
        let members = (0..128).map(|number| Member {
            name: name(number),
            fingerprint: [number; 32],
            data_address: Some("192.0.2.1:9000".into()),
            ..Member::default()
        });
        let membership = Membership { local: [0; 32], members: members.collect() };
        let mesh = Mesh::new(&dwcp_config::parse(&yaml, "f.yaml").unwrap(), membership);
        assert_eq!((mesh.config.peers.len(), names(&mesh).unwrap().len()), (256 + 127, 106 + 127));
        let peers = Rights::of(&mesh).allowed(&mesh.config.exports[0]).unwrap();
        let export = Export {
            name: b"e",
            path: b"/e",
            access: Access::Read,
            peers: &peers,
            privileged: false,
            has_hook: false,
            append_only_s: 0,
        };
        Setup::Export(export).encode(&mut vec![0; ipc::ENVELOPE_MAX]).unwrap();
    }
}
