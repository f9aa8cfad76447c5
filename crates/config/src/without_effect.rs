//! Keys of other dialects and of former versions that nothing here reads: a file that has them still works, and whoever
//! has them learns what decides instead. Called by the loader, which warns of each.
use crate::aliases::canonical;

/// What decides instead of the key `name`, or of the one that another dialect calls so; `None` where the key is simply
/// unknown.
#[must_use]
pub fn instead(name: &str) -> Option<&'static str> {
    let canonical = canonical(name);
    let name = canonical.as_deref().unwrap_or(name);
    let is_named =
        |known: &str| name == known || name.strip_prefix(known).is_some_and(|rest| rest.starts_with('.'));
    TABLE.iter().find(|(known, _)| is_named(known)).map(|(_, instead)| *instead)
}

/// Keys, and sections as a whole.
pub(crate) const TABLE: &[(&str, &str)] = &[
    ("resources.cpu", "`dataplane.workers` and the limits of the systemd units decide"),
    ("resources.memory", "`dataplane.buffer_memory` and the limits of the systemd units decide"),
    ("resources.network.bandwidth_limit", "`transport.bandwidth_limit` decides"),
    ("resources", "the limits of the systemd units decide"),
    ("transport.enable_ecn", "the host decides (`net.ipv4.tcp_ecn`)"),
    ("compression.adaptive_threshold", "`compression.enable_adaptive` compares what each codec would gain"),
    ("compression.enable_baseline_sync", "versions are kept where files are sent and received"),
    ("compression.baseline_sync_interval", "versions are kept where files are sent and received"),
    ("compression.enable_pruning", "`compression.baseline_store_size` bounds what is kept"),
    ("compression.pruning_interval", "`compression.baseline_store_size` bounds what is kept"),
    ("compression.ml_enabled", "`compression.enable_adaptive` compares what each codec would gain"),
    ("prediction", "what a path carries is measured while it is used, not predicted"),
    ("monitoring.enable_tracing", "chunks are timed always: `dwcp debug latency`"),
    ("monitoring.tracing_sample_rate", "chunks are timed always: `dwcp debug latency`"),
    ("monitoring.compat_metrics", "metrics have all their names always"),
    ("monitoring.metrics_interval", "figures are read every second"),
    ("consensus.enabled", "`dwcp cluster init` and `dwcp cluster join` decide"),
    ("consensus.quorum_size", "it follows from the members and the protocol"),
    ("consensus.replica_count", "it follows from the members"),
    ("consensus.raft_port", "`consensus.listen` decides"),
    ("consensus.pbft_port", "`consensus.listen` decides"),
    ("consensus.election_timeout", "timeouts are the same for every member of a cluster"),
    ("consensus.heartbeat_interval", "timeouts are the same for every member of a cluster"),
    ("sync.mechanism", "what needs an order is decided by the cluster, the rest is exchanged without one"),
    ("sync.enable_versioning", "every value has its version"),
    ("sync.timeout", "`sync.sync_interval` decides"),
    ("cache", "there is no cache beside the node's own"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_has_an_effect_is_said_to_have_none() {
        for key in crate::KEYS {
            assert_eq!(instead(key.name), None, "{}", key.name);
        }
        let named = TABLE.iter().flat_map(|(_, text)| text.split('`').skip(1).step_by(2));
        for name in named.filter(|name| !name.contains(' ') && !name.starts_with("net.")) {
            assert!(crate::KEYS.iter().any(|key| key.name == name), "there is no key {name}");
        }
    }

    #[test]
    fn sections_are_meant_with_all_that_is_in_them() {
        assert_eq!(instead("resources.cpu.limit"), instead("resources.cpu"));
        assert!(instead("resources.disk").is_some() && instead("resourceful").is_none());
        assert!(instead("transport.enable_ec").is_none());
        assert_eq!(instead("hde.ml_enabled"), instead("compression.ml_enabled"));
    }
}
