//! Runs health checks and recovery attempts.
use std::sync::Arc;

use dwcp_abi::shm::NodeCounter;
use dwcp_api::{Health, LatencyMs, Performance};

use crate::health::{self, HealthHandle, Round};
use crate::http::Audience;
use crate::monitoring::stats::process;
use crate::node::state::recovery::RecoveryAction;
use crate::store::{Recovered, StoreError};

impl HealthHandle {
    /// The result of the last check, which includes every change that has been announced. It may lock the node.
    pub(crate) fn latest(&self) -> Arc<super::HealthSnapshot> {
        self.check_if_changed();
        self.cache.latest()
    }

    pub(super) fn check_if_changed(&self) {
        if self.node.condition.take_change() {
            self.check(Round::Changed);
        }
    }

    /// Runs a health check and caches the result.
    pub(crate) fn check(&self, round: Round) {
        let features = health::Features {
            models: &self.models,
            cluster: self.cluster.health(),
            gossip: self.gossip.health(),
        };
        let settings = self.node.settings();
        let (evaluation, has_failed) = self.node.change(|state, now| {
            let before = state.recoveries.poll_timeout();
            let evaluation = health::evaluate(state, &features, &settings.config, round, now);
            (evaluation, state.recoveries.poll_timeout() != before)
        });
        self.node.condition.set_verdict(self.cache.update(
            evaluation,
            &settings.config,
            self.node.now().uptime,
        ));
        if has_failed {
            self.node.condition.wake.notify_one();
        }
    }

    /// Runs an extra check between ticks if a worker became unresponsive or recovered.
    pub(crate) fn check_heartbeats(self: &Arc<Self>) {
        let latest = self.latest();
        let has_changed = health::worker_health_changed(&self.node.lock(), &latest.full.parts);
        if has_changed {
            self.check(Round::Changed);
        }
    }

    /// The variable-length response for `/health?verbose=true`.
    pub(crate) fn verbose_health(&self, audience: Audience) -> Health {
        let snapshot = self.latest();
        let latest = snapshot.responses(audience);
        let mut health = latest.health.clone();
        health.error.clone_from(&latest.reason);
        health.parts = Some(latest.parts.clone());
        let settings = self.node.settings();
        health.configuration = Some(settings.status(self.node.config.restart_required(&settings.config)));
        let uptime = self.node.now().uptime;
        let [p50, p95, p99] =
            [0.5, 0.95, 0.99].map(|quantile| self.http.latency_ms(uptime, quantile).unwrap_or(0.0));
        let state = self.node.lock();
        health.recent_errors = Some(state.faults.recent().cloned().collect());
        let (finished, rates) = (state.jobs.finished(), state.dataplane.rates());
        health.performance = Some(Performance {
            throughput_bytes: rates.goodput().unwrap_or(0.0) as u64,
            latency_ms: LatencyMs { p50, p95, p99 },
            error_rate: if finished.all == 0 { 0.0 } else { finished.failed as f64 / finished.all as f64 },
            compression_ratio: rates.compression_ratio(),
            active_streams: u32::try_from(state.dataplane.lanes()).unwrap_or(u32::MAX),
            cpu_percent: rates.cpu_percent(),
            memory_bytes: process::resident_bytes()
                + state.dataplane.stats().node.value(NodeCounter::ResidentBytes),
        });
        if audience == Audience::Public {
            remove_text(&mut health);
        }
        health
    }

    /// Runs the recovery attempts that are due.
    pub(crate) fn recover(self: &Arc<Self>) {
        for action in self.node.change(|state, now| state.recoveries.poll(now)) {
            match action {
                RecoveryAction::Dataplane => self.recover_dataplane(),
                RecoveryAction::Store => {
                    let handle = Arc::clone(self);
                    self.node.store.probe(move |result| handle.handle_probed(result));
                }
            }
        }
    }

    fn handle_probed(self: &Arc<Self>, result: Result<Option<Recovered>, StoreError>) {
        let (result, recovered) = match result {
            Ok(recovered) => (Ok(()), recovered),
            Err(error) => (Err(error), None),
        };
        let is_new = recovered.is_some();
        let is_changed = self.node.change(|state, _| {
            if let Some(recovered) = recovered {
                state.handle_recovered(recovered);
            }
            state.handle_store_result(result)
        });
        if is_new {
            // Reattach as at startup, to query the dataplane's jobs and send it the tunnels.
            self.node.ipc.request_reattach();
        }
        if is_changed {
            self.node.condition.note_change();
        }
    }

    fn recover_dataplane(self: &Arc<Self>) {
        let is_stuck = self.node.change(|state, now| {
            // Count a failure: the previous recovery attempt or the initial check did not succeed.
            state.jobs.breakers.node().handle_failure(now.uptime);
            health::is_stuck(state)
        });
        self.node.ipc.set_kill_request(is_stuck);
    }
}

/// Removes the paths and messages that the verbose response adds. The errors and warnings can still be counted.
fn remove_text(health: &mut Health) {
    for error in health.recent_errors.iter_mut().flatten() {
        error.message.clone_from(&error.kind);
    }
    if let Some(configuration) = &mut health.configuration {
        configuration.source = None;
        configuration.warnings.fill("see `dwcp config validate`".to_owned());
    }
}
