//! Statistics of listeners and peers for control, sent on change and periodically. [`super::turn`] builds the reports
//! and a worker sends them.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Event, TunnelPeerStats, TunnelState, TunnelStats};

use super::listener::{Listener, ListenerStats};
use crate::connector::PeerName;

/// The statistics that have changed.
#[derive(Debug, Default)]
pub struct Report {
    listeners: Vec<ListenerReport>,
    peers: Vec<(PeerName, PeerReport)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ListenerReport {
    listen: String,
    peer: PeerName,
    target: String,
    failure: Option<String>,
    stats: ListenerStats,
}

/// Statistics of the connections with one peer.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct PeerReport {
    pub(super) lanes: u16,
    pub(super) rtt_us: u32,
    pub(super) outgoing_open: u32,
    pub(super) incoming_open: u32,
    pub(super) accepted: u64,
    pub(super) refused: u64,
    pub(super) bytes_sent: u64,
    pub(super) bytes_received: u64,
    pub(super) lanes_lost: u64,
}

impl Report {
    /// Emits the report as a sequence of events.
    pub(crate) fn events(&self, mut emit: impl FnMut(&Event<'_>)) {
        for ListenerReport { listen, peer, target, failure, stats } in &self.listeners {
            let text = failure.as_deref().unwrap_or(&stats.last_refusal);
            emit(&Event::Tunnel(TunnelStats {
                listen: listen.as_bytes(),
                peer: &peer.0,
                target: target.as_bytes(),
                state: if failure.is_none() { TunnelState::Listening } else { TunnelState::Failed },
                open: stats.open,
                opened: stats.opened,
                refused: stats.refused,
                bytes_sent: stats.bytes_sent,
                bytes_received: stats.bytes_received,
                text: &text.as_bytes()[..text.floor_char_boundary(TEXT_BYTES_MAX)],
            }));
        }
        for (peer, stats) in &self.peers {
            emit(&Event::TunnelPeer(TunnelPeerStats {
                peer: &peer.0,
                lanes: stats.lanes,
                rtt_us: stats.rtt_us,
                begun_open: stats.outgoing_open,
                accepted_open: stats.incoming_open,
                accepted: stats.accepted,
                refused: stats.refused,
                bytes_sent: stats.bytes_sent,
                bytes_received: stats.bytes_received,
                lanes_lost: stats.lanes_lost,
            }));
        }
    }
}

/// Remembers the last reported values, so that only changes are sent.
#[derive(Debug)]
pub(super) struct Reporter {
    listeners: HashMap<String, ListenerReport>,
    peers: HashMap<PeerName, PeerReport>,
    next: Instant,
    repeat_at: Instant,
}

impl Reporter {
    pub(super) fn new(now: Instant) -> Self {
        Self { listeners: HashMap::new(), peers: HashMap::new(), next: now, repeat_at: now }
    }

    /// Makes a full report due immediately, because an operator is waiting for it.
    pub(super) fn force_report(&mut self, now: Instant) {
        (self.next, self.repeat_at) = (now, now);
    }

    /// Returns an early report for one peer, if its statistics have changed.
    pub(super) fn report_peer(&mut self, peer: &PeerName, current: PeerReport) -> Option<Report> {
        let previous = self.peers.insert(peer.clone(), current);
        (previous != Some(current))
            .then(|| Report { peers: vec![(peer.clone(), current)], ..Report::default() })
    }

    /// Returns the next report if one is due and not empty. Everything is repeated periodically, because events can be
    /// dropped and control can restart.
    pub(super) fn poll<'a>(
        &mut self,
        now: Instant,
        listeners: impl Iterator<Item = &'a Listener>,
        peers: impl Iterator<Item = (PeerName, PeerReport)>,
    ) -> Option<Report> {
        if now < self.next {
            return None;
        }
        self.next = now + INTERVAL;
        if now >= self.repeat_at {
            self.repeat_at = now + REPEAT_INTERVAL;
            self.listeners.clear();
            self.peers.clear();
        }
        let mut report = Report::default();
        for listener in listeners {
            let current = ListenerReport {
                listen: listener.tunnel.listen.clone(),
                peer: listener.tunnel.peer.clone(),
                target: listener.tunnel.target.clone(),
                failure: listener.failure().map(str::to_owned),
                stats: listener.stats.clone(),
            };
            if self.listeners.get(&current.listen) != Some(&current) {
                self.listeners.insert(current.listen.clone(), current.clone());
                report.listeners.push(current);
            }
        }
        for (peer, current) in peers {
            if self.peers.get(&peer) != Some(&current) {
                self.peers.insert(peer.clone(), current);
                report.peers.push((peer, current));
            }
        }
        (!report.listeners.is_empty() || !report.peers.is_empty()).then_some(report)
    }
}

const INTERVAL: Duration = Duration::from_millis(500);
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
const TEXT_BYTES_MAX: usize = 400;
