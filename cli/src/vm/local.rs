//! `dwcp vm start` and `dwcp vm forget`, which contact no other host.
use dwcp_vm::decide::{State, View, local};
use dwcp_vm::libvirt;
use dwcp_vm::record::{Record, Role};

use super::{error_of, now_ms};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;

/// The operator has passed `--yes`.
pub(super) struct Confirmed;

pub(super) fn start(context: &Context, guest: &str, confirmed: Option<Confirmed>) -> Result<Code, CliError> {
    let host = super::open(context, guest)?;
    let first = host.act(&[]).map_err(error_of)?;
    let name = plain(guest);
    // A refusal comes before the question.
    let record = local::check_start(guest, &first).map_err(error_of)?;
    let was_running = record.role == Role::Primary && is_running(&first);
    if local::needs_confirmation(record, &first) {
        let warning = format!(
            "Only you can know that {} no longer runs '{name}', and will not start it again.\nIf it does, two copies run.{}",
            plain(other_host(record)),
            loss(&first)
        );
        confirm(context, &warning, confirmed)?;
    }
    let view = local::start(guest, libvirt::random(), &mut |actions| host.act(actions)).map_err(error_of)?;
    if !is_running(&view) {
        return Err(CliError::new(
            Code::Refused,
            format!("'{name}' belongs to this host already, but is not running"),
        )
        .with_hint("use `virsh start` or `virsh resume`"));
    }
    let (outcome, text) = if was_running {
        ("already_running", "runs on this host already")
    } else {
        ("started", "started on this host")
    };
    print(context, guest, outcome, text)
}

fn is_running(view: &View) -> bool {
    view.domain.as_ref().is_some_and(|domain| domain.state == State::Running)
}

/// The host that may run the guest.
fn other_host(record: &Record) -> &str {
    let of_standby = record.conflict.as_ref().or(record.logins.first().map(|login| &login.host));
    if record.role == Role::Primary { of_standby.unwrap_or(&record.peer) } else { &record.peer }
}

/// What the guest loses by starting here.
fn loss(view: &View) -> String {
    let is_current = view.domain.as_ref().is_some_and(|domain| domain.is_persistent);
    let older = view.record.as_ref().filter(|record| !is_current && !matches!(record.role, Role::Leaving(_)));
    let age = older
        .and_then(|record| record.taken_ms)
        .map(|taken_ms| units::seconds(now_ms().saturating_sub(taken_ms) / 1000));
    let Some(age) = age else { return String::new() };
    let changed =
        view.damaged_files().map(|file| format!(" {} has been changed since it arrived.", plain(&file.path)));
    format!(" This standby is {age} old, and lacks all later writes.{}", changed.collect::<String>())
}

fn confirm(context: &Context, warning: &str, confirmed: Option<Confirmed>) -> Result<(), CliError> {
    let refusal = |message: String| CliError::new(Code::Refused, message);
    if confirmed.is_some() {
        context.note(warning);
        return Ok(());
    }
    if !output::is_interactive() {
        return Err(refusal(warning.replace('\n', " ")).with_hint("nothing was started; confirm with --yes"));
    }
    output::confirm(&format!("{warning}\nStart it here?"))
        .then_some(())
        .ok_or_else(|| refusal("nothing was started".to_owned()))
}

pub(super) fn forget(context: &Context, guest: &str) -> Result<Code, CliError> {
    let host = super::open(context, guest)?;
    let view = host.act(&[]).map_err(error_of)?;
    let Some(record) = &view.record else {
        return print(context, guest, "unknown", "this host has no record of it");
    };
    local::forget(guest, &mut |actions| host.act(actions)).map_err(error_of)?;
    if view.domain.is_some() {
        return print(
            context,
            guest,
            "forgotten",
            "forgotten; the guest stays, and a sync to an existing standby needs --overwrite",
        );
    }
    let former = record.former_files.iter().map(|file| &file.path);
    let paths = record.layout.files.iter().map(|file| &file.path).chain(former);
    let files: String = paths.map(|path| format!("\n  {}", plain(path))).collect();
    let list = if files.is_empty() { "" } else { "; its files stay:" };
    print(context, guest, "forgotten", &format!("forgotten{list}{files}"))
}

fn print(context: &Context, guest: &str, outcome: &str, text: &str) -> Result<Code, CliError> {
    if context.json {
        output::json_line(
            &serde_json::json!({"schema": "dwcp.vm.result/1", "guests": [{"guest": guest, "outcome": outcome}]}),
        )?;
    } else {
        output::result(&format!("{}: {text}\n", plain(guest)))?;
    }
    Ok(Code::Ok)
}
