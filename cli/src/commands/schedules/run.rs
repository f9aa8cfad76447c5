//! `dwcp schedules run`: starts a run and follows it, or previews one.
use std::ffi::OsString;
use std::time::Duration;

use dwcp_api::{RunState, Schedule, ScheduleRun, paths};
use dwcp_rsync::{Plan, SyncArguments};

use crate::arguments::{Following, Progress};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals::Interrupts;
use crate::{progress, sync};

pub(super) async fn start(context: &Context, name: &str, detaches: bool) -> Result<Code, CliError> {
    let client = context.client()?;
    let schedule = client.command_schedule(paths::SCHEDULE_RUN_PATTERN, name).await?;
    let mut run =
        schedule.running.iter().chain(&schedule.runs).next().cloned().ok_or_else(|| forgotten(name))?;
    let (number, client) = (run.number, context.polling(&client));
    // The document of the run replaces that of the transfer.
    let mut is_followed = context.json;
    let mut interrupts = Interrupts::new()?;
    while run.state == RunState::Running && !detaches {
        if !is_followed && let Some(transfer) = run.transfer {
            is_followed = true;
            let following =
                Following { progress: Progress::Auto, cancel_on_interrupt: false, strict_deadline: false };
            let code = progress::run_with_quote(context, transfer, following, None).await?;
            if matches!(code, Code::Interrupted | Code::Terminated) {
                return Ok(code);
            }
        } else {
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                code = interrupts.next() => {
                    context.note(&format!("the run continues in the node; see `dwcp schedules show {name}`"));
                    return Ok(code);
                }
            }
        }
        let Schedule { running, runs, .. } = client.schedule(name).await?;
        run = running
            .into_iter()
            .chain(runs)
            .find(|run| run.number == number)
            .ok_or_else(|| forgotten(name))?;
    }
    report(context, name, &run)
}

fn report(context: &Context, name: &str, run: &ScheduleRun) -> Result<Code, CliError> {
    if context.json {
        output::json(
            &serde_json::json!({"schema": "dwcp.schedule-run/1", "name": name, "run": run, "changed": true}),
        )?;
    }
    let subject = format!("run {} of {name}", run.number);
    let failure = |code, verb| {
        CliError::new(code, plain(&format!("{subject} {verb}: {}", run.error.as_deref().unwrap_or_default())))
    };
    match (run.state, &run.snapshot) {
        (RunState::Running, _) => {
            context.note(&format!("{subject} continues in the node; see `dwcp schedules show {name}`"))
        }
        (RunState::Done, Some(snapshot)) => {
            context.note(&format!("{subject} is done: snapshot {}", plain(snapshot)))
        }
        (RunState::Done, None) => context.note(&format!("{subject} is done")),
        (RunState::Partial, _) => return Err(failure(Code::Partial, "is partial")),
        (RunState::Failed, _) => return Err(failure(Code::General, "has failed")),
    }
    Ok(Code::Ok)
}

fn forgotten(name: &str) -> CliError {
    CliError::general(format!("the node no longer lists this run; see `dwcp schedules show {name}`"))
}

pub(super) async fn preview(context: &Context, name: &str) -> Result<Code, CliError> {
    let schedule = context.client()?.schedule(name).await?;
    context.note("a dry run runs no command of the schedule");
    let mut plan =
        dry_run(&schedule, &["--itemize-changes"])?.into_plan(context.rsync_verbosity(), context).await?;
    if let Plan::Transfer(transfer) = &mut plan
        && schedule.retain.is_some()
    {
        transfer.job.resolved.sync.retain_group = Schedule::retain_group(name);
    }
    sync::run(context, plan).await
}

/// The dry run of a schedule's transfer, with these options before its own.
pub(super) fn dry_run(schedule: &Schedule, first: &[&str]) -> Result<SyncArguments, CliError> {
    let options = ["--dry-run", "--route=peer"].iter().chain(first).map(OsString::from);
    let mut options = Vec::from_iter(options.chain(schedule.options.iter().map(OsString::from)));
    let mut places = Vec::from_iter(schedule.sources.iter().map(OsString::from));
    // The output of a command does not exist yet. A source that sends nothing lets the destination answer.
    if places.is_empty() {
        places.push("/dev/null".into());
        options.insert(0, "--exclude=*".into());
    }
    places.push(schedule.destination.clone().into());
    SyncArguments::from_words(options, places)
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
