//! `dwcp vm`. [`dwcp_vm`] makes the decisions and drives libvirt. This module logs in, moves the data with a pair of
//! temporary nodes, and prints.
mod check_start;
mod connection;
mod drill;
mod driver;
mod estimate;
mod export;
mod list;
mod local;
mod migration;
mod progress;
mod report;

use std::sync::Arc;
use std::time::Duration;

use dwcp_vm::Problem;
use dwcp_vm::decide::Goal;
use dwcp_vm::libvirt::{self, Host};
use dwcp_vm::record::{Login, Role};

use crate::arguments::{Vm, VmList, VmOptions};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals;
use connection::{Destination, Program};
use driver::Selection;
use report::Report;

pub(crate) async fn run(context: &Context, command: Option<Vm>) -> Result<Code, CliError> {
    match command.unwrap_or(Vm::List(VmList::default())) {
        Vm::List(arguments) => list::run(context, &arguments),
        Vm::Sync { guest, host, options } => copy(context, Goal::Sync, Some(guest), &host, &options).await,
        Vm::Move { guest, host, options, all: _ } => copy(context, Goal::Move, guest, &host, &options).await,
        Vm::Start { guest, yes } => local::start(context, &guest, yes.then_some(local::Confirmed)),
        Vm::Drill { guest, duration } => drill::run(context, &guest, duration).await,
        Vm::CheckStart { guest } => check_start::run(context, &guest).await,
        Vm::Forget { guest } => local::forget(context, &guest),
    }
}

/// Syncs or moves one guest, or else all of them.
async fn copy(
    context: &Context,
    goal: Goal,
    guest: Option<String>,
    host: &str,
    options: &VmOptions,
) -> Result<Code, CliError> {
    signals::include_hangup();
    let login = Login {
        operand: host.to_owned(),
        rsh: options.rsh.clone(),
        dwcp_path: options.dwcp_path.clone(),
        is_tried: true,
        ..Login::default()
    };
    let program = if options.install_remote { Program::Install } else { Program::Installed };
    let destination = Destination::new(context, login, program).await?;
    let is_single = guest.is_some();
    let selection = if is_single { Selection::One } else { Selection::All };
    let guests = guest.map_or_else(own_guests, |guest| Ok(vec![guest]))?;
    let mut reports = Vec::new();
    let mut stopped = None;
    for guest in &guests {
        let report = match driver::run(context, goal, guest, selection, &destination, options).await {
            Ok(report) => report,
            Err(error) if is_single => return Err(error),
            // One guest that cannot move does not keep the others here. A signal or a lost host stops them all.
            Err(error) if matches!(error.code, Code::Refused | Code::General) => {
                Report::failed(guest, &destination, &error)
            }
            Err(error) => {
                stopped = Some(error);
                break;
            }
        };
        if !context.json {
            report.print()?;
        }
        if !is_single {
            stopped = report.signal.map(|code| CliError::new(code, "interrupted"));
        }
        reports.push(report);
        if stopped.is_some() {
            break;
        }
    }
    if context.json {
        output::json_line(&serde_json::json!({"schema": "dwcp.vm.result/1", "guests": reports}))?;
    } else if guests.is_empty() {
        output::result("this host has no guests\n")?;
    }
    let failures = reports.iter().filter(|report| report.error.is_some()).count();
    match stopped {
        Some(error) => Err(error),
        None if failures > 0 => {
            Err(CliError::new(Code::Partial, format!("{failures} of {} guests have failed", guests.len())))
        }
        None => Ok(Code::Ok),
    }
}

/// The guests that this host is responsible for, including those whose move is unfinished.
fn own_guests() -> Result<Vec<String>, CliError> {
    let own = libvirt::guests().map_err(error_of)?.into_iter().filter(|(_, view)| {
        match view.record.as_ref().map(|record| record.role) {
            Some(Role::Leaving(_)) => true,
            Some(Role::Arriving(_)) => false,
            _ => view.domain.is_some(),
        }
    });
    Ok(own.map(|(name, _)| name).collect())
}

/// Locks a guest on this host.
fn open(context: &Context, guest: &str) -> Result<Arc<Host>, CliError> {
    let on_wait = || context.note(&format!("{}: waiting for another `dwcp vm` to end", plain(guest)));
    Host::open(guest, patience(context), on_wait).map(Arc::new).map_err(error_of)
}

/// How long a command waits for a lock or for the link.
fn patience(context: &Context) -> Duration {
    context.timeout_or(Duration::from_secs(600))
}

/// The text may come from the far host or from a guest's definition.
fn error_of(problem: Problem) -> CliError {
    let code = if problem.is_refusal { Code::Refused } else { Code::General };
    let message = problem.message.split('\n').map(plain).collect::<Vec<_>>().join("\n");
    CliError { hint: problem.hint.as_deref().map(plain), ..CliError::new(code, message) }
}

fn problem_of(error: CliError) -> Problem {
    Problem { message: error.message, hint: error.hint, is_refusal: false }
}

fn now_ms() -> u64 {
    dwcp_api::Timestamp::from(std::time::SystemTime::now()).unix_ms()
}
