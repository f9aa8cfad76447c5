//! The `deadline` case: three transfers to two peers share one uplink. Each row runs twice on identical links: once with
//! a deadline on the urgent transfer, and once without, which is fair sharing.
//!
//! The urgent transfer needs about two thirds of the uplink. That is more than its peer's half, so the node must also
//! slow down the transfer to the other peer.
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_wan::Spec;
use serde_json::{Value, json};

use super::network::{Network, Topology, elapsed_s, is_done, mbit_per_s, run_rows, verify};
use super::traces;
use crate::runner::{Runner, Stats, at_most, setting, stat};

/// One of the three transfers.
struct Job {
    name: &'static str,
    peer: usize,
    /// Its size, in seconds at the uplink's rate.
    size_s: u64,
    /// When it is submitted, in seconds after the first.
    start_s: u64,
    is_urgent: bool,
}

/// A transfer that was submitted. Times are seconds after the first submission.
struct Submitted {
    id: u64,
    at_s: f64,
    end_s: Option<f64>,
}

pub(super) fn run(runner: &Runner) -> Result<()> {
    runner.table(
        "Finishing times in seconds after the first submission, and the reported states of the deadline",
    );
    let mbit_per_s = mbit_per_s();
    let bottleneck = |more: &str| format!("rate={mbit_per_s}mbit,{more}").parse::<Spec>();
    let varying = Spec { trace: Some(traces::generated(TRACE_S)?), ..bottleneck("delay=20ms")? };
    let limit = json!({"transport": {"bandwidth_limit": format!("{mbit_per_s}Mbps")}});
    let uplinks = [
        ("clean 40ms", bottleneck("delay=20ms")?, Value::Null),
        ("lossy 150ms", bottleneck("delay=75ms,loss=0.5%")?, Value::Null),
        ("varying 40ms", varying, Value::Null),
        ("configured 40ms", format!("rate={}mbit,delay=20ms", 10 * mbit_per_s).parse()?, limit),
    ];
    let rows = uplinks.iter().flat_map(|(name, uplink, settings)| {
        ["fair", WITH_DEADLINE].map(|sharing| Topology {
            label: format!("deadline {name}, {sharing}"),
            uplink: uplink.clone(),
            sender_settings: settings.clone(),
            peers: &["a", "b"],
        })
    });
    run_rows(runner, rows.collect(), &JOBS.map(|job| job.size_s), |row, build, sources| {
        row.run(build, |network| send_all(network, sources, &row.label))
    })
}

fn send_all(network: &Network, sources: &[PathBuf], label: &str) -> Result<Stats> {
    let start = Instant::now();
    let mut submitted = Vec::new();
    let mut states = Vec::new();
    let mut record_state =
        |transfer: &Value| states.extend(transfer["deadline"]["state"].as_str().map(str::to_owned));
    for (job, source) in JOBS.iter().zip(sources) {
        std::thread::sleep(Duration::from_secs(job.start_s).saturating_sub(start.elapsed()));
        let has_deadline = job.is_urgent && label.ends_with(WITH_DEADLINE);
        let body = if has_deadline { json!({ "deadline": format!("{DUE_IN_S}s") }) } else { json!({}) };
        let at_s = start.elapsed().as_secs_f64();
        let response = network.sender.submit_with(network.peers[job.peer].name, source, body)?;
        submitted.push(Submitted {
            id: response["id"].as_u64().context("no transfer ID")?,
            at_s,
            end_s: None,
        });
        record_state(&response);
    }
    while submitted.iter().any(|job| job.end_s.is_none()) {
        ensure!(start.elapsed() < TIMEOUT, "the transfers took more than {TIMEOUT:?}");
        std::thread::sleep(Duration::from_secs(1));
        for job in submitted.iter_mut().filter(|job| job.end_s.is_none()) {
            let transfer = network.sender.transfer(job.id)?;
            job.end_s = is_done(&transfer)?.then_some(job.at_s + elapsed_s(&transfer)?);
            record_state(&transfer);
            if setting("DWCP_BENCH_SAMPLES", 0) == 1 {
                let placement = network.sender.get_json("/api/v1/dwcp/stats/placement")?;
                let seconds = start.elapsed().as_secs_f64();
                eprintln!(
                    "{}",
                    json!({ "row": label, "seconds": seconds, "transfer": transfer, "placement": placement })
                );
            }
        }
    }
    JOBS.iter().zip(sources).try_for_each(|(job, source)| verify(&network.peers[job.peer], source))?;
    let mut stats = stat("all", submitted.iter().filter_map(|job| job.end_s).fold(0.0, f64::max));
    for (job, times) in JOBS.iter().zip(&submitted) {
        let due = job.is_urgent.then_some(at_most(times.at_s + DUE_IN_S));
        stats = stats.and(job.name, times.end_s.unwrap_or(f64::NAN)).target(due);
    }
    states.dedup();
    Ok(stats.note(states.join(" > ")))
}

/// In the order of submission.
const JOBS: [Job; 3] = [
    Job { name: "bulk-a", peer: 0, size_s: 18, start_s: 0, is_urgent: false },
    Job { name: "bulk-b", peer: 1, size_s: 28, start_s: 0, is_urgent: false },
    Job { name: "urgent-a", peer: 0, size_s: 28, start_s: 5, is_urgent: true },
];
const DUE_IN_S: f64 = 45.0;
/// About the duration of a run, so that the varying link has the same mean as the others.
const TRACE_S: u64 = 80;
const TIMEOUT: Duration = Duration::from_secs(600);

/// The end of the label of a row in which the urgent transfer has a deadline.
const WITH_DEADLINE: &str = "scheduler";
