//! Applies the dataplane's events, and changes of the IPC connection, to the parts of the state.
use std::time::Duration;

use dwcp_abi::ipc::{Event, LaneChange};
use dwcp_config::Config;

use super::NodeState;
use super::dataplane::Process;
use crate::monitoring::stats::Attachment;
use crate::util::{Now, clean};

impl NodeState {
    pub(crate) fn handle_attached(&mut self, attachment: Attachment, now: Now) {
        let attached = attachment.attached;
        let process = self.dataplane.handle_attached(attachment);
        let is_new = process != Process::Same;
        if is_new {
            // Failures of the previous process do not count against the new one.
            self.jobs.breakers.node().handle_replacement();
            self.dataplane.start_error_rates(now, self.jobs.finished(), self.jobs.request_errors());
        }
        if process == Process::Restarted {
            self.history.sampler.handle_replacement();
        }
        self.jobs.handle_attached(attached.instance, attached.workers, now);
        self.incoming.handle_attached(attached.instance);
        let (pid, workers) = (attached.pid, attached.workers);
        tracing::info!(component = "link", pid, workers, is_new, "dataplane attached");
    }

    pub(crate) fn handle_detached(&mut self) {
        self.dataplane.handle_detached();
        self.jobs.handle_detached();
        self.peers.handle_detached();
        self.tunnels.handle_detached();
    }

    /// Records why no dataplane is attached. A repeated error is logged once.
    pub(crate) fn handle_ipc_error(&mut self, error: &str, is_version_mismatch: bool) {
        if self.dataplane.handle_ipc_error(error, is_version_mismatch) {
            self.jobs.handle_unavailable(error);
            self.faults.note_error("amst", "link", error);
            tracing::warn!(component = "link", trouble = error, "dataplane not attached");
        }
    }

    /// Applies an event from a worker's ring.
    pub(crate) fn handle_event(&mut self, worker: usize, event: &Event<'_>, config: &Config, now: Now) {
        match event {
            Event::Tunnel(stats) => self.tunnels.handle_stats(stats, config, now),
            Event::TunnelPeer(stats) => {
                self.tunnels.handle_peer(stats, config);
                self.peers.handle_tunnels(stats);
            }
            Event::Lane(change) => self.handle_lane(worker, change, now),
            Event::PeerOutdated(outdated) => {
                self.jobs.handle_peer_outdated(&clean(outdated.peer), &clean(outdated.text), now);
            }
            Event::Path(path) => self.peers.handle_path(path, now),
            Event::Decision(decision) => self.peers.handle_decision(decision),
            Event::Incoming(job) => self.incoming.handle_progress(job, now),
            Event::IncomingEnded(end) => self.incoming.handle_end(worker, end),
            Event::Urgency(urgency) => self.peer_messages.handle_urgency(urgency, now),
            Event::PathReport(report) => self.peers.handle_path_report(report),
            Event::Grant(grant) => self.peer_messages.handle_grant(grant, now),
            // The job table matches all events exhaustively.
            _ => {}
        }
        let result = self.jobs.handle_event(worker, event, now);
        if let Event::Progress(progress) = event {
            self.jobs.explain(progress.job, |peer| self.peers.recent_error(peer, now));
        }
        if let Err(invalid) = result {
            tracing::debug!(component = "link", worker, ?invalid, "unexpected event");
            self.dataplane.count_invalid_event();
        }
    }

    fn handle_lane(&mut self, worker: usize, change: &LaneChange<'_>, now: Now) {
        if self.peers.handle_lane(worker, change, now) {
            self.jobs.handle_peer_back(change.peer, now);
        }
        // A lane that was never established has no lifetime.
        if !change.up && change.lifetime_ms > 0 {
            self.dataplane.totals().lane_lifetimes.observe(Duration::from_millis(change.lifetime_ms));
        }
        if !change.up && !change.text.is_empty() {
            let text = clean(change.text);
            self.faults.note_error("amst", "lane", &text);
            self.jobs.handle_peer_error(change.peer, &text);
        }
    }

    /// Handles a record in a worker's ring that cannot be decoded.
    pub(crate) fn handle_malformed_event(&mut self, worker: usize, what: &str) {
        let total = self.dataplane.count_invalid_event();
        if total.is_power_of_two() {
            tracing::warn!(component = "link", worker, what, total, "malformed event");
        }
        self.faults.note_error("control", "event", what);
        self.jobs.handle_lost_events(worker);
    }
}
