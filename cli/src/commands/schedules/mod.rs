//! `dwcp schedules`: named transfers that the node starts by itself.
mod add;
mod run;
mod text;

use std::ffi::OsString;

use dwcp_api::{Schedule, paths};

use super::{config, snapshots};
use crate::applied;
use crate::arguments::{Schedules, SchedulesCommand};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
pub(super) use add::check_options;
pub(super) use text::summary;

pub(super) async fn run(context: &Context, arguments: Schedules) -> Result<Code, CliError> {
    match arguments.command.unwrap_or(SchedulesCommand::List { check: false }) {
        SchedulesCommand::List { check } => list(context, check || arguments.check).await,
        SchedulesCommand::Add(schedule) => add::add(context, *schedule).await,
        SchedulesCommand::Show { name } => show(context, &name).await,
        SchedulesCommand::Run { name, dry_run: true, .. } => run::preview(context, &name).await,
        SchedulesCommand::Run { name, detach, .. } => run::start(context, &name, detach).await,
        SchedulesCommand::Snapshots { name } => {
            snapshots::list(context, &series(&context.client()?.schedule(&name).await?)?, Vec::new()).await
        }
        SchedulesCommand::Restore { name, mut restore } => {
            let schedule = context.client()?.schedule(&name).await?;
            restore.paths =
                restore.paths.iter().map(|path| snapshots::path_in_snapshot(&schedule, path)).collect();
            snapshots::restore(context, &series(&schedule)?, *restore).await
        }
        SchedulesCommand::Pause { name } => set_state(context, paths::SCHEDULE_PAUSE_PATTERN, &name).await,
        SchedulesCommand::Resume { name } => set_state(context, paths::SCHEDULE_RESUME_PATTERN, &name).await,
        SchedulesCommand::Remove { name } => remove(context, &name).await,
    }
}

async fn list(context: &Context, checks: bool) -> Result<Code, CliError> {
    let list = context.client()?.schedules().await?;
    if context.json {
        output::json(&list)?;
    } else if list.schedules.is_empty() && list.incoming.is_empty() {
        context.note(
            "no schedules: add one with `dwcp schedules add NAME --at 02:00 --retain daily=14 SRC PEER:DEST`",
        );
    } else {
        output::result(&text::list(&list))?;
    }
    Ok(if checks && list.has_trouble() { Code::Partial } else { Code::Ok })
}

async fn show(context: &Context, name: &str) -> Result<Code, CliError> {
    let client = context.client()?;
    let schedule = client.schedule(name).await?;
    if context.json {
        return output::json(&schedule).map(|()| Code::Ok);
    }
    let config = client.config().await?.config;
    let entry = config["schedules"].as_array().into_iter().flatten().find(|entry| entry["name"] == name);
    output::result(&text::show(&schedule, entry.unwrap_or_default())).map(|()| Code::Ok)
}

async fn set_state(context: &Context, pattern: &str, name: &str) -> Result<Code, CliError> {
    let result = context.client()?.apply(async |client| client.command_schedule(pattern, name).await).await?;
    let state =
        format!("The schedule {name} is {}", if result.document.paused { "paused" } else { "not paused" });
    applied::report(context, &result, &state, |schedule| {
        context.note(&match schedule.paused {
            true => format!("{name} is paused; it will be overdue from {}", text::time(schedule.overdue_at)),
            false => format!("{name} is resumed; its next run is {}", text::next_run(schedule)),
        });
        Ok(())
    })?;
    Ok(Code::Ok)
}

async fn remove(context: &Context, name: &str) -> Result<Code, CliError> {
    // Only the hint needs it.
    let earlier = context.client()?.schedule(name).await.ok();
    let change = config::set_entry(context, paths::SCHEDULE_PATTERN, name, None).await?;
    applied::report(context, &change, &format!("There is no schedule {name}"), |_| {
        context.note(&format!("{} is removed; its copies stay as they are", plain(name)));
        let sent_to = earlier.as_ref().filter(|it| !it.runs.is_empty() && !it.destination.starts_with('/'));
        if let Some((peer, _)) = sent_to.and_then(|schedule| schedule.destination.split_once(':')) {
            context.note(&plain(&format!(
                "{peer} will report it as overdue until you remove it there too; `dwcp schedules` there shows its name"
            )));
        }
        Ok(())
    })?;
    Ok(Code::Ok)
}

/// The directory with a schedule's snapshots.
fn series(schedule: &Schedule) -> Result<OsString, CliError> {
    let Schedule { name, destination, .. } = schedule;
    if schedule.retain.is_none() {
        return Err(CliError::usage(plain(&format!("{name} has no --retain, so it makes no snapshots")))
            .with_hint(plain(&format!("`dwcp sync` copies files back from {destination}"))));
    }
    Ok(destination.into())
}
