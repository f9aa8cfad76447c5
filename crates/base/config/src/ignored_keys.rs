//! Keys of other dialects and earlier versions that are accepted but ignored. The loader warns about each and names its
//! replacement.
use crate::aliases::canonical;

/// The replacement for the ignored key `name`, which may be an alias. Returns `None` if it is not such a key.
#[must_use]
pub fn instead(name: &str) -> Option<&'static str> {
    let canonical = canonical(name);
    let name = canonical.as_deref().unwrap_or(name);
    if crate::KEYS.iter().any(|key| key.name == name) {
        return None;
    }
    TABLE.iter().find(|(known, _)| is_at_or_below(name, known)).map(|(_, instead)| *instead)
}

/// Whether version 0.1.0 ignored the key `name`, whatever its value. A mistake in such a key is only a warning, so that
/// files which loaded then still load.
pub(crate) fn was_ignored(name: &str) -> bool {
    let canonical = canonical(name);
    let name = canonical.as_deref().unwrap_or(name);
    let keys = [
        "FEATURE_FLAG_V3_ROLLOUT",
        "compression.ml_enabled",
        "consensus.election_timeout",
        "consensus.heartbeat_interval",
        "monitoring.enable_tracing",
        "monitoring.tracing_sample_rate",
        "prediction",
        "resources",
    ];
    keys.iter().any(|known| is_at_or_below(name, known))
}

fn is_at_or_below(name: &str, known: &str) -> bool {
    name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Ignored keys and whole sections, with the advice for each.
pub(crate) const TABLE: &[(&str, &str)] = &[
    (
        "resources.cpu.reservation",
        "use `dataplane.cores`, and the CPU weight of the systemd slice or the container",
    ),
    ("resources.memory.reservation", "use the memory protection of the systemd slice or the container"),
    ("resources.memory.ml_cache", "the models are small and always loaded"),
    ("resources.memory.compression_buffer", "use `dataplane.buffer_memory`"),
    ("resources", "use the limits of the systemd units"),
    ("transport.enable_ecn", "use the sysctl `net.ipv4.tcp_ecn`"),
    (
        "compression.adaptive_threshold",
        "`compression.enable_adaptive` selects the codec by its estimated gain",
    ),
    ("compression.enable_baseline_sync", "each node stores baselines as it sends and receives files"),
    ("compression.baseline_sync_interval", "each node stores baselines as it sends and receives files"),
    ("compression.enable_pruning", "`compression.baseline_store_size` limits the baseline store"),
    ("compression.pruning_interval", "`compression.baseline_store_size` limits the baseline store"),
    ("monitoring.compat_metrics", "all metric names are always exported"),
    ("monitoring.metrics_interval", "metrics are sampled every second"),
    ("consensus.enabled", "use `dwcp cluster init` or `dwcp cluster join`"),
    ("consensus.quorum_size", "it is derived from the membership and the protocol"),
    ("consensus.replica_count", "it is derived from the membership"),
    ("consensus.raft_port", "use `consensus.listen`"),
    ("consensus.pbft_port", "use `consensus.listen`"),
    ("sync.mechanism", "ordered state uses consensus, and other state uses gossip"),
    ("sync.enable_versioning", "values are always versioned"),
    ("sync.timeout", "use `sync.sync_interval`"),
    ("cache", "the node uses no external cache"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_keys_are_not_listed_and_replacements_exist() {
        for key in crate::KEYS {
            assert!(TABLE.iter().all(|entry| entry.0 != key.name), "{}", key.name);
        }
        let named = TABLE.iter().flat_map(|(_, text)| text.split('`').skip(1).step_by(2));
        for name in named.filter(|name| !name.contains(' ') && !name.starts_with("net.")) {
            assert!(crate::KEYS.iter().any(|key| key.name == name), "there is no key {name}");
        }
    }

    #[test]
    fn section_entries_cover_their_keys() {
        assert_eq!(instead("cache.redis.url"), instead("cache"));
        assert!(instead("resources.disk").is_some() && instead("resourceful").is_none());
        assert!(instead("transport.enable_ec").is_none());
        assert_eq!(instead("hde.enable_pruning"), instead("compression.enable_pruning"));
    }
}
