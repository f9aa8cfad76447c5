//! Measures the offset of a neighbour's wall clock. Each message ends with its sender's time, as an entry in the row of its
//! recipient.
use alloc::collections::VecDeque;

/// The latest differences between a neighbour's timestamps and their times of arrival.
#[derive(Debug, Default)]
pub(super) struct ClockFilter(VecDeque<i64>);

impl ClockFilter {
    pub(super) fn add(&mut self, timestamp: &[u8], arrival_ms: u64) {
        if let Ok(bytes) = timestamp.try_into() {
            self.0.truncate(SAMPLES - 1);
            self.0.push_front(i64::from_le_bytes(bytes).saturating_sub_unsigned(arrival_ms));
        }
    }

    /// A delay only lowers a sample, so the greatest one is the most accurate (compare RFC 5905 section 10).
    pub(super) fn offset_ms(&self) -> Option<i64> {
        if self.0.len() == SAMPLES { self.0.iter().copied().max() } else { None }
    }
}

pub(super) const KEY: &[u8] = b"";
const SAMPLES: usize = 4;
