//! `bench varying`: DWCP beside one plain TCP connection, on links whose rate or delay changes. A cold transfer, a BBR
//! connection and a CUBIC connection each get the same seconds of their own copy of the link.
//!
//! Arguments select rows by name. `DWCP_LINK_TRACES` names a directory of recordings, each of which adds a row.
//! `DWCP_BENCH_SECONDS` sets the length of a run. The last row is drawn as `docs/benchmarks/varying.svg`.
mod echo;
mod run;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::chart::{self, Timeline};
use dwcp_benches::emulated_link::Congestion;
use dwcp_benches::measure::median;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_ratesim::links::{self, Link};
use run::{Run, START_S, STEP_S, Tool};

fn main() -> Result<()> {
    if let Some(reason) = dwcp_wan::unavailable() {
        println!("bench varying: skipped: {reason}");
        return Ok(());
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    let mut rows = links::recorded()?;
    rows.extend(links::named());
    let names: Vec<&str> = rows.iter().map(|(name, _)| name.as_str()).collect();
    let unknown = words.iter().find(|word| !names.contains(&word.as_str()));
    ensure!(
        unknown.is_none(),
        "no row is called {}; the rows are {}",
        unknown.map_or("", |word| word),
        names.join(", ")
    );
    rows.retain(|(name, _)| words.is_empty() || words.contains(name));
    let seconds = setting("DWCP_BENCH_SECONDS", 30).clamp(3, 600) as f64;
    let scratch = Scratch::new()?;
    println!(
        "{:<12} {:>6} {:>9}   Mbit/s, median RTT and retransmitted part of DWCP, BBR and CUBIC",
        "", "speed", "RTT"
    );
    let mut last = None;
    for (name, link) in &rows {
        let runs = measure(link, seconds, &scratch)?;
        print(name, &runs);
        last = Some((name, link, runs));
    }
    println!(
        "speed is divided by that of the faster connection, and the RTT by BBR's; one run, load {}",
        load()
    );
    let (name, link, runs) = last.context("no row was selected")?;
    chart::publish("varying.svg", &draw(name, link, &runs, seconds)?)
}

/// Runs DWCP, BBR and CUBIC at the same time.
fn measure(link: &Link, seconds: f64, scratch: &Scratch) -> Result<[Run; 3]> {
    let bytes = link.capacity_bytes(START_S, START_S + seconds) * 1.2;
    let source = scratch.file("source", bytes as u64 + (16 << 20))?;
    let tools = [Tool::Dwcp(scratch, &source), Tool::Tcp(Congestion::Bbr), Tool::Tcp(Congestion::Cubic)];
    let [ours, bbr, cubic] = std::thread::scope(|scope| {
        let threads = tools.map(|tool| scope.spawn(move || run::run(link, tool, seconds)));
        threads.map(|thread| thread.join().ok().context("a run has panicked")?)
    });
    Ok([ours?, bbr?, cubic?])
}

fn print(name: &str, runs: &[Run; 3]) {
    let rtt_ms = |run: &Run| median(run.rtts_ms.iter().map(|&(_, rtt_ms)| rtt_ms).collect());
    let [ours, bbr, cubic] = runs;
    let speed = ours.mbit_per_s() / bbr.mbit_per_s().max(cubic.mbit_per_s());
    print!("{name:<12} {speed:>6.2} {:>9.2}", rtt_ms(ours) / rtt_ms(bbr));
    for run in runs {
        print!(" | {:>5.1} {:>4.0} ms {:>4.1} %", run.mbit_per_s(), rtt_ms(run), run.resent * 100.0);
    }
    println!(" {}", runs.iter().find_map(|run| run.void.as_deref()).unwrap_or_default());
}

fn draw(name: &str, link: &Link, [ours, bbr, _]: &[Run; 3], seconds: f64) -> Result<String> {
    let capacity_at =
        |at_s: f64| link.capacity_bytes(START_S + at_s - STEP_S, START_S + at_s) * 8e-6 / STEP_S;
    let capacity = ours.goodput.iter().map(|&(at_s, _)| (at_s, capacity_at(at_s))).collect();
    let timeline = |title: String, lines: Vec<Vec<(f64, f64)>>| {
        let highest = lines.iter().flatten().map(|&(_, value)| value).fold(1.0, f64::max);
        let labels = ["DWCP", "One BBR connection", "Capacity"].map(str::to_owned);
        // The space above the lines is for the legend.
        Timeline { title, top: highest * 1.6, lines: labels.into_iter().zip(lines).collect() }
    };
    let goodput = vec![ours.goodput.clone(), bbr.goodput.clone(), capacity];
    let rtts = vec![ours.rtts_ms.clone(), bbr.rtts_ms.clone()];
    let title = format!("Goodput on the link \"{name}\", Mbit/s");
    chart::timelines(
        seconds,
        &[timeline(title, goodput), timeline("RTT beside the sender, ms".to_owned(), rtts)],
    )
}
