//! `dwcp-remote`, the far end of `dwcp sync` as a small program. It does the same as `dwcp temporary-node`.
use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use dwcp_sync_node::{Failure, SUBCOMMAND, serve};

const USAGE: &str = "\
usage: dwcp-remote temporary-node [--restrict DIR [--read-only] [--privileged]]
       dwcp-remote --version

The far end of `dwcp sync`, which starts it through ssh. Name its location with `dwcp sync --dwcp-path`.";

fn main() -> ExitCode {
    dwcp_sync_node::grow_descriptor_table();
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match &arguments[..] {
        [first, options @ ..] if first == SUBCOMMAND => return run(options),
        [only] if only == "--version" || only == "-V" => {
            println!("dwcp-remote {}", dwcp_version::WITH_COMMIT)
        }
        [only] if only == "--help" || only == "-h" => println!("{USAGE}"),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(USAGE_ERROR);
        }
    }
    ExitCode::SUCCESS
}

fn run(options: &[OsString]) -> ExitCode {
    dwcp_sys::nss::use_only_files_if_static();
    let result = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(serve(options)),
        Err(error) => Err(Failure { message: format!("cannot start: {error}"), hint: None, is_usage: false }),
    };
    let Err(Failure { message, hint, is_usage }) = result else { return ExitCode::SUCCESS };
    let message = (!message.is_empty()).then(|| format!("dwcp-remote: {message}"));
    for line in message.into_iter().chain(hint) {
        // A failure to write to stderr cannot be reported anywhere.
        drop(writeln!(std::io::stderr(), "{line}"));
    }
    if is_usage { ExitCode::from(USAGE_ERROR) } else { ExitCode::FAILURE }
}

const USAGE_ERROR: u8 = 2;
