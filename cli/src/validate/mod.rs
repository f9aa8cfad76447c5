//! `dwcp validate`: runs 52 checks on a node or on every member of its cluster, and decides GO or NO-GO.
//!
//! [`facts`] queries and probes the node once. Each function in [`checks`] then examines those facts and the host, and
//! [`decision`] turns the results into a verdict. The host's files and commands are reached through [`System`], so that
//! tests can supply their own.
mod catalogue;
mod checks;
mod daemon;
mod decision;
mod facts;
mod loopback;
mod metrics;
mod probes;
mod quick;
mod remote;
mod report;
mod system;
#[cfg(test)]
mod tests;

use std::time::{Instant, SystemTime};

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{DeploymentEnvironment, ExpectedSettings, NodeValidation};

use crate::arguments::Validate;
use crate::checks::finding;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::signals::Interrupts;
use catalogue::CHECKS;
use decision::Report;
use facts::Facts;
use probes::Targets;
use system::System;

/// Runs the command.
pub(crate) async fn run(context: &Context, arguments: &Validate) -> Result<Code, CliError> {
    let (started_at, start) = (SystemTime::now(), Instant::now());
    let (client, system, expected) = (context.client()?, System::real(), arguments.expected());
    if arguments.quick {
        // The files of a node that --addr names are not on this host.
        let local = if context.has_address() { None } else { Some(&system) };
        let lines = interruptible(&system, &client, quick::run(local, &client)).await?;
        return quick::print(context, &lines);
    }
    let nodes = if arguments.cluster {
        remote::cluster(context, expected).await?
    } else if context.has_address() {
        vec![remote::node(context, expected).await?]
    } else {
        if let Err(error @ ClientError::Permission { .. }) = client.health().await {
            return Err(CliError::from(error).with_hint("use sudo"));
        }
        vec![interruptible(&system, &client, local(&system, &client, expected)).await?]
    };
    if arguments.results_only {
        output::json_line(&nodes[0])?;
        return Ok(Code::Ok);
    }
    let report = Report::new(&nodes, arguments.approve.as_deref(), started_at.into(), start.elapsed());
    // The files are written first, so that they exist even if the reader of stdout has closed it.
    let saved =
        (!arguments.no_report).then(|| report::save(&report, arguments.output.as_deref())).transpose();
    if context.json {
        output::json(&report)?;
    } else {
        let directory = saved.as_ref().ok().and_then(Option::as_deref);
        output::result(&report::text(&report, directory, context.colour))?;
    }
    saved?;
    Ok(report.exit_code())
}

/// Validates the node on this host.
async fn local(system: &System, client: &Client, expected: ExpectedSettings) -> NodeValidation {
    results(&Facts::gather(system, client, expected, Targets::REQUIRED).await)
}

fn results(facts: &Facts<'_>) -> NodeValidation {
    let status = facts.status.as_ref().ok();
    let is_in_use =
        |environment: &DeploymentEnvironment| status.is_some_and(|s| s.environment == environment.name());
    NodeValidation {
        schema: NodeValidation::SCHEMA,
        node: finding::printable(status.map_or("(unknown)", |status| &status.node_id)),
        environment: DeploymentEnvironment::ALL.into_iter().find(is_in_use),
        version: status.map(|status| finding::printable(&status.build_version)),
        checks: CHECKS.iter().map(|check| finding::result(check.id, (check.run)(facts))).collect(),
    }
}

/// Runs `work` until Ctrl-C or SIGTERM, and then removes what the loopback test has added to the node.
async fn interruptible<T>(
    system: &System,
    client: &Client,
    work: impl Future<Output = T>,
) -> Result<T, CliError> {
    let mut interrupts = Interrupts::new()?;
    let code = tokio::select! {
        result = work => return Ok(result),
        code = interrupts.next() => code,
    };
    loopback::remove_leftovers(system, client).await;
    Err(CliError::new(code, "the validation was interrupted"))
}
