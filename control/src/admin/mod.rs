//! The routes that show and administer the node as a whole: status, configuration, credentials, tunnels and backups.
pub(crate) mod api_keys;
pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod config;
pub(crate) mod contacts;
pub(crate) mod ebpf;
pub(crate) mod history;
pub(crate) mod latency;
pub(crate) mod node;
pub(crate) mod page;
pub(crate) mod peers_exports;
pub(crate) mod ping;
pub(crate) mod rdma;
pub(crate) mod schedules;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod tunnels;
