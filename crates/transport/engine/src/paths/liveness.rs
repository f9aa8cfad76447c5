//! Decides from TCP's acknowledgements whether a path still delivers packets. The peer's kernel sends them, so a busy
//! peer or a stalled disk does not look like a dead path. MPTCP marks a subflow as stale by the same signal (RFC 8684,
//! section 3.3.6).
use dwcp_abi::ipc::PathFault;

use super::{MS, SECOND};
use crate::io::Time;

/// The kernel's counters of one lane.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct LaneCounters {
    /// The bytes that were acknowledged cumulatively.
    pub acked_bytes: u64,
    /// The same, plus those that were acknowledged selectively.
    pub arrived_bytes: u64,
    /// The bytes that were received.
    pub received_bytes: u64,
    /// The bytes that were sent and not acknowledged. An unanswered probe counts as one.
    pub unacked_bytes: u64,
    /// The smoothed RTT.
    pub rtt_ns: Time,
}

/// Turns the counters of one lane into observations.
#[derive(Debug, Default)]
pub struct LaneWatch {
    previous: LaneCounters,
    /// Since when the lane has waited for the same acknowledgement.
    waiting_since: Option<Time>,
}

/// What has happened on a lane since its previous observation.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    acked_bytes: u64,
    has_delivered: bool,
    received_bytes: u64,
    unacked_bytes: u64,
    waited: Time,
    rtt_ns: Time,
}

/// The observations of all lanes of a path.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    pub(super) sent_bytes: u64,
    pub(super) received_bytes: u64,
    pub(super) rtt_ns: Time,
    /// When the path was last seen to work in both directions.
    pub(super) delivered_at: Time,
    /// When it last delivered a large packet.
    pub(super) bulk_at: Time,
    /// When bytes last arrived, or a large packet was delivered. A proxy on the way may acknowledge small amounts.
    pub(super) answered_at: Time,
    stream: Stream,
    silence: Option<Wait>,
    bulk_silence: Option<Wait>,
    /// When a silent lane was last seen with a large packet in flight.
    large_stalled_at: Option<Time>,
    /// The same for the lanes that were last given up.
    large_lost_at: Option<Time>,
}

/// The latest period in which large packets were delivered or received without a pause. Such a stream keeps the RTT
/// current. Without one, other traffic may have filled a buffer since the last sample.
#[derive(Debug, Default)]
struct Stream {
    /// When the smoothed RTT has caught up with the delay of the stream's packets.
    settled_at: Time,
    /// When its latest packet was seen; `None` if there has been no stream.
    ended_at: Option<Time>,
    /// When a lane was last seen in a long wait.
    delayed_at: Option<Time>,
}

/// A lane has had no acknowledgement from `since` to `seen`, which is too long.
#[derive(Debug, Clone, Copy)]
struct Wait {
    since: Time,
    seen: Time,
}

impl LaneWatch {
    /// Starts with the counters after the handshake.
    #[must_use]
    pub const fn new(counters: LaneCounters) -> Self {
        Self { previous: counters, waiting_since: None }
    }

    /// Compares the counters with the previous ones.
    pub fn observe(&mut self, now: Time, counters: LaneCounters) -> Observation {
        let previous = core::mem::replace(&mut self.previous, counters);
        let acked_bytes = counters.acked_bytes.saturating_sub(previous.acked_bytes);
        let earlier = if acked_bytes == 0 { self.waiting_since } else { None };
        self.waiting_since = (counters.unacked_bytes > 0).then(|| earlier.unwrap_or(now));
        Observation {
            acked_bytes,
            has_delivered: acked_bytes > 0 || counters.arrived_bytes > previous.arrived_bytes,
            received_bytes: counters.received_bytes.saturating_sub(previous.received_bytes),
            unacked_bytes: counters.unacked_bytes,
            waited: self.waiting_since.map_or(0, |since| now.saturating_sub(since)),
            rtt_ns: counters.rtt_ns,
        }
    }
}

impl Stream {
    fn record(&mut self, now: Time, seen: &Observation) {
        if seen.waited >= TIMEOUT_MIN {
            self.delayed_at = Some(now);
        }
        if seen.acked_bytes.max(seen.received_bytes) < LARGE_PACKET_BYTES {
            return;
        }
        let is_recent = |time: Option<Time>| time.is_some_and(|time| now < time + TIMEOUT_MIN);
        if seen.acked_bytes >= LARGE_PACKET_BYTES && !is_recent(self.delayed_at) && !is_recent(self.ended_at)
        {
            // A prompt acknowledgement shows that no buffer is full.
            self.settled_at = now;
        } else if !is_recent(self.ended_at) {
            self.settled_at = now + SECOND;
        }
        self.ended_at = Some(now);
    }

    /// Whether the RTT was current when a lane began to wait.
    fn has_measured_rtt(&self, waiting_since: Time) -> bool {
        self.ended_at
            .is_some_and(|ended_at| ended_at >= self.settled_at && ended_at + SECOND >= waiting_since)
    }
}

impl Liveness {
    /// `precedes_standby` means that a standby uplink would replace the path.
    pub(super) fn record(&mut self, now: Time, seen: &Observation, precedes_standby: bool) {
        self.sent_bytes += seen.acked_bytes;
        self.received_bytes += seen.received_bytes;
        if seen.has_delivered || self.rtt_ns == 0 {
            self.rtt_ns = seen.rtt_ns;
        }
        // Much data keeps arriving only while this node's acknowledgements get through.
        if seen.has_delivered || seen.received_bytes >= LARGE_PACKET_BYTES {
            self.delivered_at = now;
        }
        if seen.acked_bytes >= LARGE_PACKET_BYTES {
            self.bulk_at = now;
        }
        if seen.acked_bytes >= LARGE_PACKET_BYTES || seen.received_bytes > 0 {
            self.answered_at = now;
        }
        self.stream.record(now, seen);
        let is_rtt_current = self.stream.has_measured_rtt(now.saturating_sub(seen.waited));
        let margin = if precedes_standby && !is_rtt_current { QUEUE_DELAY_MAX } else { TIMEOUT_MIN };
        let timeout = margin + TIMEOUT_RTTS * seen.rtt_ns.max(self.rtt_ns);
        if seen.waited >= timeout {
            self.silence = Some(Wait { since: now - timeout, seen: now });
            if seen.unacked_bytes >= LARGE_PACKET_BYTES {
                self.large_stalled_at = Some(now);
            }
        }
        // Random loss can hit one lane's retransmissions several times, so this needs more evidence.
        let timeout = 2 * timeout + SECOND;
        if seen.waited >= timeout && seen.unacked_bytes >= LARGE_PACKET_BYTES {
            self.bulk_silence = Some(Wait { since: now - timeout, seen: now });
        }
    }

    pub(super) const fn record_handshake(&mut self, now: Time) {
        self.delivered_at = now;
        self.answered_at = now;
    }

    /// Forgets the evidence of lanes that have been given up.
    pub(super) const fn forget_lanes(&mut self) {
        self.silence = None;
        self.bulk_silence = None;
        self.large_lost_at = self.large_stalled_at.take();
    }

    /// The fault that the lanes show. One waiting lane proves nothing while the others deliver.
    pub(super) fn suspicion(&self, now: Time) -> Option<PathFault> {
        let holds = |wait: Option<Wait>, progress_at: Time| {
            wait.is_some_and(|wait| progress_at <= wait.since && now < wait.seen + EVIDENCE_LIFETIME)
        };
        if holds(self.silence, self.delivered_at) {
            // If every lane waits for a large packet, no small one shows that the path is alive. The evidence is then
            // that new lanes have connected, and stalled like the old ones without delivering a large packet.
            let is_repeated = self.large_stalled_at.is_some()
                && self
                    .large_lost_at
                    .is_some_and(|lost_at| self.bulk_at <= lost_at && lost_at < self.delivered_at);
            return Some(if is_repeated { PathFault::SmallPackets } else { PathFault::Silent });
        }
        holds(self.bulk_silence, self.bulk_at).then_some(PathFault::SmallPackets)
    }
}

/// Together with the RTTs, this covers a tail loss probe and a retransmission timeout (RFC 8985, RFC 6298).
const TIMEOUT_MIN: Time = 400 * MS;
const TIMEOUT_RTTS: Time = 3;
/// The buffer of a busy modem can delay a packet for this long.
const QUEUE_DELAY_MAX: Time = 3 * SECOND;
/// Pings and acknowledgements add up to less than this between two observations.
const LARGE_PACKET_BYTES: u64 = 1000;
/// Lanes are observed more often than this, so older evidence comes from a lane that has closed.
const EVIDENCE_LIFETIME: Time = 1500 * MS;

#[cfg(test)]
mod tests {
    use super::*;

    /// Connects at `start`, delivers `acked_bytes`, and stalls on a large packet.
    fn stall(path: &mut Liveness, start: Time, acked_bytes: u64) -> Option<PathFault> {
        path.forget_lanes();
        path.record_handshake(start);
        path.record(start, &Observation { acked_bytes, ..Observation::default() }, false);
        path.record(
            start + SECOND,
            &Observation { unacked_bytes: 1400, waited: SECOND, ..Observation::default() },
            false,
        );
        path.suspicion(start + SECOND)
    }

    #[test]
    fn lanes_that_connect_and_stall_twice_without_a_large_packet_show_an_mtu_fault() {
        let mut path = Liveness::default();
        assert_eq!(stall(&mut path, SECOND, 0), Some(PathFault::Silent));
        assert_eq!(stall(&mut path, 3 * SECOND, 0), Some(PathFault::SmallPackets));
        assert_eq!(stall(&mut path, 5 * SECOND, 1400), Some(PathFault::Silent));
    }
}
