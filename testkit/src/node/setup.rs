//! Describes a node before it exists.
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::Host;
use crate::ports::address;
use crate::wait::TIMEOUT;

/// The name, directory, host and configuration of a node.
#[derive(Debug)]
pub struct Setup {
    pub(super) name: &'static str,
    pub(super) home: PathBuf,
    pub(super) host: Host,
    pub(super) settings: Value,
    pub(crate) timeout: Duration,
    pub(super) takes_permits: bool,
}

impl Setup {
    /// A node in `home` with the product's defaults. It takes no permits, so a benchmark never waits for them.
    pub fn new(name: &'static str, home: &Path) -> Self {
        Self {
            name,
            home: home.to_owned(),
            host: Host::default(),
            settings: json!({"node": {"name": name}}),
            timeout: TIMEOUT,
            takes_permits: false,
        }
    }

    /// A small node on free loopback ports, in the subdirectory `name` of `directory`.
    pub fn for_test(name: &'static str, directory: &Path) -> Self {
        let settings = json!({
            "peer": {"listen": address()},
            "consensus": {"listen": address()},
            "api": {"listen": "127.0.0.1:0"},
            "monitoring": {"metrics_port": 0},
            "dataplane": {"workers": 1},
            // The verifier would take a second of CPU time for each node.
            "ebpf": {"enabled": false},
            "recovery": {"backoff": ["100ms"]},
        });
        Self { timeout: TEST_TIMEOUT, takes_permits: true, ..Self::new(name, &directory.join(name)) }
            .with(&settings)
    }

    /// Merges settings into the configuration, such as `json!({"transport": {"pacing_rate": "8Mbps"}})`.
    #[must_use]
    pub fn with(mut self, settings: &Value) -> Self {
        merge(&mut self.settings, settings);
        self
    }

    /// Sets the address of the peer port.
    #[must_use]
    pub fn listening_at(self, address: &str) -> Self {
        self.with(&json!({"peer": {"listen": address}}))
    }

    /// Selects other programs or another network.
    #[must_use]
    pub fn on(self, host: Host) -> Self {
        Self { host, ..self }
    }
}

/// Merges objects recursively. Null adds nothing, and any other value of `added` replaces the one in `base`.
pub(super) fn merge(base: &mut Value, added: &Value) {
    match (base, added) {
        (Value::Object(base), Value::Object(added)) => {
            added.iter().for_each(|(key, value)| merge(base.entry(key).or_insert(Value::Null), value));
        }
        (_, Value::Null) => {}
        (base, added) => *base = added.clone(),
    }
}

/// This equals a lane's default read timeout, so a test cannot pass by waiting for that to expire.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
