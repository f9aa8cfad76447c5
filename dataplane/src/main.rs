//! Entry point of `dwcp-dataplane`: flags, log, signals. Everything else is in the library.
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_dataplane::ipc::{Paths, ServiceManager, serve};
use dwcp_dataplane::network::listeners::Listeners;
use dwcp_dataplane::process::logging;
use dwcp_sys::identity::STATE_DIRECTORY;
use dwcp_sys::service::{Notifier, inherited};
use nix::sys::signal::{SigSet, Signal};

const USAGE: &str = "\
usage: dwcp-dataplane [--state-dir DIR] [--runtime-dir DIR]

Transfers data between nodes on behalf of dwcp-control. `dwcp server` starts both.

  --state-dir DIR    identity of the node            (default /var/lib/dwcp/state)
  --runtime-dir DIR  dataplane.sock, for control     (default /run/dwcp)
  --config FILE      ignored; accepted so that both daemons take the same flags
  --version          print the version

DWCP_LOG_LEVEL: error, warn, info, debug or trace; defaults to `monitoring.log_level`, which control sends.";

fn main() -> ExitCode {
    // This must run before any descriptor is opened.
    let descriptors = inherited();
    let paths = match parse(std::env::args_os().skip(1)) {
        Ok(Some(paths)) => paths,
        Ok(None) => return ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dwcp-dataplane: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    logging::start();
    dwcp_fstree::mention_service();
    dwcp_dataplane::prepare_process();
    let stop = Arc::new(AtomicBool::new(false));
    if let Err(error) = catch_signals(&stop) {
        tracing::error!(%error, "cannot install signal handling");
        return ExitCode::FAILURE;
    }
    let notifier = Arc::new(Notifier::from_environment());
    let listeners = Arc::new(Listeners::new(Arc::clone(&notifier), descriptors));
    let manager = ServiceManager { notifier, listeners };
    match serve(&paths, manager, &|| stop.load(Ordering::Relaxed)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "dataplane is exiting");
            ExitCode::FAILURE
        }
    }
}

fn parse(mut arguments: impl Iterator<Item = std::ffi::OsString>) -> Result<Option<Paths>, String> {
    let mut paths = Paths { state: PathBuf::from(STATE_DIRECTORY), runtime: PathBuf::from("/run/dwcp") };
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
    Ok(Some(paths))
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
