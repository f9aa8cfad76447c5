//! Runs health checks and recovery attempts.
use std::sync::Arc;

use dwcp_abi::shm::NodeCounter;
use dwcp_api::{Health, LatencyMs, Performance};

use crate::app::App;
use crate::health::{self, Round};
use crate::monitoring::stats::process;
use crate::state::recovery::RecoveryAction;
use crate::store::{Recovered, StoreError};

impl App {
    /// Runs a health check and caches the result.
    pub(crate) fn check_health(self: &Arc<Self>, round: Round) {
        let settings = self.settings();
        let (evaluation, has_failed) = self.change(|state, now| {
            let before = state.recoveries.poll_timeout();
            let evaluation = health::evaluate(state, &self.models, &settings.config, round, now);
            (evaluation, state.recoveries.poll_timeout() != before)
        });
        self.health.update(evaluation, &settings.config, self.now().uptime);
        if has_failed {
            self.monitor_wake.notify_one();
        }
    }

    /// Runs an extra check between ticks if a worker became unresponsive or recovered.
    pub(crate) fn check_heartbeats(self: &Arc<Self>) {
        let latest = self.health.latest();
        let has_changed = health::worker_health_changed(&self.lock(), &latest.parts);
        if has_changed {
            self.check_health(Round::Changed);
        }
    }

    /// The variable-length response for `/health?verbose=true`.
    pub(crate) fn verbose_health(&self) -> Health {
        let latest = self.health.latest();
        let mut health = latest.health.clone();
        health.error.clone_from(&latest.reason);
        health.parts = Some(latest.parts.clone());
        let settings = self.settings();
        health.configuration = Some(settings.status(self.config.restart_required(&settings.config)));
        let uptime = self.now().uptime;
        let [p50, p95, p99] =
            [0.5, 0.95, 0.99].map(|quantile| self.http.latency_ms(uptime, quantile).unwrap_or(0.0));
        let state = self.lock();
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
        health
    }

    /// Runs the recovery attempts that are due.
    pub(crate) fn recover(self: &Arc<Self>) {
        for action in self.change(|state, now| state.recoveries.poll(now)) {
            match action {
                RecoveryAction::Dataplane => self.recover_dataplane(),
                RecoveryAction::Store => {
                    let app = Arc::clone(self);
                    self.store.probe(move |result| app.handle_probed(result));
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
        let is_changed = self.change(|state, _| {
            if let Some(recovered) = recovered {
                state.handle_recovered(recovered);
            }
            state.handle_store_result(result)
        });
        if is_new {
            // Reattach as at startup, to query the dataplane's jobs and send it the tunnels.
            self.ipc.request_reattach();
        }
        if is_changed {
            self.check_health(Round::Changed);
        }
    }

    fn recover_dataplane(self: &Arc<Self>) {
        let is_stuck = self.change(|state, now| {
            // Count a failure: the previous recovery attempt or the initial check did not succeed.
            state.jobs.breakers.node().handle_failure(now.uptime);
            health::is_stuck(state)
        });
        self.ipc.set_kill_request(is_stuck);
    }
}
