//! Callbacks and queries that the IPC thread uses to access the shared state.
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dwcp_abi::ipc::Event;

use super::App;
use crate::history::Allocation;
use crate::ipc::{Attachment, StartupConfig};
use crate::stats::{Figures, Rates};

impl App {
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(crate) fn settings_generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The tunnels to include in the dataplane's runtime configuration.
    pub(crate) fn tunnels_in_force(&self) -> Vec<dwcp_config::Tunnel> {
        let settings = self.settings();
        self.lock().tunnels.in_force(&settings.config)
    }

    /// Records the allocations in the runtime configuration that was just sent.
    pub(crate) fn note_allocations(&self, given: Vec<Allocation>) {
        let mut shared = self.lock();
        shared.peers.handle_given(&given);
        shared.given = Some(given);
    }

    /// Records the startup configuration of the attached dataplane.
    pub(crate) fn note_startup_config(&self, made: StartupConfig) {
        *self.dataplane_startup.lock().unwrap_or_else(PoisonError::into_inner) = Some(made);
    }

    pub(crate) fn note_link_alive(&self) {
        let uptime_ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.link_alive_ms.store(uptime_ms, Ordering::Relaxed);
    }

    pub(crate) fn has_commands(&self) -> bool {
        self.lock().jobs.has_commands()
    }

    pub(crate) fn next_command(&self, worker: usize) -> Option<Vec<u8>> {
        self.lock().jobs.next_command(worker).map(<[u8]>::to_vec)
    }

    pub(crate) fn handle_command_taken(&self, worker: usize) {
        self.lock().jobs.handle_command_taken(worker);
    }

    pub(crate) fn handle_attached(self: &Arc<Self>, attachment: Attachment) {
        let attached = attachment.attached;
        self.change(|shared, now| {
            let is_new = shared.last_instance.replace(attached.instance) != Some(attached.instance);
            if is_new {
                // Failures of the previous process do not count against the new one.
                shared.jobs.gate.node().handle_replacement();
                shared.rates = Rates::default();
            }
            let is_replaced = is_new && shared.fingerprint.is_some();
            if is_replaced {
                shared.sampler.handle_replacement();
            }
            shared.totals.dataplane_restarts += u64::from(is_replaced);
            shared.fingerprint = Some(attached.fingerprint);
            (shared.ipc_error, shared.is_version_mismatch) = (None, false);
            shared.figures = Figures::read(&attachment, &Figures::default());
            shared.attached_ns = crate::stats::monotonic_ns();
            shared.dataplane = Some(Arc::new(attachment));
            shared.jobs.handle_attached(attached.instance, attached.workers, now);
            shared.incoming.handle_attached(attached.instance);
            let (pid, workers) = (attached.pid, attached.workers);
            tracing::info!(component = "link", pid, workers, is_new, "dataplane attached");
        });
        crate::health::check(self, crate::health::Round::Changed);
    }

    pub(crate) fn handle_detached(self: &Arc<Self>) {
        self.change(|shared, _| {
            shared.dataplane = None;
            shared.jobs.handle_detached();
            shared.peers.handle_detached();
            shared.tunnels.handle_detached();
        });
        crate::health::check(self, crate::health::Round::Changed);
    }

    pub(crate) fn handle_ipc_error(&self, trouble: &str, is_version: bool) {
        let mut shared = self.lock();
        shared.is_version_mismatch = is_version;
        if shared.ipc_error.as_deref() == Some(trouble) {
            return;
        }
        shared.ipc_error = Some(trouble.to_owned());
        shared.jobs.handle_absence(trouble);
        shared.note_error("amst", "link", trouble);
        tracing::warn!(component = "link", trouble, "dataplane not attached");
    }

    pub(crate) fn handle_event(self: &Arc<Self>, worker: usize, event: &Event<'_>) {
        if let Event::Pong(pong) = event {
            self.handle_pong(pong);
        }
        if let Event::Baselines(part) = event {
            self.handle_baselines(part);
        }
        let settings = self.settings();
        let invalid = self.change(|shared, now| {
            if let Event::Tunnel(figures) = event {
                shared.tunnels.handle_figures(figures, &settings.config, now);
            }
            if let Event::TunnelPeer(figures) = event {
                shared.tunnels.handle_peer(figures, &settings.config);
                shared.peers.handle_tunnels(figures);
            }
            if let Event::Lane(change) = event {
                if shared.peers.handle_lane(worker, change, now) {
                    shared.jobs.handle_peer_back(change.peer, now);
                }
                // A lane that was never established has no lifetime.
                if !change.up && change.stood_ms > 0 {
                    shared.totals.lane_lifetimes.observe(Duration::from_millis(change.stood_ms));
                }
                if !change.up && !change.text.is_empty() {
                    let text = crate::jobs::clean(change.text);
                    shared.note_error("amst", "lane", &text);
                    shared.jobs.handle_peer_error(change.peer, &text);
                }
            }
            if let Event::Path(path) = event {
                shared.peers.handle_path(path, now);
            }
            if let Event::Decision(decision) = event {
                shared.peers.handle_decision(decision);
            }
            if let Event::Incoming(job) = event {
                shared.incoming.handle_progress(job, now);
            }
            if let Event::IncomingEnded(end) = event {
                shared.incoming.handle_end(worker, end);
            }
            let handled = shared.jobs.handle_event(worker, event, now);
            if let Event::Progress(progress) = event {
                shared.jobs.explain(progress.job, |peer| shared.peers.trouble(peer, now));
            }
            handled
        });
        if let Err(invalid) = invalid {
            tracing::debug!(component = "link", worker, ?invalid, "unexpected event");
            self.lock().totals.invalid_events += 1;
        }
    }

    pub(crate) fn handle_invalid_event(self: &Arc<Self>, worker: usize, what: &str) {
        self.change(|shared, _| {
            shared.totals.invalid_events += 1;
            if shared.totals.invalid_events.is_power_of_two() {
                tracing::warn!(
                    component = "link",
                    worker,
                    what,
                    total = shared.totals.invalid_events,
                    "malformed event"
                );
            }
            shared.note_error("control", "event", what);
            shared.jobs.handle_lost_events(worker);
        });
    }
}
