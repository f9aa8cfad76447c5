//! Reads the flow table and computes rates from consecutive readings.
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Instant;

use aya::maps;
use dwcp_abi::bpf::{
    FLOWS_LENGTH_MAX, FLOWS_MAP, Flow, FlowKey, FlowKeyWords, FlowState, FlowWords, address_bytes,
};

use super::{Unavailable, tables::open};

/// A sample of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlowReading {
    /// Addresses, ports and protocol.
    pub key: FlowKey,
    /// The flow table's entry.
    pub flow: Flow,
    /// Bytes per second sent and received since the previous reading; 0 for the first reading.
    pub bytes_per_s: u64,
}

impl FlowReading {
    /// Address of this host.
    #[must_use]
    pub fn local(&self) -> IpAddr {
        IpAddr::from(address_bytes(self.key.local)).to_canonical()
    }

    /// Address of the remote host.
    #[must_use]
    pub fn remote(&self) -> IpAddr {
        IpAddr::from(address_bytes(self.key.remote)).to_canonical()
    }
}

/// The previous reading, from which rates are computed.
#[derive(Debug, Default)]
pub(super) struct Meter {
    before: HashMap<FlowKey, u64>,
    at: Option<Instant>,
}

impl Meter {
    /// Reads the table, busiest first.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub(super) fn read(
        &mut self,
        map: Option<&maps::Map>,
        now: Instant,
    ) -> Result<Vec<FlowReading>, Unavailable> {
        Ok(self.observe(read(map)?.into_iter(), now))
    }

    fn observe(&mut self, found: impl Iterator<Item = (FlowKey, Flow)>, now: Instant) -> Vec<FlowReading> {
        let seconds = self.at.map_or(0.0, |at| now.saturating_duration_since(at).as_secs_f64());
        let mut after = HashMap::new();
        let mut readings: Vec<FlowReading> = found
            .map(|(key, flow)| {
                let bytes = flow.bytes_sent.wrapping_add(flow.bytes_received);
                let before = self.before.get(&key).copied().unwrap_or(bytes);
                after.insert(key, bytes);
                let moved = bytes.saturating_sub(before) as f64;
                let bytes_per_s = if seconds > 0.0 { (moved / seconds) as u64 } else { 0 };
                FlowReading { key, flow, bytes_per_s }
            })
            .collect();
        (self.before, self.at) = (after, Some(now));
        let is_closed =
            |reading: &FlowReading| FlowState::from_number(reading.flow.state) == FlowState::Closed;
        readings.sort_by_key(|reading| {
            (is_closed(reading), std::cmp::Reverse((reading.bytes_per_s, reading.flow.last_ns)))
        });
        readings
    }
}

/// Reads all entries, at two system calls each. Entries that the kernel replaces meanwhile are skipped.
///
/// # Errors
/// [`Unavailable::Map`].
pub(super) fn read(map: Option<&maps::Map>) -> Result<Vec<(FlowKey, Flow)>, Unavailable> {
    let table: maps::HashMap<_, FlowKeyWords, FlowWords> = open(FLOWS_MAP, map)?;
    // Concurrent evictions can make the iterator repeat keys, so the loop is bounded.
    let found = table.iter().take(FLOWS_LENGTH_MAX as usize).filter_map(Result::ok);
    Ok(found.map(|(key, flow)| (key.into(), flow.into())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn flow(bytes_sent: u64, state: FlowState) -> Flow {
        Flow { bytes_sent, state: state as u64, ..Flow::default() }
    }

    fn key(port: u16) -> FlowKey {
        FlowKey { ports: FlowKey::join_ports(port, 9000), protocol: 6, ..FlowKey::default() }
    }

    #[test]
    fn rates_come_from_two_readings_and_the_busiest_is_first() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        let first = [(key(1), flow(100, FlowState::Open)), (key(2), flow(0, FlowState::Open))];
        assert!(meter.observe(first.into_iter(), start).iter().all(|reading| reading.bytes_per_s == 0));
        let second = [
            (key(1), flow(300, FlowState::Open)),
            (key(2), flow(5000, FlowState::Open)),
            (key(3), flow(90_000, FlowState::Open)),
            (key(4), flow(0, FlowState::Closed)),
        ];
        let read = meter.observe(second.into_iter(), start + Duration::from_secs(2));
        let rates: Vec<_> =
            read.iter().map(|reading| (reading.key.local_port(), reading.bytes_per_s)).collect();
        assert_eq!(rates, [(2, 2500), (1, 100), (3, 0), (4, 0)]);
    }

    #[test]
    fn a_reused_port_restarts_at_rate_zero() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        meter.observe([(key(1), flow(1 << 40, FlowState::Open))].into_iter(), start);
        let read =
            meter.observe([(key(1), flow(10, FlowState::Open))].into_iter(), start + Duration::from_secs(1));
        assert_eq!(read[0].bytes_per_s, 0);
    }
}
