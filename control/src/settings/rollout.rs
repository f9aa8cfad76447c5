//! The layer of settings that applies while a rollout runs. It is above the cluster's settings and below the environment.
use dwcp_config::Overrides;
use dwcp_sys::fs::{Durability, PRIVATE, replace};

use super::{COMMON, Settings, Sources, load_all, read_overrides};

/// The layer's name in origins and diagnostics.
pub(super) const ROLLOUT: &str = "the running rollout";

/// Stores the layer, and returns whether it has changed.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn save_rollout(sources: &Sources, layer: &Overrides) -> std::io::Result<bool> {
    let Some(path) = &sources.rollout else { return Ok(false) };
    if read_overrides(Some(path)).is_ok_and(|stored| stored == *layer) {
        return Ok(false);
    }
    // Removing a file also works on a full disk, so a rollback does too.
    if layer.is_empty() {
        std::fs::remove_file(path)?;
    } else {
        replace(path, layer.text().as_bytes(), PRIVATE, Durability::Synced)?;
    }
    Ok(true)
}

/// Checks that a rollout can apply these values to this node, and can keep them afterwards.
///
/// # Errors
/// The reason why it cannot.
pub(crate) fn validate_rollout(
    sources: &Sources,
    current: &Settings,
    layer: &Overrides,
) -> Result<(), String> {
    // The values are loaded as this node's own, because the rollout's layer would drop a misspelt key without an error.
    let changes = layer.iter().map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).collect();
    let loaded = load_all(sources, &current.overrides.with(&changes), &current.common, &Overrides::default());
    let file = sources.overrides.as_deref().map(|path| format!("{} ", path.display())).unwrap_or_default();
    loaded.map_err(|diagnostics| diagnostics.to_string().replace(&file, ""))?;
    for (name, _) in layer.iter() {
        if !dwcp_config::is_shareable_key(name) {
            return Err(format!(
                "{name} has no effect, needs a restart or is a per-node setting: set it on each node"
            ));
        }
        if let Some(origin) = current.overriding_origin(name) {
            return Err(format!(
                "{name} is set by {origin}, which would override the rollout's result: unset it there"
            ));
        }
    }
    Ok(())
}

impl Settings {
    /// The layer above the operator's overrides that sets `key`, if any.
    pub(crate) fn overriding_origin(&self, key: &str) -> Option<&'static str> {
        match self.origins.get(key)?.as_str() {
            "environment" => Some("the environment"),
            COMMON => Some("the cluster's settings"),
            ROLLOUT => Some(ROLLOUT),
            _ => None,
        }
    }
}
