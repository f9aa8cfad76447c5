//! Converts the configuration into the dataplane's settings for lanes and compression.
use std::time::Duration;

use dwcp_abi::ipc::{self, CONGESTION_AUTO, PathClassification, Transport};
use dwcp_config::{Algorithm, Config, Congestion, DeltaAlgorithm, Fairness, LaneCongestion, LogLevel, Mode};

/// The settings of a node whose lanes may together send `pacing_bytes_per_s`, or any amount if that is zero.
#[must_use]
pub fn transport(config: &Config, pacing_bytes_per_s: u64) -> Transport {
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
        storage_concurrency: config.dataplane.storage_concurrency,
        log_level: match config.monitoring.log_level {
            LogLevel::Trace => ipc::LogLevel::Trace,
            LogLevel::Debug => ipc::LogLevel::Debug,
            LogLevel::Info => ipc::LogLevel::Info,
            LogLevel::Warn => ipc::LogLevel::Warn,
            LogLevel::Error => ipc::LogLevel::Error,
        },
    }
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

/// The number of a congestion control algorithm in the IPC.
#[must_use]
pub fn congestion(congestion: Congestion) -> u8 {
    match congestion {
        Congestion::Host => 0,
        Congestion::Bbr => 1,
        Congestion::Cubic => 2,
        Congestion::Reno => 3,
    }
}

fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

/// The level for `compression.algorithm: zstd-max`.
const ZSTD_MAX_LEVEL: u8 = 19;
