//! Groups of settings for common workloads. `dwcp config preset` stores them as ordinary overrides, so `unset` reverts
//! them.

/// A named group of settings.
#[derive(Debug)]
pub struct Preset {
    /// Its name.
    pub name: &'static str,
    /// The workload that it suits.
    pub purpose: &'static str,
    /// Keys and values.
    pub keys: &'static [(&'static str, &'static str)],
}

/// All presets. None sets socket buffer sizes, because that would disable the kernel's autotuning.
pub const PRESETS: &[Preset] = &[
    Preset {
        name: "high-throughput",
        purpose: "large files on fast links, with ample memory",
        keys: &[
            ("transport.max_streams", "512"),
            ("transport.initial_streams", "64"),
            ("compression.enable_adaptive", "true"),
            ("dataplane.buffer_memory", "256MiB"),
        ],
    },
    Preset {
        name: "low-latency",
        purpose: "tunnels and small files alongside bulk transfers",
        keys: &[
            ("transport.max_streams", "64"),
            ("transport.initial_streams", "16"),
            ("transport.enable_pacing", "true"),
            ("classes.tunnel.priority", "6"),
        ],
    },
    Preset {
        name: "constrained",
        purpose: "small machines and slow links",
        keys: &[
            ("transport.max_streams", "16"),
            ("transport.initial_streams", "4"),
            ("transport.min_streams", "1"),
            ("compression.baseline_store_size", "512MiB"),
            ("dataplane.buffer_memory", "16MiB"),
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Changes, Config, Layer, Overrides, load_with};

    #[test]
    fn every_preset_is_a_valid_configuration_that_changes_something() {
        for preset in PRESETS {
            let changes: Changes =
                preset.keys.iter().map(|(key, value)| ((*key).into(), Some((*value).into()))).collect();
            let overrides = Overrides::default().with(&changes);
            let layer = Layer { values: &overrides, name: "o.yaml" };
            let loaded = load_with(None, &[layer], []).unwrap_or_else(|wrong| panic!("{wrong}"));
            assert_ne!(loaded.config, Config::default(), "{}", preset.name);
        }
    }
}
