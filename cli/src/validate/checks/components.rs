//! Checks C1 to C7: the six components are healthy and report metrics, and no error was logged recently.
use std::time::SystemTime;

use dwcp_api::{ComponentState, Timestamp};

use super::logs::{self, Line};
use crate::checks::finding::{Outcome, fail};
use crate::validate::facts::Facts;

pub(in crate::validate) fn component(facts: &Facts<'_>, id: &str) -> Outcome {
    let (list, metrics) = (facts.components.as_ref()?, facts.metrics.as_ref()?);
    let component = list.components.iter().find(|component| component.id == id);
    let component =
        component.ok_or_else(|| fail(format!("the node lists no component {id}"), "upgrade the node"))?;
    let detail = component.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
    let state = format!("{:?}", component.state).to_lowercase();
    if ![ComponentState::Healthy, ComponentState::Disabled].contains(&component.state) {
        return Err(fail(format!("it is {state}{detail}"), "dwcp status"));
    }
    let series = format!("dwcp_component_health{{component=\"{id}\"}}");
    if metrics.value(&series)? != 1.0 {
        return Err(fail(format!("{series} is not 1"), "dwcp status"));
    }
    match metrics.count(&format!("dwcp_{id}_")) {
        0 => Err(fail(format!("/metrics has no family dwcp_{id}_*"), "upgrade the node")),
        families => Ok(format!("it is {state} and has {families} metric families")),
    }
}

pub(in crate::validate) fn logged_errors(facts: &Facts<'_>) -> Outcome {
    let (source, mut lines): (&str, Vec<Line>) = match logs::files(facts) {
        Ok(files) => ("the log files", files.iter().flat_map(|file| logs::lines(&file.text)).collect()),
        Err(_) if facts.is_packaged() => ("the journal", logs::lines(&logs::journal(facts)?).collect()),
        // Without a log file, `dwcp server` does not store the dataplane's log.
        Err(_) => ("control's log", Vec::new()),
    };
    // The other sources may lack control's lines, for example if the disk is full.
    lines.extend(facts.log.as_ref()?.iter().cloned().map(|event| Line {
        timestamp: event.timestamp,
        level: event.level,
        component: event.component,
        message: event.message,
    }));
    let since_ms = Timestamp::from(SystemTime::now()).unix_ms().saturating_sub(PERIOD_MS);
    let errors = lines.iter().filter(|line| line.level == "error" && line.timestamp.unix_ms() >= since_ms);
    match errors.max_by_key(|line| line.timestamp.unix_ms()) {
        Some(Line { timestamp, component, message, .. }) => Err(fail(
            format!("{component} logged an error at {timestamp}: {message}"),
            "fix its cause, and wait five minutes",
        )),
        None => Ok(format!("there is no error in {source}")),
    }
}

const PERIOD_MS: u64 = 5 * 60 * 1000;
