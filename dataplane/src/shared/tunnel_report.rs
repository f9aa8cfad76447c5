//! Tunnel statistics on their way from the tunnel thread to control. A worker turns them into events.
use dwcp_abi::ipc::{Event, TunnelPeerStats, TunnelState, TunnelStats};

use crate::network::peer::PeerName;

/// The statistics that have changed.
#[derive(Debug, Default)]
pub struct TunnelReport {
    pub(crate) listeners: Vec<ListenerReport>,
    pub(crate) peers: Vec<(PeerName, PeerReport)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListenerReport {
    pub(crate) listen: String,
    pub(crate) peer: PeerName,
    pub(crate) target: String,
    pub(crate) failure: Option<String>,
    pub(crate) stats: ListenerStats,
}

/// A listener's statistics.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct ListenerStats {
    pub(crate) open: u32,
    pub(crate) opened: u64,
    pub(crate) refused: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) last_refusal: String,
}

/// Statistics of the connections with one peer.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerReport {
    pub(crate) lanes: u16,
    pub(crate) rtt_us: u32,
    pub(crate) outgoing_open: u32,
    pub(crate) incoming_open: u32,
    pub(crate) accepted: u64,
    pub(crate) refused: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) lanes_lost: u64,
}

impl TunnelReport {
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
                initiated_open: stats.outgoing_open,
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

const TEXT_BYTES_MAX: usize = 400;
