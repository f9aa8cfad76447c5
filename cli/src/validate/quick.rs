//! `dwcp validate --quick`: seven checks, whose lines scripts compare literally.
use dwcp_api::client::Client;
use dwcp_api::{ComponentState, HealthStatus, ValidationCheck, ValidationStatus};

use super::loopback::{self, Loopback};
use super::metrics::Metrics;
use super::system::System;
use crate::checks::finding::{self, Finding, Known, Outcome, fail, skip};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;

/// Runs the checks. `system` is `None` if the node may be on another host.
pub(super) async fn run(system: Option<&System>, client: &Client) -> Vec<ValidationCheck> {
    let health = client.health().await.map_err(Finding::from);
    let metrics = match &health {
        Ok(_) => client.metrics().await.map(|text| Metrics::parse(&text)).map_err(Finding::from),
        Err(finding) => Err(finding.clone()),
    };
    let value = |name: &str| -> Known<f64> { metrics.as_ref()?.value(name) };
    let api = || match health.as_ref()?.status {
        HealthStatus::Healthy => Ok("the node is healthy".to_owned()),
        status => Err(fail(format!("the node is {}", status.name()), "dwcp status")),
    };
    let enabled = || {
        let disabled = || fail("`enabled` is false", "enable the node in its configuration");
        health.as_ref()?.enabled.then(|| "`enabled` is true".to_owned()).ok_or_else(disabled)
    };
    let compression = || match value("dwcp_hde_compression_ratio")? {
        ratio if ratio.is_nan() => Ok("nothing was compressed in five minutes".to_owned()),
        ratio if ratio > 2.0 => Ok(format!("the ratio is {ratio:.2}")),
        ratio => Err(fail(format!("the ratio is {ratio:.2}, not above 2"), "dwcp compress analyze PATH")),
    };
    // Each node stores baselines as it transfers files. There is no separate synchronization that could be behind.
    let baselines = || match (health.as_ref()?.components.compression, value("dwcp_hde_baselines_synced")?) {
        (ComponentState::Disabled, _) => Ok("disabled".to_owned()),
        (ComponentState::Healthy | ComponentState::Degraded, count) => {
            Ok(format!("{count} baselines are stored"))
        }
        _ => Err(fail("the compression component, which stores the baselines, does not work", "dwcp status")),
    };
    let errors = || match metrics.as_ref()?.fault_percent()? {
        percent if percent < 5.0 => Ok(format!("{percent:.2} % of the transfers failed")),
        percent => {
            Err(fail(format!("{percent:.2} % of the transfers failed"), "dwcp transfers --state failed"))
        }
    };
    let exported = || match metrics.as_ref()?.count("dwcp_") {
        0 => Err(fail("/metrics has no family dwcp_*", "dwcp doctor")),
        count => Ok(format!("{count} metric families start with dwcp_")),
    };
    let outcomes = [
        ("API Health", api()),
        ("DWCP Enabled", enabled()),
        ("AMST Streams", streams(system, client, &metrics).await),
        ("HDE Compression", compression()),
        ("Baseline Sync", baselines()),
        ("Error Rate", errors()),
        ("Prometheus Metrics", exported()),
    ];
    outcomes.into_iter().map(|(name, outcome)| finding::result(name, outcome)).collect()
}

/// An idle node has no lanes, so it must show that it can open one: to a peer, or else to itself.
async fn streams(system: Option<&System>, client: &Client, metrics: &Known<Metrics>) -> Outcome {
    let metrics = metrics.as_ref()?;
    let lanes = metrics.value("dwcp_amst_active_streams")?;
    if lanes > 0.0 {
        return Ok(format!("{lanes} lanes are open"));
    }
    if metrics.value("dwcp_transport_backlogged")? > 0.0 {
        return Err(fail("transfers are in progress, but no lane is open", "dwcp peers"));
    }
    let mut peers = client.peers().await?.peers;
    peers.retain(|peer| peer.address.is_some() && peer.name != loopback::NAME);
    let mut outcome = None;
    for peer in peers.iter().take(PEERS_MAX) {
        if outcome.insert(loopback::ping(client, &peer.name).await).is_ok() {
            break;
        }
    }
    match (outcome, system) {
        (Some(outcome), _) => outcome,
        (None, Some(system)) => Loopback::echo(system, client).await,
        (None, None) => Err(skip("the node is idle and has no peer to connect to", finding::SUDO)),
    }
}

/// Prints the seven lines on stdout, and the reasons for failures on stderr.
pub(super) fn print(context: &Context, checks: &[ValidationCheck]) -> Result<Code, CliError> {
    let passed = checks.iter().all(|check| check.status == ValidationStatus::Pass);
    if context.json {
        output::json(
            &serde_json::json!({"schema": "dwcp.quick-validation/1", "passed": passed, "checks": checks}),
        )?;
    } else {
        output::result(&lines(checks))?;
    }
    for ValidationCheck { id, evidence, fix, .. } in checks {
        match fix {
            Some(fix) => context.note(&format!("{id}: {evidence} → {fix}")),
            None if context.verbose => context.note(&format!("{id}: {evidence}")),
            None => {}
        }
    }
    Ok(if passed { Code::Ok } else { Code::General })
}

pub(super) fn lines(checks: &[ValidationCheck]) -> String {
    let line = |check: &ValidationCheck| match check.status {
        ValidationStatus::Pass => format!("✓ {}: PASSED\n", check.id),
        ValidationStatus::Fail => format!("✗ {}: FAILED\n", check.id),
        ValidationStatus::Skip => format!("✗ {}: SKIPPED\n", check.id),
    };
    checks.iter().map(line).collect()
}

/// The number of peers that are tried.
const PEERS_MAX: usize = 3;
