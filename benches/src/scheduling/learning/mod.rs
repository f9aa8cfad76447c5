//! `bench learning`: the predictor and the scheduler end to end, with full nodes on emulated links. `eta` scores ETAs on
//! links that follow a trace, `step` on a link whose rate halves, and `deadline` compares the scheduler with fair sharing on a shared uplink. Arguments
//! select the rows whose label contains all of them.
//!
//! The links are slow, so several rows of a case run concurrently, each with its own link and nodes.
mod deadline;
mod eta;
mod network;
mod scores;
mod step;
mod traces;

use anyhow::{Result, ensure};
use dwcp_benches::scratch::Scratch;

fn main() -> Result<()> {
    if let Some(reason) = dwcp_wan::unavailable() {
        println!("bench learning: skipped: {reason}");
        return Ok(());
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    let is_selected = |label: &str| words.iter().all(|word| label.contains(word.as_str()));
    let (mut eta_rows, mut deadline_rows) = (eta::rows()?, deadline::rows()?);
    let labels = eta_rows.iter().map(|row| &row.label).chain(deadline_rows.iter().map(|row| &row.label));
    let mut step_rows = step::rows();
    let labels = labels.chain(step_rows.iter().map(|row| &row.label));
    let labels: Vec<&str> = labels.map(String::as_str).collect();
    ensure!(
        labels.iter().any(|label| is_selected(label)),
        "no row contains all of {words:?}; the rows are:\n  {}",
        labels.join("\n  ")
    );
    eta_rows.retain(|row| is_selected(&row.label));
    deadline_rows.retain(|row| is_selected(&row.label));
    step_rows.retain(|row| is_selected(&row.label));
    if !step_rows.is_empty() {
        step::run(&Scratch::new()?, &step_rows)?;
    }
    if !eta_rows.is_empty() {
        eta::run(&Scratch::new()?, &eta_rows)?;
    }
    if !deadline_rows.is_empty() {
        deadline::run(&Scratch::new()?, &deadline_rows)?;
    }
    Ok(())
}
