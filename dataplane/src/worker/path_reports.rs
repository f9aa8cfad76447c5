//! Reports the state of each path to control, if it has changed.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Event, PathReport, PathRoute};
use dwcp_engine::PeerId;
use dwcp_engine::paths::{PathSummary, Route};

use super::context::Context;
use crate::pacing::PathOutlook;

pub(super) struct PathReports {
    peers: HashMap<PeerId, PeerReport>,
    due: Instant,
}

#[derive(Default)]
struct PeerReport {
    rows: Vec<Row>,
    is_delivered: bool,
}

struct Row {
    summary: PathSummary,
    outlook: PathOutlook,
    /// Bytes per second, sent and received.
    rates: [u64; 2],
    /// The byte counts when the rates were computed, and that time.
    counted: [u64; 2],
    counted_at: Instant,
}

impl PathReports {
    pub(super) fn new(now: Instant) -> Self {
        Self { peers: HashMap::new(), due: now }
    }

    /// Reports all paths again, because control may have restarted.
    pub(super) fn repeat(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.is_delivered = false);
    }

    pub(super) fn send_if_due(&mut self, cx: &mut Context) {
        if cx.now >= self.due {
            self.send(cx);
        }
    }

    pub(super) fn send(&mut self, cx: &mut Context) {
        self.due = cx.now + INTERVAL;
        for id in cx.node.paths.with(|table, _| table.peers().collect::<Vec<_>>()) {
            let peer = self.peers.entry(id).or_default();
            let summaries = cx.node.paths.with(|table, now| table.summaries(now, id));
            let rows: Vec<Row> =
                summaries.into_iter().map(|summary| Row::new(cx, summary, &peer.rows)).collect();
            let is_unchanged = rows.iter().map(Row::content).eq(peer.rows.iter().map(Row::content));
            if !(peer.is_delivered && is_unchanged) {
                peer.is_delivered =
                    rows.iter().zip(0..).all(|(row, index)| row.send(cx, index, rows.len() as u8));
            }
            peer.rows = rows;
        }
    }
}

impl Row {
    fn new(cx: &Context, summary: PathSummary, previous: &[Self]) -> Self {
        let outlook = cx.node.pacing().outlook(summary.id, cx.now);
        let counted = [summary.sent_bytes, summary.received_bytes];
        let mut row = Self { summary, outlook, rates: [0; 2], counted, counted_at: cx.now };
        let Some(before) = previous.iter().find(|before| before.summary.id == row.summary.id) else {
            return row;
        };
        let elapsed = cx.now.saturating_duration_since(before.counted_at);
        if elapsed < RATE_INTERVAL {
            return Self {
                rates: before.rates,
                counted: before.counted,
                counted_at: before.counted_at,
                ..row
            };
        }
        row.rates = [0, 1]
            .map(|index| ((counted[index] - before.counted[index]) as f64 / elapsed.as_secs_f64()) as u64);
        row
    }

    fn content(&self) -> impl PartialEq {
        (&self.summary, self.outlook, self.rates)
    }

    /// Returns false if the ring is full.
    fn send(&self, cx: &mut Context, index: u8, count: u8) -> bool {
        let Self { summary, outlook, .. } = self;
        let (route, remote) = match &summary.route {
            Route::Direct { address, .. } => (PathRoute::Direct, address.clone()),
            Route::Reversed | Route::Inbound => {
                (PathRoute::DialledIn, summary.remote.map(|remote| remote.to_string()).unwrap_or_default())
            }
            Route::Relay(relay) => (PathRoute::Relayed, relay.clone()),
            Route::Attached => (PathRoute::Attached, String::new()),
        };
        cx.control.try_send(&Event::PathReport(PathReport {
            peer: &cx.node.peer_name(summary.id.peer).0,
            index,
            count,
            route,
            uplink: summary.uplink.as_bytes(),
            remote: remote.as_bytes(),
            state: summary.state,
            fault: summary.fault,
            text: &summary.text.as_bytes()[..summary.text.floor_char_boundary(TEXT_BYTES_MAX)],
            failures: summary.failures,
            lanes: summary.lanes,
            rtt_us: u32::try_from(summary.rtt_ns / 1000).unwrap_or(u32::MAX),
            sent_bytes: summary.sent_bytes,
            received_bytes: summary.received_bytes,
            send_bytes_per_s: self.rates[0],
            receive_bytes_per_s: self.rates[1],
            capacity_bytes_per_s: outlook.capacity_bytes_per_s.unwrap_or(0),
            limit: outlook.limit,
            resent_millionths: outlook.resent_millionths,
            shares_bottleneck: outlook.shares_bottleneck,
        }))
    }
}

const INTERVAL: Duration = Duration::from_millis(450);
/// Lanes are observed ten times a second, so a shorter interval would give coarse rates.
const RATE_INTERVAL: Duration = Duration::from_millis(900);
const TEXT_BYTES_MAX: usize = 1024;
