//! `dwcp`, the operator's command. All subcommands except `server`, `config`, `doctor`, `validate` and `tune` are
//! clients of control's HTTP API. Without a configured peer, `sync`, `ls` and `check` run a temporary node instead.
mod applied;
mod arguments;
mod bwlimit;
mod checks;
mod commands;
mod configuration;
mod context;
mod cores;
mod deadline;
mod doctor;
mod endpoint;
mod fit;
mod fleet_view;
mod grant;
mod guesses;
mod help;
mod incoming;
mod listing;
mod multicall;
mod network_paths;
mod progress;
mod release_text;
mod remote_path;
mod server;
mod service;
mod signals;
mod submission;
mod sync;
mod sync_node;
mod table;
#[cfg_attr(not(feature = "top"), path = "top/absent.rs")]
mod top;
mod tune;
mod upgrade;
mod usage;
mod validate;
mod view;
mod vm;
mod work;

use std::ffi::OsString;
use std::process::ExitCode;

use dwcp_terminal::{exit, output, units};

use crate::exit::{CliError, Code};
use crate::help::Intent;

fn main() -> ExitCode {
    dwcp_sys::process::survive_file_size_limit();
    dwcp_sync_node::grow_descriptor_table();
    let arguments = multicall::rewrite(std::env::args_os().collect());
    let sync = dwcp_rsync::Call::of::<arguments::Global>(&arguments, sync::check_before_rsync);
    let arguments = listing::without_list(dwcp_rsync::words::prepare(arguments));
    // Detected before parsing, so that usage errors are printed as JSON too.
    let mut options = arguments.iter().take_while(|argument| *argument != "--");
    let is_json = options.any(|argument| argument == "--json");
    if let Some(sync) = sync {
        let ended = sync.hand_over_protocol().and_then(|()| parse(&arguments, is_json, Errors::Returned));
        return sync.end(ended.and_then(run), is_json);
    }
    let errors = if is_json { Errors::Returned } else { Errors::Printed };
    match parse(&arguments, is_json, errors).and_then(run) {
        Ok(code) => code.into(),
        Err(failure) => {
            failure.print(is_json);
            failure.code.into()
        }
    }
}

/// How [`parse`] handles a usage error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Errors {
    /// It prints the error and exits with code 2.
    Printed,
    /// The caller needs the error, for JSON or for rsync's log and exit code.
    Returned,
}

/// Parses the arguments. After printing help, it exits the process with code 0.
fn parse(arguments: &[OsString], is_json: bool, errors: Errors) -> Result<arguments::Cli, CliError> {
    let error = match usage::parse(arguments) {
        Ok(cli) => return Ok(cli),
        Err(error) if errors == Errors::Returned && error.use_stderr() => return Err(error.into()),
        Err(error) if error.use_stderr() => error.exit(),
        Err(help) => help,
    };
    match help::intent(arguments) {
        Intent::Help => error.exit(),
        Intent::Transfer(arguments) => parse(&arguments, is_json, errors),
        Intent::Unclear => {
            if !is_json {
                // If stdout is closed, the error below is enough.
                drop(error.print());
            }
            Err(CliError::usage("nothing was done: -h and --help print the help, and -V the version")
                .with_hint("remove that flag to run the command"))
        }
    }
}

fn run(cli: arguments::Cli) -> Result<Code, CliError> {
    // Single-threaded, because the parent-death signal is tied to the thread that spawned the child.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::general(format!("cannot start: {error}")))?;
    let result = runtime.block_on(commands::run(cli));
    // A pending DNS lookup must not delay the exit.
    runtime.shutdown_background();
    result
}
