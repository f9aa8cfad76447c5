//! `dwcp schedules add`: turns the command line into an entry of `schedules:`, stores that, and tries its destination.
use std::ffi::{OsStr, OsString};

use dwcp_abi::options::Opt;
use dwcp_api::{Schedule, TransferState, paths};
use dwcp_config::{Config, Diagnostic, Diagnostics};
use dwcp_rsync::{SyncArguments, is_remote};
use serde_json::{Value, json};

use super::{run, text};
use crate::arguments::NewSchedule;
use crate::commands::config;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::remote_path::local;
use crate::{applied, sync};

pub(super) async fn add(context: &Context, arguments: NewSchedule) -> Result<Code, CliError> {
    let name = &arguments.name;
    let entry = entry(&arguments)?;
    check_entry(name, &entry)?;
    let change = config::set_entry(context, paths::SCHEDULE_PATTERN, name, Some(&entry)).await?;
    let schedule = context.client()?.schedule(name).await?;
    // A repeated command must not succeed while the run that it has asked for has failed.
    let lacks_success =
        schedule.running.is_none() && (schedule.last_success.is_none() || schedule.has_failed());
    let runs = arguments.now && (change.changed || lacks_success);
    // Standard output then has the run.
    if !(context.json && runs) {
        applied::report(
            context,
            &change,
            &format!("The schedule {name} already has these settings"),
            |change| {
                let is_new = change.changes.iter().any(|change| change.key == format!("schedules.{name}"));
                let edits = if is_new { &[][..] } else { &change.changes[..] };
                for change in edits {
                    let shown = |text: &str| if text.is_empty() { "(none)".to_owned() } else { plain(text) };
                    context.result(&format!(
                        "{}: {} -> {}\n",
                        change.key,
                        shown(&change.from),
                        shown(&change.to)
                    ))?;
                }
                context.result(&format!(
                    "{name} runs {}; its next run is {}\n",
                    schedule.when,
                    text::next_run(&schedule)
                ))
            },
        )?;
    }
    if runs {
        return run::start(context, name, false).await;
    }
    if !change.changed {
        return Ok(Code::Ok);
    }
    match try_ends(context, &schedule, arguments.before.is_some()).await {
        Ok(()) => context.note(&format!("`dwcp schedules run {name}` runs it now")),
        // This is no error, because a grant, a mount or the peer's set-up may well follow.
        Err(reason) => {
            crate::output::error(&format!("dwcp: warning: a run would not succeed now: {}", plain(&reason)))
        }
    }
    Ok(Code::Ok)
}

fn entry(arguments: &NewSchedule) -> Result<Value, CliError> {
    let NewSchedule {
        places,
        at,
        every,
        zone,
        by,
        before,
        after,
        command,
        output,
        command_timeout,
        rsync,
        ..
    } = arguments;
    let places: Vec<String> =
        places.iter().map(|place| absolute(place, arguments)).collect::<Result<_, _>>()?;
    let Some((destination, sources)) =
        places.split_last().filter(|(_, sources)| !sources.is_empty() || command.is_some())
    else {
        return Err(CliError::usage("a NAME, SRC and DEST are needed"));
    };
    let mut options = Vec::new();
    let mut retain = None;
    for word in rsync.words()? {
        let word = word.into_string().map_err(|word| not_text(&word))?;
        match word.strip_prefix("--retain=") {
            Some(rules) => retain = Some(rules.to_owned()),
            None => options.push(word),
        }
    }
    if retain.as_deref() == Some("") {
        return Err(CliError::usage("--retain needs rules, such as daily=14"));
    }
    let own =
        [("bwlimit", &arguments.bwlimit), ("priority", &arguments.priority), ("streams", &arguments.streams)];
    options.extend(own.iter().filter_map(|(option, value)| Some(format!("--{option}={}", value.as_ref()?))));
    // The node does not have the operator's environment. A path in TZ names no zone that it could look up.
    let of_operator = std::env::var("TZ").ok().map(|zone| zone.trim_start_matches(':').to_owned());
    let zone = zone.clone().or(of_operator.filter(|zone| !zone.starts_with('/')));
    Ok(json!({
        "at": at.join(" "), "every": every, "zone": zone, "by": by, "sources": sources, "destination": destination,
        "options": options, "retain": retain, "before": before, "after": after, "command": command, "output": output,
        "command_timeout": command_timeout,
    }))
}

/// The node would reject the same mistakes, but would name a file and a key instead of the option.
fn check_entry(name: &str, entry: &Value) -> Result<(), CliError> {
    let mut entry = entry.as_object().cloned().unwrap_or_default();
    entry.retain(|_, value| !value.is_null());
    entry.insert("name".to_owned(), name.into());
    let Err(Diagnostics(findings)) = dwcp_config::parse(&json!({"schedules": [entry]}).to_string(), "")
    else {
        return Ok(());
    };
    // A value that cannot be parsed also counts as missing.
    let finding =
        findings.iter().find(|finding| !finding.message.starts_with("is missing")).or(findings.first());
    finding.map_or(Ok(()), |Diagnostic { key, message, .. }| {
        let subject = match key.rsplit('.').next().unwrap_or(key) {
            "name" => "NAME".to_owned(),
            "sources" => "SRC".to_owned(),
            "destination" => "DEST".to_owned(),
            option => format!("--{}", option.replace('_', "-")),
        };
        Err(CliError::usage(plain(&format!("{subject}: {message}"))))
    })
}

/// The node has another working directory.
fn absolute(place: &str, arguments: &NewSchedule) -> Result<String, CliError> {
    if place.starts_with('/') || is_remote(place.as_ref())? {
        return Ok(place.to_owned());
    }
    if arguments.rsync.has(Opt::Relative) {
        return Err(CliError::usage(format!(
            "{}: with --relative, a schedule needs absolute paths",
            plain(place)
        ))
        .with_hint("put /./ where the kept part begins"));
    }
    let path = local(place.as_ref())?;
    path.as_path().to_str().map(str::to_owned).ok_or_else(|| not_text(path.as_path().as_os_str()))
}

fn not_text(word: &OsStr) -> CliError {
    CliError::usage(format!(
        "{}: a schedule is stored as UTF-8, which this is not",
        plain(&word.to_string_lossy())
    ))
}

/// Makes a dry run that excludes everything. That shows a missing source, a closed export or an outdated peer without
/// scanning a tree.
async fn try_ends(context: &Context, schedule: &Schedule, has_before: bool) -> Result<(), String> {
    let mut options = vec!["--exclude=*"];
    // The command `before` may create or mount the sources.
    options.extend(has_before.then_some("--ignore-missing-args"));
    let trial = async { sync::try_quietly(context, run::dry_run(schedule, &options)?).await };
    let transfer = trial.await.map_err(|failure| failure.message)?;
    match transfer.state {
        TransferState::Done => Ok(()),
        state => Err(transfer.error.unwrap_or_else(|| state.name().to_owned())),
    }
}

/// Checks the options of the schedules in a configuration, which its loader cannot do.
pub(in crate::commands) fn check_options(config: &Config) -> Result<(), Diagnostics> {
    let mut findings = Vec::new();
    for job in &config.schedules {
        let options = job.sync_options().into_iter().map(OsString::from).collect();
        // The output of a command is a local source.
        let output = (!job.output.is_empty()).then(|| format!("/{}", job.output));
        let places =
            output.iter().chain(&job.sources.0).chain([&job.destination]).map(OsString::from).collect();
        if let Err(failure) =
            SyncArguments::from_words(options, places).and_then(SyncArguments::into_scheduled_request)
        {
            let (file, key) = ("schedules".to_owned(), job.name.clone());
            findings.push(Diagnostic { file, at: None, key, message: failure.message });
        }
    }
    if findings.is_empty() { Ok(()) } else { Err(Diagnostics(findings)) }
}
