//! Statistics of listeners and peers for control, sent on change and periodically. The event loop builds the reports
//! and a worker sends them.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::listener::Listener;
use crate::network::peer::PeerName;
use crate::shared::{ListenerReport, PeerReport, TunnelReport};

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
    pub(super) fn report_peer(&mut self, peer: &PeerName, current: PeerReport) -> Option<TunnelReport> {
        let previous = self.peers.insert(peer.clone(), current);
        (previous != Some(current))
            .then(|| TunnelReport { peers: vec![(peer.clone(), current)], ..TunnelReport::default() })
    }

    /// Returns the next report if one is due and not empty. Everything is repeated periodically, because events can be
    /// dropped and control can restart.
    pub(super) fn poll<'a>(
        &mut self,
        now: Instant,
        listeners: impl Iterator<Item = &'a Listener>,
        peers: impl Iterator<Item = (PeerName, PeerReport)>,
    ) -> Option<TunnelReport> {
        if now < self.next {
            return None;
        }
        self.next = now + INTERVAL;
        if now >= self.repeat_at {
            self.repeat_at = now + REPEAT_INTERVAL;
            self.listeners.clear();
            self.peers.clear();
        }
        let mut report = TunnelReport::default();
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
