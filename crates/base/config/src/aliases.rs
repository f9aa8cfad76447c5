//! Key names of other configuration dialects. Used by the loader, which warns about each, and by commands that take a
//! key name.

/// The canonical name of an alias, or `None` if `name` is not an alias.
#[must_use]
pub fn canonical(name: &str) -> Option<String> {
    if let Some((_, canonical)) = SINGLE_KEYS.iter().find(|(alias, _)| *alias == name) {
        return Some((*canonical).to_owned());
    }
    let (section, rest) = name.split_once('.')?;
    let (_, canonical) = SECTIONS.iter().find(|(alias, _)| *alias == section)?;
    Some(format!("{canonical}.{rest}"))
}

/// Aliases of sections.
pub(crate) const SECTIONS: [(&str, &str); 4] = [
    ("hde", "compression"),
    ("amst", "transport"),
    ("tls", "security.tls"),
    ("authentication", "security.authentication"),
];

/// Aliases of single keys.
const SINGLE_KEYS: [(&str, &str); 7] = [
    ("prediction.model", "prediction.model_type"),
    ("transport.pacing_enabled", "transport.enable_pacing"),
    ("transport.streams", "transport.max_streams"),
    ("tls.enabled", "security.enable_tls"),
    ("security.tls.enabled", "security.enable_tls"),
    ("log_level", "monitoring.log_level"),
    ("consensus.mechanism", "consensus.algorithm"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_resolve_to_keys_and_shadow_none() {
        for (alias, name) in SINGLE_KEYS {
            assert!(crate::KEYS.iter().any(|key| key.name == name), "{name}");
            assert!(crate::KEYS.iter().all(|key| key.name != alias), "{alias}");
        }
        for (alias, section) in SECTIONS {
            assert!(crate::KEYS.iter().any(|key| key.name.starts_with(&format!("{section}."))), "{section}");
            assert!(crate::KEYS.iter().all(|key| !key.name.starts_with(&format!("{alias}."))), "{alias}");
        }
        assert_eq!(canonical("hde.level").as_deref(), Some("compression.level"));
        assert_eq!(canonical("compression.level"), None);
    }
}
