//! `dwcp debug`: detailed reports on the node's internals.
mod latency;

use dwcp_api::{KernelEntry, TransportReport};

use crate::arguments::{Debug, TransportMode};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};

pub(super) async fn run(context: &Context, part: &Debug) -> Result<Code, CliError> {
    match part {
        Debug::Ebpf => ebpf(context).await,
        Debug::Transport(wanted) => match wanted.mode {
            TransportMode::Rdma => rdma(context).await,
        },
        Debug::Latency(wanted) => latency::run(context, wanted).await,
        Debug::Consensus => super::cluster::debug(context).await,
    }
}

/// Exits 1 if any part of the eBPF setup differs from the configuration.
async fn ebpf(context: &Context) -> Result<Code, CliError> {
    let report = context.client()?.kernel().await?;
    let has_error = report.entries.iter().any(|entry| entry.kind == "trouble");
    if context.json {
        output::json(&report)?;
    } else {
        output::result(&render(&report.entries))?;
    }
    Ok(if has_error { Code::General } else { Code::Ok })
}

/// Exits 1 if lanes cannot use RDMA.
async fn rdma(context: &Context) -> Result<Code, CliError> {
    let report = context.client()?.rdma().await?;
    if context.json {
        output::json(&report)?;
    } else {
        output::result(&format!("{}\n\n{}", summary(&report), render(&report.entries)))?;
    }
    Ok(if report.usable { Code::Ok } else { Code::General })
}

fn summary(report: &TransportReport) -> String {
    let state = if report.usable { "usable" } else { "not used, lanes are TCP connections" };
    format!("rdma: {state}: {}", plain(&report.why))
}

fn render(entries: &[KernelEntry]) -> String {
    let mut table = Table::new(&[("WHAT", Align::Left), ("NAME", Align::Left), ("DETAIL", Align::Left)]);
    for entry in entries {
        table.row([plain(&entry.kind), plain(&entry.name), plain(&entry.detail)]);
    }
    table.render()
}
