//! `dwcp stats placement`: the outcomes of deadlines, and the allocator's weights and caps.
use dwcp_api::PlacementStats;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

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
        ("ranking", plain(&stats.source)),
        ("deadlines met", format!("{} of {}", counts.met, counts.met + counts.missed)),
        ("promises kept", kept),
        ("deadlines at risk", stats.at_risk.to_string()),
        (
            "gain over fair sharing",
            or_none(stats.optimization_ratio.map(|gain| format!("{:.1} %", 100.0 * gain))),
        ),
        ("common bottleneck", or_none((!peers.is_empty()).then(|| plain(&peers.join(", "))))),
    ] {
        summary.row([name.to_owned(), value]);
    }
    if stats.transfers.is_empty() {
        return summary.render();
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
    summary.render() + "\n" + &table.render()
}
