//! Interprets names that are not in the table of configuration keys: list entries, and unknown keys.
use crate::keys::{KEYS, LISTS};
use crate::suggest::{fold, nearest};

/// The list and entry name of an entry's key, or `None` for any other key.
#[must_use]
pub fn entry_of(key: &str) -> Option<(&str, &str)> {
    key.split_once('.').filter(|(list, name)| LISTS.contains(list) && !name.is_empty())
}

/// Whether cluster settings and rollouts may set this key or alias. Only the node itself sets any other key.
#[must_use]
pub fn is_shareable_key(name: &str) -> bool {
    let canonical = crate::aliases::canonical(name);
    SHAREABLE_KEYS.contains(&canonical.as_deref().unwrap_or(name))
}

/// The message for the unknown key `word` in the section `prefix`, which is empty or ends with a dot.
pub(crate) fn unknown(prefix: &str, word: &str) -> String {
    if prefix.is_empty() && LISTS.contains(&word) {
        return format!("is a list: edit the configuration file or use `dwcp {word} add`");
    }
    match &similar_keys(prefix, word)[..] {
        [] => "unknown key (`dwcp config show` lists all)".into(),
        [same] if same.strip_prefix(prefix) == Some(word) => "is a section: name one of its keys".into(),
        near => format!("unknown key, did you mean `{}`?", near.join("` or `")),
    }
}

/// The keys or sections that `word` in the section `prefix` may be meant as. Each component of the name is corrected on
/// its own, so that a long section name cannot make unrelated keys look alike. If that fails, the key may be in the
/// wrong section.
#[must_use]
pub fn similar_keys(prefix: &str, word: &str) -> Vec<String> {
    let correct = |section: String, component| {
        let names = KEYS.iter().map(|key| key.name).chain(LISTS);
        let below = names.filter_map(|name| name.strip_prefix(section.as_str())?.split('.').next());
        Some(format!("{section}{}.", nearest(component, below)?))
    };
    if let Some(name) = word.split_terminator('.').try_fold(prefix.to_owned(), correct) {
        return vec![name.trim_end_matches('.').to_owned()];
    }
    let (whole, leaf) = (fold(&format!("{prefix}{word}").replace('.', "")), fold(last_component(word)));
    let keys = KEYS.iter().map(|key| key.name);
    let moved: Vec<&str> = keys
        .filter(|name| fold(last_component(name)) == leaf || fold(&name.replace('.', "")) == whole)
        .collect();
    // A name such as `enabled` occurs in many sections and identifies none.
    if moved.len() > 2 { Vec::new() } else { moved.into_iter().map(str::to_owned).collect() }
}

fn last_component(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// The keys that other members may set on this node. A key belongs here only if it applies without a restart and merely
/// tunes the node. It must not grant access, weaken encryption, name a path, device or URL, claim disk space, delete
/// history, or affect the traffic of other programs.
pub(crate) const SHAREABLE_KEYS: &[&str] = &[
    "version",
    "mode",
    "transport.min_streams",
    "transport.max_streams",
    "transport.initial_streams",
    "transport.tcp_streams",
    "transport.stream_scaling_factor",
    "transport.congestion_algorithm",
    "transport.fairness",
    "transport.send_buffer_size",
    "transport.recv_buffer_size",
    "transport.connect_timeout",
    "transport.read_timeout",
    "transport.write_timeout",
    "transport.enable_pacing",
    "transport.pacing_rate",
    "transport.bandwidth_limit",
    "transport.enable_rdma",
    "transport.rdma_traffic_class",
    "transport.rdma_service_level",
    "compression.enabled",
    "compression.algorithm",
    "compression.level",
    "compression.enable_adaptive",
    "compression.ml_enabled",
    "compression.min_compression_ratio",
    "compression.enable_delta_encoding",
    "compression.delta_algorithm",
    "compression.baseline_interval",
    "compression.max_delta_chain",
    "compression.enable_dictionary",
    "compression.dictionary_update_interval",
    "ml.compression.mode",
    "ml.predictor.mode",
    "ml.allocator.mode",
    "rollout.v3_percentage",
    "prediction.enabled",
    "prediction.model_type",
    "prediction.prediction_horizon",
    "prediction.update_interval",
    "prediction.history_window",
    "prediction.confidence_level",
    "prediction.sequence_length",
    "monitoring.log_level",
    "monitoring.health_check_interval",
    "monitoring.enable_tracing",
    "monitoring.tracing_sample_rate",
    "circuit_breaker.failure_threshold",
    "circuit_breaker.timeout",
    "circuit_breaker.success_threshold",
    "recovery.max_retries",
    "recovery.backoff",
    "consensus.algorithm",
    "consensus.adaptive_mode",
    "consensus.committee_size",
    "consensus.epoch_positions",
    "sync.enabled",
    "sync.sync_interval",
    "sync.max_staleness",
    "sync.convergence_timeout",
    "sync.conflict_resolution",
    "resources.network.bandwidth_limit",
    // Only a node's own administrator can issue a token, and none lasts longer than a day.
    "security.jwt_ttl",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Applies;

    #[test]
    fn shareable_keys_exist_and_apply_without_a_restart() {
        for name in SHAREABLE_KEYS {
            assert!(KEYS.iter().any(|key| key.name == *name && key.applies == Applies::Reload), "{name}");
        }
        assert!(is_shareable_key("hde.level") && !is_shareable_key("tls.enabled"));
    }
}
