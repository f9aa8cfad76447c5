//! Checks H1 to H7: both daemons run, the database is intact, the probes succeed, and nothing has crashed.
use std::time::Duration;

use super::each_daemon;
use crate::checks::finding::{Known, Outcome, all, fail};
use crate::checks::{self, Check};
use crate::units;
use crate::validate::daemon::{Daemon, Process};
use crate::validate::facts::Facts;

pub(in crate::validate) fn dataplane(facts: &Facts<'_>) -> Outcome {
    let attached = || checks::node::dataplane(facts.status.as_ref()?).outcome();
    all([attached(), running(&facts.daemons[1])])
}

pub(in crate::validate) fn control(facts: &Facts<'_>) -> Outcome {
    if let Some(error) = &facts.control_error {
        return Err(fail(error, "systemctl start dwcp, or dwcp server"));
    }
    running(&facts.daemons[0])
}

/// A unit of `Type=notify` is running only after its daemon has sent `READY=1`.
fn running(daemon: &Daemon) -> Outcome {
    let Some(unit) = &daemon.unit else {
        return Ok(format!("{} runs as process {}", daemon.name, daemon.process.as_ref()?.pid));
    };
    let (unit, name) = (unit.as_ref()?, daemon.unit_name);
    match (unit.text("ActiveState"), unit.text("SubState")) {
        ("active", "running") => Ok(format!("{name} is active and has reported readiness")),
        (state, detail) => {
            Err(fail(format!("{name} is {state} ({detail})"), format!("systemctl status {name}")))
        }
    }
}

pub(in crate::validate) fn store(facts: &Facts<'_>) -> Outcome {
    let store = facts.store.as_ref()?;
    match &store.error {
        Some(error) => Err(fail(error, "see `dwcp status`; if the database is damaged, restore a backup")),
        None => Ok(format!(
            "a copy with {} passed the integrity check",
            units::count(store.transfers, "transfer", "transfers")
        )),
    }
}

pub(in crate::validate) fn health(facts: &Facts<'_>) -> Outcome {
    let check = checks::node::health(facts.health.as_ref()?, None);
    Check { evidence: format!("the node is {}", check.evidence), ..check }.outcome()
}

pub(in crate::validate) fn ready(facts: &Facts<'_>) -> Outcome {
    let ready = facts.ready.as_ref()?;
    if !ready.ready {
        return Err(fail(ready.reasons.join("; "), "dwcp doctor"));
    }
    Ok("the node accepts transfers".to_owned())
}

pub(in crate::validate) fn metrics(facts: &Facts<'_>) -> Outcome {
    if facts.config.as_ref().is_ok_and(|config| !config.monitoring.prometheus_enabled) {
        return Err(fail("metrics are turned off", "set monitoring.prometheus_enabled, and restart control"));
    }
    let metrics = facts.metrics.as_ref()?;
    // This command reads the metrics over the API's socket, but Prometheus uses the port.
    if metrics.first_value("dwcp_metrics_listener_up") == Some(0.0) {
        let fix = "free the port, or set monitoring.metrics_port to another port or to 0 and restart control";
        return Err(fail("control cannot listen on monitoring.metrics_port", fix));
    }
    Ok(format!("it serves {} metric families", metrics.count("")))
}

pub(in crate::validate) fn restarts(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let age = daemon.age(facts.system)?;
        let (name, shown) = (daemon.name, units::seconds(age.as_secs()));
        if age < QUIET_PERIOD && was_restarted(facts, daemon)? {
            let fix = "find the cause in the log, fix it, and restart the node or wait 15 minutes";
            return Err(fail(format!("{name} was restarted automatically {shown} ago"), fix));
        }
        Ok(format!("{name} has run for {shown}"))
    })
}

/// Whether the service manager started the current process because its predecessor had ended.
fn was_restarted(facts: &Facts<'_>, daemon: &Daemon) -> Known<bool> {
    if let Some(unit) = &daemon.unit {
        return Ok(unit.as_ref()?.number("NRestarts") != Some(0));
    }
    // `dwcp server` keeps no count, but it starts both daemons together, right after its own start.
    let process = daemon.process.as_ref()?;
    let supervisor = Process::read(facts.system, Some(process.parent), "dwcp");
    let mut daemons = facts.daemons.iter().flat_map(|daemon| &daemon.process);
    let dataplane = &facts.status.as_ref()?.dataplane;
    Ok(daemons.any(|other| process.started > other.started + START_GAP_MAX)
        || supervisor.is_ok_and(|supervisor| process.started > supervisor.started + START_DELAY_MAX)
        || (dataplane.pid == Some(process.pid) && dataplane.restarts > 0))
}

const QUIET_PERIOD: Duration = Duration::from_secs(15 * 60);
const START_GAP_MAX: Duration = Duration::from_secs(2);
const START_DELAY_MAX: Duration = Duration::from_secs(60);
