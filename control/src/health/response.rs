//! Renders the result of a health check as the fixed-length `/health` response.
use std::time::Duration;

use dwcp_api::{ComponentHealth, ComponentState, Components, Health, HealthStatus};
use dwcp_resilience::{Component, Overall};

use super::evaluate::Evaluation;
use crate::util::ToPolicy;

impl Evaluation {
    fn state(&self, wanted: Component) -> (ComponentState, Option<String>) {
        let found = self.reports.iter().find(|(component, ..)| *component == wanted);
        found.map_or((ComponentState::Disabled, None), |(_, state, detail)| {
            (*state, detail.as_deref().map(|text| truncate(text, DETAIL_BYTES_MAX)))
        })
    }

    /// The reason for bad health, in full.
    pub(super) fn reason(&self) -> Option<String> {
        let failed = self.reports.iter().find(|(_, state, _)| *state == ComponentState::Unhealthy);
        let mut degraded = self.reports.iter().filter(|(_, state, _)| !state.policy().is_fine());
        match (self.overall, failed) {
            (Overall::Unhealthy, Some((component, _, detail))) => {
                Some(format!("{} failed: {}", component.name(), detail.as_deref().unwrap_or("")))
            }
            (Overall::Unhealthy, None) => Some("the circuit breaker is open".into()),
            // Report the first degraded component's reason. Control comes first, because it has no entry in
            // `components`.
            (Overall::Degraded | Overall::Healthy, _) => degraded.find_map(|(_, _, detail)| detail.clone()),
        }
    }

    pub(super) fn document(&self, version: &str, enabled: bool, uptime: Duration) -> Health {
        let long = |component| {
            let (status, detail) = self.state(component);
            ComponentHealth { status, detail }
        };
        let bad = |state: ComponentState| !state.policy().is_fine();
        let unhealthy: Vec<String> = self
            .reports
            .iter()
            .filter(|(_, state, _)| bad(*state))
            .map(|(component, ..)| component.name().into())
            .collect();
        let error = self.reason().map(|reason| truncate(&reason, DETAIL_BYTES_MAX));
        Health {
            status: match self.overall {
                Overall::Healthy => HealthStatus::Healthy,
                Overall::Degraded => HealthStatus::Degraded,
                Overall::Unhealthy => HealthStatus::Unhealthy,
            },
            version: truncate(version, 64),
            build_version: env!("CARGO_PKG_VERSION").into(),
            enabled,
            uptime_seconds: uptime.as_secs(),
            components_healthy: unhealthy.is_empty(),
            unhealthy_components: unhealthy,
            recovery_in_progress: self
                .reports
                .iter()
                .any(|(_, state, _)| *state == ComponentState::Recovering),
            circuit_breaker: self.breaker,
            components: Components {
                transport: self.state(Component::Transport).0,
                compression: self.state(Component::Compression).0,
                circuit_breaker: self.breaker,
                amst_transport: long(Component::Transport),
                hde_compression: long(Component::Compression),
                pba_prediction: long(Component::Prediction),
                ass_sync: long(Component::Sync),
                acp_consensus: long(Component::Consensus),
                itp_placement: long(Component::Placement),
            },
            error,
            parts: None,
            recent_errors: None,
            configuration: None,
            performance: None,
        }
    }
}

/// Pads the body to a fixed length, because probes such as `ab` count a response of a different length as a failure.
pub(super) fn padded(health: &Health) -> Vec<u8> {
    let mut body = serde_json::to_vec(health).unwrap_or_else(|_| b"{}".to_vec());
    // All strings are truncated so that the body fits. If it still does not, send it in full.
    body.resize(body.len().max(HEALTH_BYTES - 1), b' ');
    body.push(b'\n');
    body
}

/// Truncates `text` and replaces the characters that JSON would escape, so that its encoded length is bounded.
fn truncate(text: &str, bytes_max: usize) -> String {
    let plain: String = text
        .chars()
        .map(|c| match c {
            '"' => '\'',
            '\\' => '/',
            c if c.is_control() => ' ',
            c => c,
        })
        .collect();
    if plain.len() <= bytes_max {
        return plain;
    }
    format!("{}…", &plain[..plain.floor_char_boundary(bytes_max)])
}

/// Length of the `/health` body: a multiple of 512 that fits the longest response.
const HEALTH_BYTES: usize = 2560;
const DETAIL_BYTES_MAX: usize = 160;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degraded_node_reports_the_reason() {
        let report = |component, state, detail: Option<&str>| (component, state, detail.map(str::to_owned));
        let evaluation = Evaluation {
            overall: Overall::Degraded,
            breaker: dwcp_api::BreakerState::Closed,
            reports: vec![
                report(Component::Control, ComponentState::Healthy, None),
                report(Component::Sync, ComponentState::Disabled, Some("not in a cluster")),
                report(Component::Consensus, ComponentState::Degraded, Some("port 7000 is taken")),
            ],
            is_draining: false,
            membership_error: None,
            parts: Vec::new(),
        };
        let health = evaluation.document("1", true, Duration::ZERO);
        assert_eq!(health.error.as_deref(), Some("port 7000 is taken"));
    }

    #[test]
    fn longest_response_fits() {
        for text in ["\u{1}", "\"", "x", "\\", "ä"] {
            let detail = Some(text.repeat(5000));
            let report = |component| (component, ComponentState::Recovering, detail.clone());
            let evaluation = Evaluation {
                overall: Overall::Unhealthy,
                breaker: dwcp_api::BreakerState::HalfOpen,
                reports: Component::ALL.map(report).to_vec(),
                is_draining: false,
                membership_error: None,
                parts: Vec::new(),
            };
            let mut long = evaluation.document(&"9".repeat(500), true, Duration::from_secs(u64::MAX));
            long.error = Some(truncate(&text.repeat(5000), DETAIL_BYTES_MAX));
            assert_eq!(padded(&long).len(), HEALTH_BYTES);
        }
        assert_eq!(crate::health::HealthSnapshot::starting().body.len(), HEALTH_BYTES);
    }
}
