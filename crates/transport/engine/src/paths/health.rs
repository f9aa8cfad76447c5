//! A path's faults, and how long it must rest after them. A path that fails repeatedly rests longer each time, as in
//! route flap damping (RFC 2439), because each failure costs the data that was on its way.
use alloc::format;
use alloc::string::String;

use dwcp_abi::ipc::PathFault;

use super::backoff::Backoff;
use super::{MS, SECOND};
use crate::io::Time;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: PathFault,
    pub(super) text: String,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    /// Why the path does not work. A successful dial clears it.
    pub(super) fault: Option<Fault>,
    /// Whether a dial, and not the silence of lanes, has shown the fault.
    pub(super) is_dial_fault: bool,
    /// The fault that the lanes suggest, and since when. It is not confirmed while no other path answers either.
    pub(super) suspicion: Option<(PathFault, Time)>,
    pub(super) backoff: Backoff,
    /// When a dial last ended; `None` if none has.
    pub(super) checked_at: Option<Time>,
    /// How often the path has stopped working.
    pub(super) failures: u32,
    /// The failures since the path was last stable.
    streak: u32,
    failed_at: Time,
    /// When the path last started to work; `None` while it is not known to work.
    working_since: Option<Time>,
    /// The latest failure concerned only large packets, which a handshake may not contain.
    lost_large_packets: bool,
}

impl Fault {
    /// Describes a fault of [`super::liveness::Liveness::suspicion`].
    pub(super) fn of_lanes(kind: PathFault) -> Self {
        let text = if kind == PathFault::SmallPackets {
            "small packets arrive, but large ones are lost. Check the MTU of each link on the way, or set \
             net.ipv4.tcp_mtu_probing=1"
        } else {
            "no packet is answered. Check the link, the routes at both ends and the firewalls"
        };
        Self { kind, text: text.into() }
    }
}

impl Health {
    /// Returns whether the path had a fault.
    pub(super) fn record_success(&mut self, now: Time) -> bool {
        self.working_since.get_or_insert(now);
        self.backoff = Backoff::default();
        self.is_dial_fault = false;
        self.fault.take().is_some()
    }

    /// Returns whether the path had no fault before.
    pub(super) fn record_failure(&mut self, now: Time, fault: Fault) -> bool {
        if let Some(since) = self.working_since.take() {
            self.streak = if now >= since + STABLE { 1 } else { self.streak + 1 };
            self.failures += 1;
            self.failed_at = now;
        }
        self.lost_large_packets = fault.kind == PathFault::SmallPackets && !self.is_dial_fault;
        self.backoff.begin(now);
        self.fault.replace(fault).is_none()
    }

    /// All paths have failed, so the cause is the peer and not this path.
    pub(super) const fn forgive(&mut self) {
        self.streak = 0;
    }

    /// Whether the path should not be tried yet, provided that another one works.
    pub(super) fn is_resting(&self, now: Time) -> bool {
        let rest = (REST_MIN << self.streak.min(16)).min(STABLE);
        self.fault.is_some() && self.streak > 0 && now < self.failed_at + rest
    }

    /// The fault to show, which may outlast a successful dial. `bulk_at` is when a large packet was last delivered.
    pub(super) fn lasting_fault(&self, now: Time, bulk_at: Time) -> Option<Fault> {
        let is_recent = now < self.working_since.unwrap_or(self.failed_at) + STABLE;
        if is_recent && self.lost_large_packets && bulk_at <= self.failed_at {
            return Some(Fault::of_lanes(PathFault::SmallPackets));
        }
        (is_recent && self.streak >= FLAPPING_STREAK).then(|| Fault {
            kind: PathFault::Flapping,
            text: format!(
                "it has failed {} times in a row within a minute of coming back, so it is retried less often. Check the \
                 link",
                self.streak
            ),
        })
    }
}

/// A path that has worked for this long is no longer held to its earlier failures. It is also the longest rest.
const STABLE: Time = 60 * SECOND;
/// It is doubled for each failure, including the first.
const REST_MIN: Time = 500 * MS;
const FLAPPING_STREAK: u32 = 3;
