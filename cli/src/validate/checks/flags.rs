//! Checks F1 to F5: the node has the expected settings, and runs the configuration that is on disk.
use dwcp_api::Mode;

use super::each_daemon;
use crate::checks::finding::{Outcome, fail};
use crate::validate::facts::Facts;

pub(in crate::validate) fn rollout(facts: &Facts<'_>) -> Outcome {
    let percent = facts.metrics.as_ref()?.value("dwcp_v3_rollout_percentage")?;
    let (accepted, text) = match facts.expected.rollout_percentage {
        Some(expected) => (vec![f64::from(expected)], format!("{expected} %")),
        None if facts.status.as_ref()?.environment == "staging" => (vec![0.0], "0 % in staging".to_owned()),
        // Any other value means that a rollout is in progress.
        None => (vec![0.0, 100.0], "0 % or 100 %".to_owned()),
    };
    let evidence = format!("the rollout is at {percent} % (expected: {text})");
    if !accepted.contains(&percent) {
        return Err(fail(
            evidence,
            format!("change the percentage, or accept it with --expect-rollout {percent}"),
        ));
    }
    Ok(evidence)
}

pub(in crate::validate) fn mode(facts: &Facts<'_>) -> Outcome {
    let (mode, expected) =
        (facts.status.as_ref()?.mode.name(), facts.expected.mode.unwrap_or(Mode::Hybrid).name());
    if mode != expected {
        let fix = format!("dwcp config set mode={expected}, or accept it with --expect-mode {mode}");
        return Err(fail(format!("the mode is {mode}, not {expected}"), fix));
    }
    Ok(format!("the mode is {mode}"))
}

/// The evidence has no values of variables, because they may be secret.
pub(in crate::validate) fn environment(facts: &Facts<'_>) -> Outcome {
    let status = facts.status.as_ref()?;
    let name = &status.environment;
    if let Some(expected) =
        facts.expected.environment.map(|expected| expected.name()).filter(|text| text != name)
    {
        let fix = format!("set `environment: {expected}`, and restart control");
        return Err(fail(format!("the environment is {name}, not {expected}"), fix));
    }
    each_daemon(facts, |daemon| {
        let variables = daemon.environment(facts.system)?;
        for (variable, value) in [("DWCP_ENV", name.as_str()), ("DWCP_MODE", status.mode.name())] {
            if variables.get(variable).is_some_and(|set| !set.is_empty() && set != value) {
                let evidence = format!("{variable} of {} contradicts the value in use, {value}", daemon.name);
                return Err(fail(evidence, "correct or unset the variable, and restart the node"));
            }
        }
        let configured = daemon.unit.iter().flatten().flat_map(|unit| unit.environment());
        for (variable, value) in configured.filter(|(variable, _)| is_setting(variable)) {
            if variables.get(&variable).map(|set| set.split_whitespace().next().unwrap_or("")) != Some(&value)
            {
                let evidence =
                    format!("{} sets {variable} differently from its running process", daemon.unit_name);
                return Err(fail(evidence, format!("systemctl restart {}", daemon.unit_name)));
            }
        }
        Ok(format!("the environment is {name}, and the daemons' variables agree with the settings in use"))
    })
}

fn is_setting(variable: &str) -> bool {
    variable.starts_with("DWCP_") || variable == "FEATURE_FLAG_V3_ROLLOUT"
}

pub(in crate::validate) fn warnings(facts: &Facts<'_>) -> Outcome {
    let installation = facts.installation.as_ref()?;
    let problems = [&installation.config_errors[..], &installation.config_warnings].concat();
    if !problems.is_empty() {
        return Err(fail(problems.join("; "), "correct what `dwcp config validate` lists"));
    }
    Ok("the configuration loads without warnings".to_owned())
}

pub(in crate::validate) fn applied(facts: &Facts<'_>) -> Outcome {
    let installation = facts.installation.as_ref()?;
    if installation.disk_hash.as_ref() != Some(&installation.active_hash) {
        let fix = "review `dwcp config diff`, then run `dwcp config reload`";
        return Err(fail("the configuration on disk differs from the active one", fix));
    }
    if !facts.restart_required.is_empty() {
        let evidence = format!("{} changed after the start", facts.restart_required.join(", "));
        return Err(fail(evidence, "restart the node (systemctl restart dwcp)"));
    }
    Ok(format!("the files and the active configuration have the hash {:.12}", installation.active_hash))
}
