//! `dwcp rollout`: starts, steers and shows a progressive rollout.
use dwcp_api::{RolloutRequest, RolloutStatus, paths};

use crate::arguments::{Rollout, RolloutStart};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::service::file_error;
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, command: Rollout) -> Result<Code, CliError> {
    let client = context.client()?;
    let status = match command {
        Rollout::Start(arguments) => client.start_rollout(&request(arguments)?).await?,
        Rollout::Status => client.rollout().await?,
        Rollout::Pause => client.steer_rollout(paths::ROLLOUT_PAUSE, false).await?,
        Rollout::Resume => client.steer_rollout(paths::ROLLOUT_RESUME, false).await?,
        Rollout::Promote { force } => client.steer_rollout(paths::ROLLOUT_PROMOTE, force).await?,
        Rollout::Rollback => client.steer_rollout(paths::ROLLOUT_ROLLBACK, false).await?,
        Rollout::Report { id } => {
            let last = client.rollout().await?.rollout.map(|rollout| rollout.id);
            let report = client.rollout_report(id.or(last).unwrap_or_default()).await?;
            let lines: String = report.markdown.lines().map(|line| plain(line) + "\n").collect();
            if context.json {
                output::json(&report)?
            } else {
                output::result(&lines)?
            }
            return Ok(Code::Ok);
        }
    };
    if context.json {
        output::json(&status)?
    } else {
        output::result(&render(&status))?
    }
    Ok(Code::Ok)
}

fn request(arguments: RolloutStart) -> Result<RolloutRequest, CliError> {
    let mut request = RolloutRequest::default();
    request.changes = arguments.changes.into_iter().collect();
    request.profile = Some(arguments.profile);
    request.steps = arguments.steps;
    request.automatic = (arguments.auto || arguments.manual).then_some(arguments.auto);
    request.interval_s = arguments.interval.map(|interval| interval.as_secs());
    request.min_transfers = arguments.min_transfers;
    if let Some(path) = &arguments.owner_key {
        request.owner_key = Some(std::fs::read_to_string(path).map_err(file_error(path))?);
    }
    Ok(request)
}

fn render(status: &RolloutStatus) -> String {
    let mut text = String::new();
    let mut line =
        |label: &str, value: &str| text.push_str(&format!("{:<10} {}\n", format!("{label}:"), plain(value)));
    line(
        "Models",
        &format!("may act on {} % of this node's transfers ({})", status.percentage, status.origin),
    );
    let Some(rollout) = &status.rollout else {
        line("Rollout", "none");
        return text;
    };
    let changes = Vec::from_iter(rollout.changes.iter().map(|change| format!("{}={}", change.0, change.1)));
    let subject = if changes.is_empty() { "the learned models".to_owned() } else { changes.join(" ") };
    line("Rollout", &format!("{}, of {subject}", rollout.id));
    let state = match rollout.state.as_str() {
        "running" => {
            format!("running for {} of {}", units::seconds(rollout.soaked_s), units::seconds(rollout.soak_s))
        }
        "passed" => "passed; `dwcp rollout promote` continues".to_owned(),
        "rolled_back" => "rolled back; see `dwcp rollout report`".to_owned(),
        other => other.to_owned(),
    };
    let steps = Vec::from_iter(rollout.steps.iter().map(u8::to_string)).join(", ");
    line("Step", &format!("{} % (of {steps}), {state}", rollout.percent));
    if !rollout.canary_members.is_empty() {
        line("Canary", &rollout.canary_members.join(", "));
    }
    let reason = rollout.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    line("Verdict", &format!("{}{reason}", rollout.verdict));
    let right = |name| (name, Align::Right);
    let mut table = Table::new(&[
        ("GROUP", Align::Left),
        right("TRANSFERS"),
        right("FAILED"),
        right("SLOW"),
        right("GOODPUT"),
    ]);
    for (name, group, ratio) in [
        ("canary", rollout.canary, rollout.goodput_ratio),
        ("control", rollout.control, rollout.goodput_ratio.map(|_| 1.0)),
    ] {
        let goodput = ratio.map_or("-".to_owned(), |ratio| format!("{:.0} %", ratio * 100.0));
        table.row([
            name.into(),
            group.transfers.to_string(),
            group.failed.to_string(),
            group.slow.to_string(),
            goodput,
        ]);
    }
    let events =
        rollout.timeline.iter().map(|event| plain(&format!("{} {}: {}", event.at, event.member, event.text)));
    format!("{text}\n{}\n{}\n", table.render(), Vec::from_iter(events).join("\n"))
}
