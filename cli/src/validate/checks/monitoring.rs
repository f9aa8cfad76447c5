//! Checks M1 to M7: scraping, metrics, logs, dashboards and alert rules.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dwcp_api::Timestamp;
use serde_json::Value;

use super::logs;
use crate::checks::finding::{Known, Outcome, all, fail, skip};
use crate::checks::shown;
use crate::units;
use crate::validate::facts::Facts;

pub(in crate::validate) fn scraping(facts: &Facts<'_>) -> Outcome {
    let now_ms = Timestamp::from(SystemTime::now()).unix_ms();
    let age_s = facts.installation.as_ref()?.scraped_at.map(|at| now_ms.saturating_sub(at.unix_ms()) / 1000);
    if let Some(age_s) = age_s.filter(|&age_s| age_s <= SCRAPE_AGE_MAX_S) {
        return Ok(format!("Prometheus scraped the node {} ago", units::seconds(age_s)));
    }
    let has_job = |line: &str| {
        let name = line.trim_start_matches([' ', '-']).strip_prefix("job_name:");
        name.is_some_and(|name| name.trim_start_matches([' ', '"', '\'']).starts_with("dwcp"))
    };
    let files = facts.system.list(Path::new("/etc/prometheus"), "ml").unwrap_or_default();
    match files.iter().find(|file| facts.system.tail(file).is_ok_and(|text| text.lines().any(has_job))) {
        Some(file) => Ok(format!("{} has a scrape job for DWCP", shown(file))),
        None => Err(fail(
            "Prometheus has not scraped the node in five minutes, and /etc/prometheus has no job for it",
            "add a scrape job named dwcp for the node's port 9090",
        )),
    }
}

pub(in crate::validate) fn metric_count(facts: &Facts<'_>) -> Outcome {
    let count = facts.metrics.as_ref()?.count("dwcp_");
    let evidence = format!("{count} metric families start with dwcp_");
    if count >= 10 { Ok(evidence) } else { Err(fail(evidence, "upgrade the node")) }
}

pub(in crate::validate) fn journal(facts: &Facts<'_>) -> Outcome {
    let (source, count) = if facts.is_packaged() {
        ("the journal", logs::lines(&logs::journal(facts)?).count())
    } else {
        ("control's log", facts.log.as_ref()?.len())
    };
    if count == 0 {
        let fix = "set monitoring.log_level to info, and let the daemons log to their standard streams";
        return Err(fail(format!("{source} has no entry from the daemons"), fix));
    }
    Ok(format!("{source} has at least {}", units::count(count as u64, "entry", "entries")))
}

pub(in crate::validate) fn log_files(facts: &Facts<'_>) -> Outcome {
    let files = logs::files(facts)?;
    for file in &files {
        if logs::lines(&file.text).count() != file.text.lines().count() {
            let name = shown(&file.path);
            return Err(fail(
                format!("{name} has lines that are not JSON log records"),
                format!("move {name} away"),
            ));
        }
    }
    // An idle node logs nothing, so the files are compared with control's own log instead of the clock.
    let lines = files.iter().flat_map(|file| logs::lines(&file.text));
    let written_ms = lines.map(|line| line.timestamp.unix_ms()).max().unwrap_or(0);
    let logged_ms = facts.log.as_ref()?.last().map_or(0, |event| event.timestamp.unix_ms());
    if written_ms == 0 || written_ms + LOG_DELAY_MAX_MS < logged_ms {
        return Err(fail(
            "the log files lack the node's latest entries",
            "check their permissions and free space",
        ));
    }
    let names: Vec<String> = files.iter().map(|file| shown(&file.path)).collect();
    Ok(format!("{}: valid and up to date", names.join(", ")))
}

pub(in crate::validate) fn dashboards(facts: &Facts<'_>) -> Outcome {
    let (metrics, files) = (facts.metrics.as_ref()?, installed(facts, "grafana", ".json")?);
    all(files.iter().map(|file| {
        let invalid = |reason: String| fail(format!("{}: {reason}", shown(file)), REINSTALL);
        let text = facts.system.tail(file).map_err(|error| invalid(error.to_string()))?;
        let dashboard = serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;
        let mut names = BTreeSet::new();
        queried_metrics(&dashboard, &mut names);
        let missing: Vec<&str> = names.iter().copied().filter(|name| !metrics.declares(name)).collect();
        match (names.len(), missing.len()) {
            (0, _) => Err(invalid("it queries no DWCP metric".to_owned())),
            (_, 0) => Ok(String::new()),
            _ => Err(invalid(format!("the node has no metric {}", missing.join(", ")))),
        }
    }))?;
    Ok(format!(
        "the node has every metric of {}",
        units::count(files.len() as u64, "dashboard", "dashboards")
    ))
}

/// Collects the node's metric names from every `expr`. Names with a colon are recording rules. serde_json limits the
/// depth of the recursion.
fn queried_metrics<'a>(value: &'a Value, names: &mut BTreeSet<&'a str>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| queried_metrics(item, names)),
        Value::Object(members) => {
            let query = members.get("expr").and_then(Value::as_str).unwrap_or_default();
            // Every second part is a quoted label value.
            let parts = query.split('"').step_by(2);
            let words =
                parts.flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c)));
            names.extend(words.filter(|word| word.starts_with("dwcp_") && !word.contains(':')));
            members.values().for_each(|member| queried_metrics(member, names));
        }
        _ => {}
    }
}

pub(in crate::validate) fn rules(facts: &Facts<'_>) -> Outcome {
    all(installed(facts, "prometheus", ".rules.yml")?.iter().map(|file| {
        match facts.system.runner.run("promtool", &["check", "rules", &file.to_string_lossy()]) {
            Ok(ran) if ran.succeeded => Ok(format!("promtool accepts {}", shown(file))),
            Ok(ran) => Err(fail(ran.output.split_whitespace().collect::<Vec<_>>().join(" "), REINSTALL)),
            Err(error) => {
                Err(skip(format!("promtool: {error}"), "install promtool, which comes with Prometheus"))
            }
        }
    }))
}

/// The installed files of one kind. There is at least one.
fn installed(facts: &Facts<'_>, kind: &str, suffix: &str) -> Known<Vec<PathBuf>> {
    let directories = CONFIG_DIRECTORIES.map(|directory| facts.system.prefix.join(directory).join(kind));
    let mut lists = directories.iter().filter_map(|directory| facts.system.list(directory, suffix).ok());
    let missing = || fail(format!("{} has no file *{suffix}", shown(&directories[0])), REINSTALL);
    lists.find(|files| !files.is_empty()).ok_or_else(missing)
}

pub(in crate::validate) fn required_metrics(facts: &Facts<'_>) -> Outcome {
    let (metrics, required) = (facts.metrics.as_ref()?, REQUIRED_METRICS.split_whitespace());
    let missing: Vec<&str> = required.clone().filter(|name| !metrics.declares(name)).collect();
    if !missing.is_empty() {
        return Err(fail(format!("/metrics lacks {}", missing.join(", ")), "upgrade the node"));
    }
    Ok(format!("all {} are exported", required.count()))
}

/// The metrics that the alerts, dashboards and runbooks of earlier deployments use.
pub(in crate::validate) const REQUIRED_METRICS: &str = "
    dwcp_amst_active_streams dwcp_amst_bytes_sent dwcp_amst_bytes_received dwcp_amst_bytes_sent_total
    dwcp_amst_bytes_received_total dwcp_amst_stream_errors dwcp_amst_stream_errors_total
    dwcp_amst_connection_duration_seconds dwcp_amst_mode_transitions_total dwcp_amst_send_latency_seconds
    dwcp_hde_compression_ratio dwcp_hde_baselines_synced dwcp_hde_delta_encoding_ratio
    dwcp_hde_dictionary_size_bytes dwcp_hde_bytes_original_total dwcp_hde_bytes_compressed_total
    dwcp_hde_delta_hit_rate dwcp_hde_ml_algorithm_usage dwcp_pba_prediction_latency_seconds
    dwcp_pba_prediction_accuracy dwcp_pba_datacenter_predictions_total dwcp_pba_internet_predictions_total
    dwcp_ass_sync_latency_seconds dwcp_requests_total dwcp_errors_total dwcp_latency_seconds dwcp_enabled
    dwcp_config_loaded dwcp_manager_uptime_seconds dwcp_manager_component_healthy
    dwcp_manager_circuit_breaker_state dwcp_manager_circuit_breaker_failures
    dwcp_manager_circuit_breaker_failures_total dwcp_manager_recovery_attempts_total
    dwcp_manager_recovery_success_total dwcp_transport_active_streams dwcp_transport_bytes_sent_total
    dwcp_transport_bytes_received_total dwcp_transport_latency_milliseconds dwcp_v3_rollout_percentage
    dwcp_error_rate dwcp_latency_p99_ms dwcp_throughput_bytes dwcp_compression_ratio dwcp_component_health";
/// Relative to the prefix of an installation, and to the directory of an unpacked release archive.
const CONFIG_DIRECTORIES: [&str; 2] = ["share/doc/dwcp/configs", "doc/configs"];
const REINSTALL: &str = "install the files that come with the node's version";
const SCRAPE_AGE_MAX_S: u64 = 300;
const LOG_DELAY_MAX_MS: u64 = 60_000;
