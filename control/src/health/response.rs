//! Renders the result of a health check as the fixed-length `/health` response.
use std::time::Duration;

use dwcp_api::{ComponentHealth, ComponentState, Components, Health, HealthStatus, PartHealth};
use dwcp_resilience::{Component, Overall};

use super::detail::Detail;
use super::evaluate::{Evaluation, Part};
use crate::http::Audience;
use crate::util::ToPolicy;

impl Evaluation {
    fn state(&self, wanted: Component, audience: Audience) -> (ComponentState, Option<String>) {
        let found = self.reports.iter().find(|(component, ..)| *component == wanted);
        found.map_or((ComponentState::Disabled, None), |(_, state, detail)| {
            (*state, detail.as_ref().map(|detail| truncate(detail.text(audience), DETAIL_BYTES_MAX)))
        })
    }

    /// The reason for bad health, in full.
    pub(super) fn reason(&self, audience: Audience) -> Option<String> {
        let text = |detail: &Option<Detail>| detail.as_ref().map(|detail| detail.text(audience).to_owned());
        let failed = self.reports.iter().find(|(_, state, _)| *state == ComponentState::Unhealthy);
        let mut degraded = self.reports.iter().filter(|(_, state, _)| !state.policy().is_fine());
        match (self.overall, failed) {
            (Overall::Unhealthy, Some((component, _, detail))) => {
                Some(format!("{} failed: {}", component.name(), text(detail).unwrap_or_default()))
            }
            (Overall::Unhealthy, None) => Some("the circuit breaker is open".into()),
            // Report the first degraded component's reason. Control comes first, because it has no entry in
            // `components`.
            (Overall::Degraded | Overall::Healthy, _) => degraded.find_map(|(_, _, detail)| text(detail)),
        }
    }

    pub(super) fn parts(&self, audience: Audience) -> Vec<PartHealth> {
        let render = |Part { name, status, detail }: &Part| PartHealth {
            name: name.clone(),
            status: *status,
            detail: detail.as_ref().map(|detail| detail.text(audience).to_owned()),
        };
        self.parts.iter().map(render).collect()
    }

    pub(super) fn document(
        &self,
        version: &str,
        enabled: bool,
        uptime: Duration,
        audience: Audience,
    ) -> Health {
        let long = |component| {
            let (status, detail) = self.state(component, audience);
            ComponentHealth { status, detail }
        };
        let bad = |state: ComponentState| !state.policy().is_fine();
        let unhealthy: Vec<String> = self
            .reports
            .iter()
            .filter(|(_, state, _)| bad(*state))
            .map(|(component, ..)| component.name().into())
            .collect();
        let error = self.reason(audience).map(|reason| truncate(&reason, DETAIL_BYTES_MAX));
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
                transport: self.state(Component::Transport, audience).0,
                compression: self.state(Component::Compression, audience).0,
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
        let report = |component, state, detail: Option<&str>| {
            (component, state, detail.map(|text| Detail::new("kind", text)))
        };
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
        let error = |audience| evaluation.document("1", true, Duration::ZERO, audience).error.unwrap();
        assert_eq!(error(Audience::Reader), "port 7000 is taken");
        assert_eq!(error(Audience::Public), "kind");
    }

    #[test]
    fn longest_response_fits() {
        for text in ["\u{1}", "\"", "x", "\\", "ä"] {
            let detail = Some(Detail::new("kind", text.repeat(5000)));
            let report = |component| (component, ComponentState::Recovering, detail.clone());
            let evaluation = Evaluation {
                overall: Overall::Unhealthy,
                breaker: dwcp_api::BreakerState::HalfOpen,
                reports: Component::ALL.map(report).to_vec(),
                is_draining: false,
                membership_error: None,
                parts: Vec::new(),
            };
            let mut long =
                evaluation.document(&"9".repeat(500), true, Duration::from_secs(u64::MAX), Audience::Reader);
            long.error = Some(truncate(&text.repeat(5000), DETAIL_BYTES_MAX));
            assert_eq!(padded(&long).len(), HEALTH_BYTES);
        }
        assert_eq!(crate::health::HealthSnapshot::starting().full.body.len(), HEALTH_BYTES);
    }
}
