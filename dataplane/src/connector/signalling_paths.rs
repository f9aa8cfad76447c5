//! Connects signalling to the path table. The table chooses the path of a signalling connection as it does for lanes,
//! and that of each connection which another member requests.
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dwcp_abi::wire::PathLabel;
use dwcp_engine::paths::{Ending, LaneDecision, PathTable, Uplink, Usage};

use super::dial::Dial;
use super::event_loop::EventLoop;
use super::signalling::SignallingConnection;
use super::{DialFailed, DialPath, Direction};
use crate::network::paths::PathLease;
use crate::network::peer::PeerName;
use crate::network::tcp_control::{discard_on_close, lane_counters};

/// The place of a dialled signalling connection in the path table.
pub(super) struct SignallingPath {
    pub(super) uplink: Option<Uplink>,
    /// The label that this node has sent.
    pub(super) label: PathLabel,
    lease: PathLease,
    opened_at: Instant,
    observed_at: Instant,
    /// Whether the last observation found data without an acknowledgement.
    is_waiting: bool,
}

impl SignallingPath {
    /// The time of the next observation, if it cannot wait until the connector wakes up anyway.
    pub(super) fn due(&self) -> Option<Instant> {
        self.is_waiting.then(|| self.observed_at + OBSERVATION_INTERVAL)
    }
}

impl SignallingConnection {
    /// Reports to the table what TCP has delivered. Returns false if the table has given the connection up.
    pub(super) fn follow_path(&mut self, now: Instant) -> bool {
        let is_due = |path: &SignallingPath| {
            now >= path.observed_at + OBSERVATION_INTERVAL || self.keepalive_at > path.observed_at
        };
        let Some(path) = self.path.as_ref().filter(|path| is_due(path)) else { return true };
        // An echo on this path confirms the failure of another one.
        if now >= self.keepalive_at + PING_INTERVAL && path.lease.needs_ping(false) {
            self.send_keepalive(now);
        }
        let Some(path) = &mut self.path else { return true };
        let counters = lane_counters(&self.stream).unwrap_or_default();
        path.lease.observe(counters);
        path.observed_at = now;
        path.is_waiting = counters.unacked_bytes > 0;
        if now >= path.opened_at + ACCEPTED_AFTER {
            path.lease.ending = Ending::Closed;
        }
        match path.lease.decision() {
            // The member must stay reachable until the connection on the better path replaces this one.
            LaneDecision::Use | LaneDecision::Hold | LaneDecision::Replaced => true,
            LaneDecision::Removed => false,
            LaneDecision::Failed => {
                discard_on_close(&self.stream);
                false
            }
        }
    }
}

impl EventLoop {
    /// Reports a successful dial for signalling. Returns `None` if its path no longer exists.
    pub(super) fn enter_in_table(
        &self,
        dial: &Dial,
        peer_label: Option<PathLabel>,
        connection: &SignallingConnection,
    ) -> Option<SignallingPath> {
        let (paths, _) = self.parts.sink.paths_to(&dial.peer.name)?;
        let path = dial.path.as_ref()?;
        let remote = connection.remote.ip().to_canonical();
        let ticket = paths
            .with(|table, now| table.handle_dialled(now, path.id, Usage::Signalling, remote, peer_label))?;
        // The table must confirm the failure of the previous connection before that one is closed.
        paths.with(PathTable::handle_time);
        let mut lease = paths.lease(ticket, lane_counters(&connection.stream).unwrap_or_default());
        // A node that does not know this member yet closes the connection at once. The table then backs off.
        lease.ending = Ending::Refused;
        let now = Instant::now();
        Some(SignallingPath {
            uplink: dial.uplink().cloned(),
            label: path.label,
            lease,
            opened_at: now,
            observed_at: now,
            is_waiting: false,
        })
    }

    /// Moves the lanes that a signalling connection has arranged, if its dialler has changed to another path.
    pub(super) fn follow_path_change(
        &mut self,
        member: &PeerName,
        direction: Direction,
        label: PathLabel,
        remote: SocketAddr,
    ) {
        let previous = self.signalling.labels.insert((member.clone(), direction), label);
        let Some(previous) = previous.filter(|previous| previous.number != label.number) else { return };
        let Some((paths, peer)) = self.parts.sink.paths_to(member) else { return };
        match direction {
            Direction::Dialled => paths.with(|table, _| table.abandon_relayed(remote.ip().to_canonical())),
            // The member leaves a standby path because a better one works, and closes its lanes in order.
            Direction::Accepted if previous.is_standby => {}
            Direction::Accepted => {
                paths.with(|table, _| table.abandon_reversed(peer));
                self.parts.sink.member_lost_path(member);
            }
        }
    }

    /// The path for a connection that another member has requested; `None` if `member` has no address.
    pub(super) fn direct_path(&self, member: &PeerName, working: Option<&Uplink>) -> Option<DialPath> {
        let (paths, peer) = self.parts.sink.paths_to(member)?;
        let (id, route) = paths.with(|table, now| table.choose_direct(now, peer, working))?;
        // The other side starts the handshake, so this label is never sent.
        Some(DialPath { id, route, label: PathLabel::default() })
    }

    /// The caller times out and asks again. Probes show the table by then which path it should choose.
    pub(super) fn handle_answer_failed(&self, failed: &DialFailed) {
        tracing::debug!(peer = %failed.peer, reason = failed.reason, "an auxiliary dial has failed");
        if let Some((paths, peer)) = self.parts.sink.paths_to(&failed.peer) {
            paths.with(|table, now| table.check(now, peer));
        }
    }
}

const OBSERVATION_INTERVAL: Duration = Duration::from_millis(200);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that ends sooner counts as refused.
const ACCEPTED_AFTER: Duration = Duration::from_secs(2);
