//! The `eta` case: a new node sends files one after another over a link that follows a trace. Each transfer's ETA is
//! sampled while it runs, and compared with the time that the transfer then took.
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_wan::Spec;
use serde_json::{Value, json};

use super::network::{Network, Topology, elapsed_s, is_done, mbit_per_s, run_rows, verify};
use super::scores::{Sample, Scores};
use super::traces::{self, NamedTrace};
use crate::runner::{Runner, Stats, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    runner.table("ETAs; the width and the errors are relative to the true remaining time");
    let constant: Spec = format!("rate={}mbit,delay={}ms", mbit_per_s(), RTT_MS / 2).parse()?;
    let mut rows = Vec::new();
    for NamedTrace { name, origin, trace } in traces::configured(seconds())? {
        let mean = trace.mean_bits_per_s() as f64 / 1e6;
        let variation = trace.coefficient_of_variation();
        eprintln!(
            "{name}: {origin}; mean {mean:.2} Mbit/s before scaling, coefficient of variation {variation:.2}"
        );
        for (predictor, sender_settings) in predictors() {
            let uplink = Spec { trace: Some(trace.clone()), ..constant.clone() };
            rows.push(Topology {
                label: format!("eta {name} {predictor}"),
                uplink,
                sender_settings,
                peers: &["peer"],
            });
        }
    }
    let all = Mutex::new(Vec::new());
    run_rows(runner, rows, &SIZES_S, |row, build, sources| {
        row.run(build, |network| {
            // Transfers start until the time is over. The last one is completed.
            let started = Instant::now();
            let series = sources.iter().cycle().take_while(|_| started.elapsed().as_secs() < seconds());
            let transfers =
                series.map(|source| send(network, source, &row.label)).collect::<Result<Vec<_>>>()?;
            ensure!(transfers.iter().flatten().any(|sample| sample.eta.is_some()), "the node gave no ETA");
            if !build.is_release {
                all.lock().expect("no thread panics with the lock").extend(transfers.clone());
            }
            Ok(score(&transfers))
        })
    })?;
    let all = all.into_inner()?;
    if !all.is_empty() {
        runner.record("all", score(&all));
    }
    Ok(())
}

fn send(network: &Network, source: &Path, label: &str) -> Result<Vec<Sample>> {
    let (start, peer) = (Instant::now(), &network.peers[0]);
    let id = network.sender.submit(peer.name, source, 0)?;
    let mut responses = Vec::new();
    let duration_s = loop {
        ensure!(start.elapsed() < TRANSFER_TIMEOUT, "a transfer took more than {TRANSFER_TIMEOUT:?}");
        std::thread::sleep(SAMPLE_INTERVAL);
        let transfer = network.sender.transfer(id)?;
        if is_done(&transfer)? {
            break elapsed_s(&transfer)?;
        }
        responses.push(transfer);
    };
    verify(peer, source)?;
    let mut samples = Vec::new();
    for transfer in responses.iter().filter(|transfer| transfer["state"] == "running") {
        let true_s = duration_s - elapsed_s(transfer)?;
        if setting("DWCP_BENCH_SAMPLES", 0) == 1 {
            eprintln!("{}", json!({ "row": label, "true_seconds": true_s, "transfer": transfer }));
        }
        samples.push(Sample::new(transfer, true_s));
    }
    Ok(samples)
}

fn score(transfers: &[Vec<Sample>]) -> Stats {
    let samples = transfers.concat();
    let Scores { available, coverage, late, width, eta, simple } = Scores::new(&samples);
    stat("WAPE", eta.wape)
        .and("median error", eta.median)
        .and("has ETA", available)
        .and("inside", coverage)
        .and("late", late)
        .and("width", width)
        .and("`eta_seconds`: WAPE", simple.wape)
        .and("`eta_seconds`: median error", simple.median)
        .and("transfers", transfers.len() as f64)
        .and("samples", samples.len() as f64)
}

fn seconds() -> u64 {
    setting("DWCP_BENCH_SECONDS", 170).max(1)
}

/// With the default bins of 30 s, a new node's ETAs rest on the last seconds alone for the first five minutes.
fn predictors() -> [(&'static str, Value); 2] {
    let short_bins = json!({"prediction": {"update_interval": "2s", "prediction_horizon": "20s"}});
    [("default", Value::Null), ("short-bins", short_bins)]
}

const RTT_MS: u64 = 40;
/// The sizes of the files, in seconds at the link's mean rate.
const SIZES_S: [u64; 3] = [10, 30, 20];
/// This is not a divisor of the second in which the node refreshes its ETAs, so the samples see ETAs of every age.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(700);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
