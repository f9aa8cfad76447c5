//! Converts the configuration into the settings with which a dataplane starts.
use dwcp_abi::ipc::{Attach, IPC_VERSION};
use dwcp_config::{Backend, Config, Cores, Hugepages, Workers};

/// Builds the dataplane's startup configuration. `cores` and `listen` are already encoded.
#[must_use]
pub fn attach<'a>(config: &Config, cores: &'a [u8], listen: &'a str) -> Attach<'a> {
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
        buffer_bytes: buffer_bytes(config),
        workers_max: config.resources.workers_max().unwrap_or(0),
        lanes_max: config.resources.lanes_max().unwrap_or(0),
        listen: listen.as_bytes(),
    }
}

/// Encodes the configured CPUs as `u16` values. An empty list selects them from the topology.
#[must_use]
pub fn cores(config: &Config) -> Vec<u8> {
    match &config.dataplane.cores {
        Cores::Auto => Vec::new(),
        Cores::List(cores) => cores.iter().flat_map(|core| core.to_le_bytes()).collect(),
    }
}

/// Zero lets the dataplane size the buffers by its workers.
fn buffer_bytes(config: &Config) -> u64 {
    match (config.dataplane.buffer_memory.0, config.resources.buffer_bytes_max()) {
        (bytes, None) => bytes,
        // Only the dataplane knows the number of workers, so its own choice could exceed the limit.
        (0, Some(limit)) => limit.min(dwcp_sys::worker_layout::BUFFER_BYTES_MIN),
        (bytes, Some(limit)) => limit.min(bytes),
    }
}
