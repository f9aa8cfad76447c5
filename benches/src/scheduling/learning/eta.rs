//! The `eta` case: a new node sends files one after another over a link that follows a trace. Each transfer's ETA is
//! sampled while it runs, and compared with the time that the transfer then took.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_wan::Spec;
use serde_json::{Value, json};

use crate::network::{Measured, Network, Topology, concurrently, elapsed_s, is_done, mbit_per_s, verify};
use crate::scores::{Sample, Scores};
use crate::traces::{self, NamedTrace};

/// One trace with one configuration of the predictor.
pub(crate) struct Row {
    pub(crate) label: String,
    trace: NamedTrace,
    settings: Value,
}

/// The samples of a series of transfers.
#[derive(Default)]
struct Series {
    transfers: usize,
    samples: Vec<Sample>,
}

pub(crate) fn rows() -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for trace in traces::configured(seconds())? {
        for (name, settings) in predictors() {
            rows.push(Row { label: format!("eta {} {name}", trace.name), trace: trace.clone(), settings });
        }
    }
    Ok(rows)
}

pub(crate) fn run(scratch: &Scratch, rows: &[Row]) -> Result<()> {
    let mbit_per_s = mbit_per_s();
    println!("eta: {} s of transfers over a mean of {mbit_per_s} Mbit/s, {RTT_MS} ms RTT", seconds());
    for same_trace in rows.chunk_by(|a, b| a.trace.name == b.trace.name) {
        let NamedTrace { name, origin, trace } = &same_trace[0].trace;
        let (mean, variation) = (trace.mean_bits_per_s() as f64 / 1e6, trace.coefficient_of_variation());
        println!(
            "{name}: {origin}; mean {mean:.2} Mbit/s before scaling, coefficient of variation {variation:.2}"
        );
    }
    let file = |size_s: &u64| scratch.file(&format!("eta-{size_s}"), size_s * mbit_per_s * 125_000);
    let sources = SIZES_S.iter().map(file).collect::<Result<Vec<_>>>()?;
    let measured = concurrently(rows, |index, row| {
        let constant: Spec = format!("rate={mbit_per_s}mbit,delay={}ms", RTT_MS / 2).parse()?;
        let topology = Topology {
            home: scratch.fresh(&format!("row-{index}"))?,
            uplink: &Spec { trace: Some(row.trace.trace.clone()), ..constant },
            sender_settings: &row.settings,
            peers: &["peer"],
        };
        topology.run(|network| send_series(network, &sources, &row.label)).context(row.label.clone())
    })?;
    print(rows, &measured);
    let has_etas = |row: &Measured<Series>| row.result.samples.iter().any(|sample| sample.eta.is_some());
    ensure!(measured.iter().all(has_etas), "a node gave no ETA");
    Ok(())
}

/// Starts transfers until the time is over. The last one is completed.
fn send_series(network: &Network, sources: &[PathBuf], label: &str) -> Result<Series> {
    let (start, mut series) = (Instant::now(), Series::default());
    for source in sources.iter().cycle().take_while(|_| start.elapsed().as_secs() < seconds()) {
        series.samples.extend(send(network, source, label)?);
        series.transfers += 1;
    }
    Ok(series)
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

fn print(rows: &[Row], measured: &[Measured<Series>]) {
    println!("{:<73} {:^13} {:^13}", "", "eta", "eta_seconds");
    println!(
        "{:<26} {:>9} {:>7} {:>7} {:>6} {:>6} {:>6} {:>6} {:>6} {:>6} {:>6}",
        "", "transfers", "samples", "has ETA", "inside", "late", "width", "WAPE", "median", "WAPE", "median"
    );
    let mut json = serde_json::Map::new();
    let mut all = Series::default();
    for (row, Measured { result, void }) in rows.iter().zip(measured) {
        json.insert(row.label.clone(), print_row(&row.label, result, void.as_deref()));
        all.transfers += result.transfers;
        all.samples.extend(&result.samples);
    }
    json.insert("all".to_owned(), print_row("all", &all, None));
    println!("width and errors are relative to the true remaining time; load {}", load());
    println!("{}", json!({ "bench": "learning eta", "rows": json }));
}

fn print_row(label: &str, series: &Series, void: Option<&str>) -> Value {
    let Scores { available, coverage, late, width, eta, simple } = Scores::new(&series.samples);
    let (transfers, samples) = (series.transfers, series.samples.len());
    let scores = [coverage, late, width, eta.wape, eta.median, simple.wape, simple.median];
    let scores = scores.map(|score| format!(" {score:>6.3}")).concat();
    println!("{label:<26} {transfers:>9} {samples:>7} {available:>7.3}{scores} {}", void.unwrap_or_default());
    json!({
        "transfers": transfers, "samples": samples, "available": available, "coverage": coverage, "late": late,
        "width": width, "wape": eta.wape, "median_error": eta.median, "eta_seconds_wape": simple.wape,
        "eta_seconds_median_error": simple.median, "void": void,
    })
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
