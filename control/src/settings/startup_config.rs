//! Records the dataplane's startup configuration. The dataplane gets that configuration from the first control process,
//! and keeps running if control restarts. Later control processes read the record to find the keys that need a
//! dataplane restart. The file is next to the dataplane's socket in the runtime directory, so a reboot clears it and a
//! slow disk cannot delay the IPC thread.
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use dwcp_config::{Applies, Config, Key};
use serde::{Deserialize, Serialize};

/// Values of the keys that the dataplane reads only at startup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StartupConfig {
    instance: u64,
    values: BTreeMap<String, String>,
}

impl StartupConfig {
    /// Returns the stored record for `instance`. If there is none, this process started the dataplane with `config`,
    /// which is then stored.
    pub(crate) fn of(instance: u64, config: &Config, file: &Path) -> Self {
        if let Some(stored) = Self::read(file).filter(|stored| stored.instance == instance) {
            return stored;
        }
        let keys = dwcp_config::KEYS.iter().filter(|key| key.applies == Applies::DataplaneRestart);
        let startup =
            Self { instance, values: keys.map(|key| (key.name.to_owned(), key.text(config))).collect() };
        let text = serde_json::to_vec(&startup).map_err(std::io::Error::from);
        // The file only has to survive a process crash, so it is not synced.
        if let Err(error) = text.and_then(|text| std::fs::write(file, text)) {
            tracing::warn!(component = "link", %error, "cannot store the dataplane's startup configuration");
        }
        startup
    }

    /// Whether the dataplane was started with a different value for `key`.
    pub(crate) fn differs(&self, key: &Key<Config>, config: &Config) -> bool {
        self.values.get(key.name).is_some_and(|value| *value != key.text(config))
    }

    fn read(file: &Path) -> Option<Self> {
        let mut text = Vec::new();
        File::open(file).ok()?.take(BYTES_MAX).read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    }
}

const BYTES_MAX: u64 = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_configuration_survives_a_control_restart() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("made");
        let config =
            |port: u16| dwcp_config::parse(&format!("peer: {{listen: '127.0.0.1:{port}'}}"), "").unwrap();
        let key = dwcp_config::KEYS.iter().find(|key| key.name == "peer.listen").unwrap();
        let differs =
            |instance, port| StartupConfig::of(instance, &config(port), &file).differs(key, &config(port));
        assert!(!differs(1, 1000) && differs(1, 2000) && !differs(1, 1000));
        assert!(!differs(2, 2000), "a new dataplane gets a new record");
        std::fs::write(&file, "{").unwrap();
        assert!(!differs(2, 1000), "a corrupt file is ignored");
    }
}
