//! Converts the configuration into the dataplane's runtime configuration, which is sent in full on every attach and
//! reload.
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use dwcp_abi::ipc::{
    self, Access, Admission, Attach, CONGESTION_AUTO, ConfigEnd, Export, IPC_VERSION, PathClassification,
    Peer, Rdma, Setup, Transport, Tunnel, TunnelAllow,
};
use dwcp_config::{
    Algorithm, Backend, Config, Congestion, Cores, DeltaAlgorithm, ExportPeers, Fairness, Hugepages,
    LaneCongestion, LogLevel, Mode, Workers,
};
use dwcp_sys::ipc::{LinkError, send_message};

use super::bandwidth_schedule::Limits;

/// Sends the transport settings, peers, exports, tunnels, eBPF and RDMA settings and the admission state, followed by
/// `ConfigEnd`. `tunnels` includes both configured and operator-added tunnels.
pub(super) fn send(
    socket: &UnixStream,
    config: &Config,
    tunnels: &[dwcp_config::Tunnel],
    limits: &Limits,
    admission: Admission,
    generation: u64,
) -> Result<(), LinkError> {
    send_message(socket, &Setup::Transport(transport(config, limits.total)))?;
    for (peer, &pacing_bytes_per_s) in config.peers.iter().zip(&limits.peers) {
        let (name, address) = (peer.name.as_bytes(), peer.address.as_bytes());
        let (fingerprint, stay_connected) = (peer.identity.0, peer.stay_connected);
        let peer = Peer { name, fingerprint, address, pacing_bytes_per_s, stay_connected };
        send_message(socket, &Setup::Peer(peer))?;
    }
    for export in &config.exports {
        let Some(peers) = allowed(export) else { continue };
        send_message(
            socket,
            &Setup::Export(Export {
                name: export.name.as_bytes(),
                path: export.path.as_os_str().as_bytes(),
                access: access(export.access),
                peers: &peers,
                privileged: export.privileged,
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
        let (peer, host) = (allow.peer.as_deref().unwrap_or(""), allow.host.as_deref().unwrap_or(""));
        send_message(
            socket,
            &Setup::TunnelAllow(TunnelAllow {
                peer: peer.as_bytes(),
                host: host.as_bytes(),
                port_first: *allow.ports.start(),
                port_last: *allow.ports.end(),
            }),
        )?;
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

/// Builds the dataplane's startup configuration. `cores` and `listen` are already encoded.
pub(super) fn attach<'a>(config: &Config, cores: &'a [u8], listen: &'a str) -> Attach<'a> {
    Attach {
        version: IPC_VERSION,
        workers: match config.dataplane.workers {
            Workers::Auto => 0,
            Workers::Count(count) => count,
        },
        cores,
        backend: match config.dataplane.backend {
            Backend::Auto => 0,
            Backend::IoUring => 1,
            Backend::Epoll => 2,
        },
        hugepages: config.dataplane.hugepages == Hugepages::Auto,
        buffer_bytes: config.dataplane.buffer_memory.0,
        listen: listen.as_bytes(),
    }
}

/// Encodes the configured CPUs as `u16` values. An empty list selects them from the topology.
pub(super) fn cores(config: &Config) -> Vec<u8> {
    match &config.dataplane.cores {
        Cores::Auto => Vec::new(),
        Cores::List(cores) => cores.iter().flat_map(|core| core.to_le_bytes()).collect(),
    }
}

fn transport(config: &Config, pacing_bytes_per_s: u64) -> Transport {
    let transport = &config.transport;
    let compression = &config.compression;
    Transport {
        links: match config.mode {
            Mode::Hybrid => PathClassification::Hybrid,
            Mode::Datacenter => PathClassification::Datacenter,
            Mode::Internet => PathClassification::Internet,
        },
        min_streams: transport.min_streams,
        initial_streams: transport.initial_streams,
        max_streams: transport.max_streams,
        tcp_streams: transport.tcp_streams,
        scaling_thousandths: (transport.stream_scaling_factor * 1000.0).round() as u16,
        encrypt: config.security.enable_tls,
        congestion: lane_congestion(transport.congestion_algorithm),
        fairness: match transport.fairness {
            Fairness::Background => ipc::Fairness::Background,
            Fairness::Fair => ipc::Fairness::Fair,
            Fairness::Aggressive => ipc::Fairness::Aggressive,
        },
        send_buffer_size: u32::try_from(transport.send_buffer_size.0).unwrap_or(u32::MAX),
        recv_buffer_size: u32::try_from(transport.recv_buffer_size.0).unwrap_or(u32::MAX),
        pacing_bytes_per_s,
        connect_timeout_ms: milliseconds(transport.connect_timeout),
        read_timeout_ms: milliseconds(transport.read_timeout),
        write_timeout_ms: milliseconds(transport.write_timeout),
        codec: match compression.algorithm {
            _ if !compression.enabled => 0,
            Algorithm::None => 0,
            Algorithm::Lz4 => 1,
            Algorithm::Snappy => 2,
            Algorithm::Zstd | Algorithm::ZstdMax => 3,
        },
        codec_level: match compression.algorithm {
            Algorithm::ZstdMax => compression.level.0.max(ZSTD_MAX_LEVEL),
            _ => compression.level.0,
        },
        // `zstd-max` always uses its level, regardless of the path's bandwidth.
        codec_adaptive: compression.enable_adaptive && compression.algorithm != Algorithm::ZstdMax,
        codec_ratio_min_thousandths: (compression.min_compression_ratio * 1000.0) as u16,
        deltas: compression.enabled && compression.enable_delta_encoding,
        delta_portfolio: compression.delta_algorithm == DeltaAlgorithm::Auto,
        baseline_store_bytes: compression.baseline_store_size.0,
        baseline_chain_max: compression.max_delta_chain,
        baseline_interval_s: seconds(compression.baseline_interval),
        dictionary_interval_s: if compression.enable_dictionary {
            seconds(compression.dictionary_update_interval)
        } else {
            0
        },
        log_level: match config.monitoring.log_level {
            LogLevel::Trace => ipc::LogLevel::Trace,
            LogLevel::Debug => ipc::LogLevel::Debug,
            LogLevel::Info => ipc::LogLevel::Info,
            LogLevel::Warn => ipc::LogLevel::Warn,
            LogLevel::Error => ipc::LogLevel::Error,
        },
    }
}

/// The level for `compression.algorithm: zstd-max`.
const ZSTD_MAX_LEVEL: u8 = 19;

/// Encodes the names of the peers that may use the export. Returns `None` if no peer may, because an empty list means
/// all peers in the IPC message.
fn allowed(export: &dwcp_config::Export) -> Option<Vec<u8>> {
    let names = match &export.peers {
        ExportPeers::All => return Some(Vec::new()),
        ExportPeers::Only(names) if names.is_empty() => return None,
        ExportPeers::Only(names) => names,
    };
    let mut list = Vec::new();
    for name in names {
        // Names are at most 64 bytes long.
        list.extend_from_slice(&(name.len() as u16).to_le_bytes());
        list.extend_from_slice(name.as_bytes());
    }
    Some(list)
}

fn lane_congestion(wanted: LaneCongestion) -> u8 {
    match wanted {
        LaneCongestion::Auto => CONGESTION_AUTO,
        LaneCongestion::Bbr => congestion(Congestion::Bbr),
        LaneCongestion::Cubic => congestion(Congestion::Cubic),
        LaneCongestion::Reno => congestion(Congestion::Reno),
        LaneCongestion::Host => congestion(Congestion::Host),
    }
}

pub(super) fn congestion(congestion: Congestion) -> u8 {
    match congestion {
        Congestion::Host => 0,
        Congestion::Bbr => 1,
        Congestion::Cubic => 2,
        Congestion::Reno => 3,
    }
}

fn access(access: dwcp_config::Access) -> Access {
    match access {
        dwcp_config::Access::Read => Access::Read,
        dwcp_config::Access::Write => Access::Write,
        dwcp_config::Access::ReadWrite => Access::ReadWrite,
    }
}

fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}
