//! The `deadline` case: three transfers to two peers share one uplink. Each row runs twice on identical links: once with
//! a deadline on the urgent transfer, and once without, which is fair sharing.
//!
//! The urgent transfer needs about two thirds of the uplink. That is more than its peer's half, so the node must also
//! slow down the transfer to the other peer.
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_wan::Spec;
use serde_json::{Value, json};

use crate::network::{Measured, Network, Topology, concurrently, elapsed_s, is_done, mbit_per_s, verify};
use crate::traces;

/// One uplink, whose mean rate is [`mbit_per_s`].
pub(crate) struct Row {
    pub(crate) label: String,
    uplink: Spec,
    settings: Value,
}

#[derive(Clone, Copy, PartialEq)]
enum Sharing {
    Fair,
    Scheduler,
}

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

/// Times are seconds after the first submission.
#[derive(Default)]
struct Outcome {
    /// Parallel to [`JOBS`].
    ends_s: Vec<f64>,
    due_s: f64,
    /// Each state that the node reported for the deadline, without repetitions.
    states: Vec<String>,
}

pub(crate) fn rows() -> Result<Vec<Row>> {
    let mbit_per_s = mbit_per_s();
    let row = |name: &str, uplink: Spec, settings: Value| Row {
        label: format!("deadline {name}"),
        uplink,
        settings,
    };
    let bottleneck = |more: &str| format!("rate={mbit_per_s}mbit,{more}").parse::<Spec>();
    let varying = Spec { trace: Some(traces::generated(TRACE_S)?), ..bottleneck("delay=20ms")? };
    let limit = json!({"transport": {"bandwidth_limit": format!("{mbit_per_s}Mbps")}});
    Ok(vec![
        row("clean 40ms", bottleneck("delay=20ms")?, Value::Null),
        row("lossy 150ms", bottleneck("delay=75ms,loss=0.5%")?, Value::Null),
        row("varying 40ms", varying, Value::Null),
        row("configured 40ms", format!("rate={}mbit,delay=20ms", 10 * mbit_per_s).parse()?, limit),
    ])
}

pub(crate) fn run(scratch: &Scratch, rows: &[Row]) -> Result<()> {
    let mbit_per_s = mbit_per_s();
    println!(
        "deadline: an uplink of {mbit_per_s} Mbit/s; the urgent transfer is due {DUE_IN_S} s after its start"
    );
    let file = |job: &Job| scratch.file(job.name, job.size_s * mbit_per_s * 125_000);
    let sources = JOBS.iter().map(file).collect::<Result<Vec<_>>>()?;
    let runs: Vec<(&Row, Sharing)> =
        rows.iter().flat_map(|row| [(row, Sharing::Fair), (row, Sharing::Scheduler)]).collect();
    let measured = concurrently(&runs, |index, &(row, sharing)| {
        let label = sharing.label(row);
        let home = scratch.fresh(&format!("run-{index}"))?;
        let topology =
            Topology { home, uplink: &row.uplink, sender_settings: &row.settings, peers: &["a", "b"] };
        topology.run(|network| send_all(network, &sources, sharing, &label)).context(label)
    })?;
    print(&runs, &measured);
    Ok(())
}

fn send_all(network: &Network, sources: &[PathBuf], sharing: Sharing, label: &str) -> Result<Outcome> {
    let (start, mut outcome, mut submitted) = (Instant::now(), Outcome::default(), Vec::new());
    for (job, source) in JOBS.iter().zip(sources) {
        std::thread::sleep(Duration::from_secs(job.start_s).saturating_sub(start.elapsed()));
        let has_deadline = job.is_urgent && sharing == Sharing::Scheduler;
        let body = if has_deadline { json!({ "deadline": format!("{DUE_IN_S}s") }) } else { json!({}) };
        let at_s = start.elapsed().as_secs_f64();
        let response = network.sender.submit_with(network.peers[job.peer].name, source, body)?;
        submitted.push(Submitted {
            id: response["id"].as_u64().context("no transfer ID")?,
            at_s,
            end_s: None,
        });
        outcome.record_state(&response);
        if job.is_urgent {
            outcome.due_s = at_s + DUE_IN_S;
        }
    }
    while submitted.iter().any(|job| job.end_s.is_none()) {
        ensure!(start.elapsed() < TIMEOUT, "the transfers took more than {TIMEOUT:?}");
        std::thread::sleep(Duration::from_secs(1));
        for job in submitted.iter_mut().filter(|job| job.end_s.is_none()) {
            let transfer = network.sender.transfer(job.id)?;
            job.end_s = is_done(&transfer)?.then_some(job.at_s + elapsed_s(&transfer)?);
            outcome.record_state(&transfer);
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
    outcome.ends_s = submitted.iter().filter_map(|job| job.end_s).collect();
    Ok(outcome)
}

impl Sharing {
    fn label(self, row: &Row) -> String {
        format!("{}, {}", row.label, if self == Self::Fair { "fair" } else { "scheduler" })
    }
}

impl Outcome {
    fn record_state(&mut self, transfer: &Value) {
        self.states.extend(transfer["deadline"]["state"].as_str().map(str::to_owned));
        self.states.dedup();
    }

    fn is_met(&self) -> bool {
        JOBS.iter().zip(&self.ends_s).all(|(job, end_s)| !job.is_urgent || *end_s <= self.due_s)
    }
}

fn print(runs: &[(&Row, Sharing)], measured: &[Measured<Outcome>]) {
    let names = JOBS.map(|job| format!(" {:>8}", job.name)).concat();
    println!("{:<36}{names} {:>8} {:>8} {:>8}  reported states", "", "all", "due", "deadline");
    let mut json = serde_json::Map::new();
    for ((row, sharing), Measured { result: outcome, void }) in runs.iter().zip(measured) {
        let Outcome { ends_s, due_s, states } = outcome;
        let (label, all_s) = (sharing.label(row), ends_s.iter().copied().fold(0.0, f64::max));
        let times: String =
            ends_s.iter().chain([&all_s, due_s]).map(|time_s| format!(" {time_s:>8.1}")).collect();
        let verdict = if outcome.is_met() { "met" } else { "missed" };
        println!(
            "{label:<36}{times} {verdict:>8}  {} {}",
            states.join(" > "),
            void.as_deref().unwrap_or_default()
        );
        let row = json!({
            "ends_s": ends_s, "all_s": all_s, "due_s": due_s, "met": outcome.is_met(), "states": states, "void": void,
        });
        json.insert(label, row);
    }
    println!("finishing times in seconds after the first submission; load {}", load());
    println!("{}", json!({ "bench": "learning deadline", "rows": json }));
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
