//! The `step` case: a new node sends one file over a steady link, whose rate halves after half a minute. It measures the
//! width of the ETA's interval before that step, and the ETA's error after it.
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_wan::Spec;
use serde_json::{Value, json};

use crate::network::{Measured, Network, Topology, concurrently, elapsed_s, is_done, mbit_per_s, verify};
use crate::scores::Sample;

/// One RTT.
pub(crate) struct Row {
    pub(crate) label: String,
    rtt_ms: u64,
}

/// Both are fractions of the time left.
struct Accuracy {
    width: f64,
    error: f64,
}

pub(crate) fn rows() -> Vec<Row> {
    [40, 2].map(|rtt_ms| Row { label: format!("step {rtt_ms}ms"), rtt_ms }).into()
}

pub(crate) fn run(scratch: &Scratch, rows: &[Row]) -> Result<()> {
    let mbit_per_s = mbit_per_s();
    println!("step: {mbit_per_s} Mbit/s for {} s, and then half of that", STEP.as_secs());
    let source = scratch.file("step", SIZE_S * mbit_per_s * 125_000)?;
    let measured = concurrently(rows, |index, row| {
        // The trace is so long that its mean is the rate after the step.
        let trace = format!("0 2\n{} 1\n1000000 1\n", STEP.as_secs()).parse()?;
        let constant: Spec = format!("rate={}kbit,delay={}ms", mbit_per_s * 500, row.rtt_ms / 2).parse()?;
        let topology = Topology {
            home: scratch.fresh(&format!("step-{index}"))?,
            uplink: &Spec { trace: Some(trace), ..constant },
            sender_settings: &Value::Null,
            peers: &["peer"],
        };
        let step = Instant::now() + STEP;
        topology.run(|network| send(network, &source, step)).context(row.label.clone())
    })?;
    println!("{:<12} {:>22} {:>26}", "", "width after 20 s", "error 10 s after the step");
    let mut json = serde_json::Map::new();
    for (row, Measured { result: Accuracy { width, error }, void }) in rows.iter().zip(&measured) {
        println!("{:<12} {width:>22.3} {error:>26.3} {}", row.label, void.as_deref().unwrap_or_default());
        json.insert(row.label.clone(), json!({ "width": width, "error": error, "void": void }));
    }
    println!("both are relative to the time left; load {}", load());
    println!("{}", json!({ "bench": "learning step", "rows": json }));
    let holds =
        |row: &Measured<Accuracy>| row.void.is_some() || row.result.width.max(row.result.error) <= FLOOR;
    ensure!(measured.iter().all(holds), "a figure is above the floor of {FLOOR}");
    Ok(())
}

fn send(network: &Network, source: &Path, step: Instant) -> Result<Accuracy> {
    let peer = &network.peers[0];
    let id = network.sender.submit(peer.name, source, 0)?;
    sleep(STEADY);
    let steady = network.sender.transfer(id)?;
    ensure!(Instant::now() < step, "the nodes took too long to start");
    sleep((step + AFTER_STEP).saturating_duration_since(Instant::now()));
    let halved = network.sender.transfer(id)?;
    let duration_s = loop {
        ensure!(step.elapsed() < TRANSFER_TIMEOUT, "the transfer took more than {TRANSFER_TIMEOUT:?}");
        sleep(Duration::from_millis(500));
        let transfer = network.sender.transfer(id)?;
        if is_done(&transfer)? {
            break elapsed_s(&transfer)?;
        }
    };
    verify(peer, source)?;
    let true_s = duration_s - elapsed_s(&halved)?;
    // The first ETA cannot foresee the step, so its width is compared with its own median.
    let steady = Sample::new(&steady, 0.0).eta.context("no ETA on the steady link")?;
    let halved = Sample::new(&halved, true_s).eta.context("no ETA after the step")?;
    Ok(Accuracy {
        width: (steady.high_s - steady.low_s) / steady.median_s,
        error: (halved.median_s - true_s).abs() / true_s,
    })
}

/// The size of the file, in seconds at the first rate.
const SIZE_S: u64 = 70;
const STEADY: Duration = Duration::from_secs(20);
/// From the start of the link.
const STEP: Duration = Duration::from_secs(30);
const AFTER_STEP: Duration = Duration::from_secs(10);
const FLOOR: f64 = 0.15;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
