//! Entry point of `dwcp-dataplane`: flags, log, signals. Everything else is in the library.
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_dataplane::ipc::{Paths, ServiceManager, serve};
use dwcp_dataplane::listeners::Listeners;
use dwcp_dataplane::logging;
use dwcp_dataplane::temporary::Temporary;
use dwcp_sys::identity::STATE_DIRECTORY;
use dwcp_sys::process::return_allocations_from;
use dwcp_sys::service::{Notifier, inherited};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};

const USAGE: &str = "\
usage: dwcp-dataplane [--state-dir DIR] [--runtime-dir DIR]

Transfers data between nodes on behalf of dwcp-control. `dwcp server` starts both.

  --state-dir DIR    identity of the node            (default /var/lib/dwcp/state)
  --runtime-dir DIR  dataplane.sock, for control     (default /run/dwcp)
  --config FILE      ignored; accepted so that both daemons take the same flags
  --temporary        run as a temporary node of `dwcp sync`; standard input may be its listening socket
  --read PATH        with --temporary: the peer may read this path
  --write PATH       with --temporary: the peer may read and write this path
  --version          print the version

DWCP_LOG_LEVEL: error, warn, info, debug or trace; defaults to `monitoring.log_level`, which control sends.";

fn main() -> ExitCode {
    // This must run before any descriptor is opened.
    let descriptors = inherited();
    let (paths, mut temporary) = match parse(std::env::args_os().skip(1)) {
        Ok(Some(arguments)) => arguments,
        Ok(None) => return ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dwcp-dataplane: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    logging::start();
    // Return large allocations, such as baselines, to the kernel when they are freed. Pack buffers are smaller and
    // reused.
    return_allocations_from(2 << 20);
    raise_open_file_limit();
    let stop = Arc::new(AtomicBool::new(false));
    if let Err(error) = catch_signals(&stop) {
        tracing::error!(%error, "cannot install signal handling");
        return ExitCode::FAILURE;
    }
    let notifier = Arc::new(Notifier::from_environment());
    let listeners = Arc::new(Listeners::new(Arc::clone(&notifier), descriptors));
    if let Some(temporary) = &mut temporary {
        let input = std::io::stdin().as_fd().try_clone_to_owned();
        temporary.listen = input.and_then(|input| listeners.adopt(TcpListener::from(input))).ok();
    }
    let manager = ServiceManager { notifier, listeners, temporary: temporary.map(Arc::new) };
    match serve(&paths, manager, &|| stop.load(Ordering::Relaxed)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "dataplane is exiting");
            ExitCode::FAILURE
        }
    }
}

/// The usual soft limit of 1024 protects programs that use select(2). Small files are received faster if thousands of
/// them can stay open until their flush.
fn raise_open_file_limit() {
    let limits = getrlimit(Resource::RLIMIT_NOFILE);
    if let Err(errno) = limits.and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard)) {
        tracing::debug!(%errno, "cannot raise the limit of open files");
    }
}

fn parse(
    arguments: impl Iterator<Item = std::ffi::OsString>,
) -> Result<Option<(Paths, Option<Temporary>)>, String> {
    let mut paths = Paths { state: PathBuf::from(STATE_DIRECTORY), runtime: PathBuf::from("/run/dwcp") };
    let (mut arguments, mut is_temporary, mut temporary) = (arguments, false, Temporary::default());
    while let Some(argument) = arguments.next() {
        let text = argument.to_string_lossy().into_owned();
        let (name, inline) = match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.into())),
            None => (text, None),
        };
        let mut value = || inline.clone().or_else(|| arguments.next()).ok_or(format!("{name} needs a value"));
        match name.as_str() {
            "--state-dir" => paths.state = PathBuf::from(value()?),
            "--runtime-dir" => paths.runtime = PathBuf::from(value()?),
            "--config" => drop(value()?),
            "--temporary" => is_temporary = true,
            "--read" if is_temporary => temporary.read.push(value()?.into_vec()),
            "--write" if is_temporary => temporary.write.push(value()?.into_vec()),
            "--version" => {
                println!("dwcp-dataplane {}", dwcp_version::WITH_COMMIT);
                return Ok(None);
            }
            "--help" | "-h" => {
                println!("{USAGE}");
                return Ok(None);
            }
            other => return Err(format!("unknown flag {other}")),
        }
    }
    Ok(Some((paths, is_temporary.then_some(temporary))))
}

/// SIGTERM and SIGINT stop the main loop. SIGHUP is ignored, because control reloads the configuration and sends it
/// here.
fn catch_signals(stop: &Arc<AtomicBool>) -> std::io::Result<()> {
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    // No other thread exists yet, so all of them inherit the mask.
    signals.thread_block()?;
    let stop = Arc::clone(stop);
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        while let Ok(signal) = signals.wait() {
            if signal == Signal::SIGHUP {
                tracing::info!("SIGHUP ignored; send it to control to reload the configuration");
            } else {
                stop.store(true, Ordering::Relaxed);
            }
        }
    })?;
    Ok(())
}
