//! `resources.*`: upper limits on what the other keys may use. Zero means no limit.
use crate::units::{ByteSize, Rate};

/// `resources.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Resources {
    pub cpu: f64,
    pub memory: ByteSize,
    pub bandwidth: Rate,
    pub connections_max: u32,
}

impl Default for Resources {
    fn default() -> Self {
        Self { cpu: 0.0, memory: ByteSize(0), bandwidth: Rate { bits_per_s: 0 }, connections_max: 0 }
    }
}

impl Resources {
    /// The most workers. One core is left to control, unless there is only one.
    #[must_use]
    pub fn workers_max(&self) -> Option<u16> {
        let by_cpu = (self.cpu > 0.0).then(|| (self.cpu as u16).saturating_sub(1));
        let by_memory = self.buffer_bytes_max().map(|bytes| saturated(bytes / WORKER_BUFFER_BYTES_MIN));
        let by_lanes = self.lanes_max().map(|lanes| lanes / WORKER_LANES_MIN);
        [by_cpu, by_memory, by_lanes].into_iter().flatten().min().map(|workers| workers.max(1))
    }

    /// The most payload buffers: a quarter of the memory.
    #[must_use]
    pub fn buffer_bytes_max(&self) -> Option<u64> {
        (self.memory.0 > 0).then_some(self.memory.0 / 4)
    }

    /// The most lanes of the workers. Their buffers may take another quarter of the memory.
    #[must_use]
    pub fn lanes_max(&self) -> Option<u16> {
        let by_memory = self.buffer_bytes_max().map(|bytes| bytes / LANE_BYTES);
        let by_count = (self.connections_max > 0).then_some(self.connections_max.into());
        [by_memory, by_count].into_iter().flatten().min().map(saturated)
    }
}

fn saturated(count: u64) -> u16 {
    u16::try_from(count).unwrap_or(u16::MAX)
}

/// The dataplane gives each worker at least these buffers and lanes.
const WORKER_BUFFER_BYTES_MIN: u64 = 8 << 20;
const WORKER_LANES_MIN: u16 = 16;
const LANE_BYTES: u64 = 136 << 10;

#[cfg(test)]
mod tests {
    #[test]
    fn each_limit_caps_workers_buffers_or_lanes() {
        for (text, expected) in [
            ("{}", (None, None, None)),
            ("{cpu: {limit: 16}}", (Some(15), None, None)),
            ("{cpu: {limit: 0.5}}", (Some(1), None, None)),
            ("{memory: {limit: 128MiB}}", (Some(4), Some(32 << 20), Some(240))),
            ("{network: {connections_max: 40}, cpu: {limit: 8}}", (Some(2), None, Some(40))),
            // Version 0.1.0 accepted any value here.
            ("{cpu: {limit: many}, memory: {limit: 1}, disk: 3}", (None, None, None)),
        ] {
            let limits = crate::parse(&format!("resources: {text}"), "f.yaml").unwrap().resources;
            assert_eq!(
                (limits.workers_max(), limits.buffer_bytes_max(), limits.lanes_max()),
                expected,
                "{text}"
            );
        }
    }
}
