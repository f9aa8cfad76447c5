//! `dwcp stats deadlines`: the outcomes of deadlines and placements, and the allocator's weights and caps, and what yields.
use dwcp_api::{CopyStats, PlacementCounts, PlacementStats, YieldingWork};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::{deadline, units};

pub(super) async fn run(context: &Context) -> Result<Code, CliError> {
    let stats = context.client()?.placement_stats().await?;
    if context.json {
        output::json(&stats)?;
    } else {
        output::result(&render(&stats))?;
    }
    Ok(Code::Ok)
}

fn render(stats: &PlacementStats) -> String {
    let or_none = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let (counts, peers) = (&stats.deadlines, &stats.shared_bottleneck);
    let kept = format!("{} of {}", counts.promises_kept, counts.promises_kept + counts.promises_broken);
    let mut summary = Table::new(&[("ALLOCATOR", Align::Left), ("VALUE", Align::Right)]);
    for (name, value) in [
        ("mode", plain(&stats.mode)),
        ("yielding decided by", plain(&stats.source)),
        ("deadlines met", format!("{} of {}", counts.met, counts.met + counts.missed)),
        ("promises kept", kept),
        ("deadlines at risk", stats.at_risk.to_string()),
        (
            "gain over fair sharing",
            or_none(stats.optimization_ratio.map(|gain| format!("{:.1} %", 100.0 * gain))),
        ),
        ("common bottleneck", or_none((!peers.is_empty()).then(|| plain(&peers.join(", "))))),
        (
            "busy neighbours",
            or_none((!stats.neighbours.is_empty()).then(|| plain(&stats.neighbours.join(", ")))),
        ),
    ] {
        summary.row([name.to_owned(), value]);
    }
    let summary = summary.render() + &copies(&stats.copies);
    if stats.transfers.is_empty() {
        return summary + &yielding(stats);
    }
    let mut table = Table::new(&[
        ("ID", Align::Right),
        ("PEER", Align::Left),
        ("WEIGHT", Align::Right),
        ("CAP", Align::Right),
    ]);
    for transfer in &stats.transfers {
        table.row([
            transfer.id.to_string(),
            plain(&transfer.peer),
            or_none(transfer.weight.map(|weight| weight.to_string())),
            or_none(transfer.cap_bytes_per_s.map(units::rate)),
        ]);
    }
    summary + "\n" + &table.render() + &yielding(stats)
}

fn yielding(stats: &PlacementStats) -> String {
    let line = |work: &YieldingWork| {
        format!("{} {} yields to {}\n", plain(&work.kind), work.id, deadline::yields(&work.yields))
    };
    let lines: String = stats.yielding.iter().map(line).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// Empty on a node that has nothing to do with data sets.
fn copies(stats: &CopyStats) -> String {
    if *stats == CopyStats::default() {
        return String::new();
    }
    let PlacementCounts { placed, late, refused, failed } = stats.placements;
    let mut table = Table::new(&[("DATA SETS", Align::Left), ("VALUE", Align::Right)]);
    for (name, value) in [
        ("in the cluster", stats.datasets.to_string()),
        ("unavailable", stats.datasets_unavailable.to_string()),
        ("missing copies", stats.copies_missing.to_string()),
        ("placed on the first choice", format!("{placed} of {}", placed + late + refused + failed)),
        (
            "this node's pool",
            format!("{} of {}", units::bytes(stats.pool_used_bytes), units::bytes(stats.pool_size_bytes)),
        ),
    ] {
        table.row([name.to_owned(), value]);
    }
    format!("\n{}", table.render())
}
