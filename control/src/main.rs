//! `dwcp-control`, the control daemon. It serves the HTTP API, manages jobs, and configures and monitors the dataplane;
//! payload never passes through it. This file starts and stops its threads and tasks.
mod affinity;
mod api_keys;
mod app;
mod arguments;
mod certificates;
mod cluster;
mod draining;
mod gossip;
mod health;
mod history;
mod http;
mod incoming;
mod ipc;
mod jobs;
mod log;
mod log_buffer;
mod metrics;
mod monitor;
mod nic_speed;
mod offline_backup;
mod path_status;
mod peers;
mod recovery;
mod roots;
mod settings;
mod stats;
mod store;
mod tokens;
mod tunnels;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Context;
use clap::Parser;
use dwcp_sys::service::Notifier;
use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{SignalKind, signal};

use crate::app::App;
use crate::arguments::{Arguments, Locations};
use crate::draining::DrainMark;
use crate::log_buffer::Journal;
use crate::settings::{Settings, Sources};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(command) = arguments.copy {
        return run_backup_command(command, &arguments);
    }
    if !arguments.validate {
        dwcp_log::report_panics(log::COMPONENT);
        // SIGHUP stays pending until `serve` handles it. Blocking a valid signal cannot fail.
        let _blocked = SigSet::from(Signal::SIGHUP).thread_block();
    }
    let path =
        dwcp_config::locate(arguments.config.as_deref(), std::env::var_os("DWCP_CONFIG").map(PathBuf::from));
    let sources = Sources::new(path, &arguments.state_dir);
    let loaded = settings::load(&sources).or_else(|findings| {
        if arguments.validate {
            eprintln!("{findings}");
            return Err(ExitCode::from(EXIT_CONFIG));
        }
        dwcp_log::report_error(log::COMPONENT, "invalid configuration", &[("error", &findings.to_string())]);
        settings::load_last_good(&sources, findings).ok_or(ExitCode::from(EXIT_CONFIG))
    });
    let settings = match loaded {
        Ok(settings) => settings,
        Err(code) => return code,
    };
    if arguments.validate {
        let file = sources.file.as_ref().map_or_else(|| "defaults".into(), |path| path.display().to_string());
        println!("{file}: valid");
        settings.warnings.iter().for_each(|warning| eprintln!("note: {warning}"));
        return ExitCode::SUCCESS;
    }
    let journal = Arc::new(Journal::new(SystemTime::now().into()));
    let level = log::start(settings.config.monitoring.log_level, Arc::clone(&journal));
    let start = Start { settings, sources, journal, level };
    match run(&arguments, start) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            dwcp_log::report_error(log::COMPONENT, "cannot run", &[("error", &format!("{error:#}"))]);
            ExitCode::FAILURE
        }
    }
}

fn run_backup_command(command: offline_backup::BackupCommand, arguments: &Arguments) -> ExitCode {
    let output = offline_backup::take(command, &arguments.state_dir)
        .and_then(|verdict| serde_json::to_string(&verdict).map_err(anyhow::Error::from));
    match output {
        Ok(verdict) => {
            println!("{verdict}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The configuration and logging handles that are set up before the app.
pub(crate) struct Start {
    pub(crate) settings: Settings,
    pub(crate) sources: Sources,
    pub(crate) journal: Arc<Journal>,
    pub(crate) level: log::LevelHandle,
}

#[cfg(test)]
impl Start {
    /// The default configuration, with logging disabled.
    pub(crate) fn of_defaults() -> Self {
        let sources = Sources::default();
        let settings = settings::load(&sources).unwrap();
        let journal = Arc::new(Journal::new(SystemTime::UNIX_EPOCH.into()));
        Self { settings, sources, journal, level: log::unread() }
    }
}

fn run(arguments: &Arguments, start: Start) -> anyhow::Result<()> {
    let places = Locations::new(arguments, &start.settings.config)?;
    let (store, found) = store::Store::open(store_place(&start.settings.config.state, &places)?)?;
    match &found {
        Ok(found) => {
            let (unfinished, next_job) = (found.unfinished.len(), found.next_id);
            tracing::info!(component = "store", unfinished, next_job, "state read");
        }
        Err(error) => {
            tracing::error!(component = "store", %error, "cannot open the store; not accepting transfers until it recovers")
        }
    }
    let mut app = App::new(start, store, found, dwcp_sys::doorbell::Doorbell::create()?);
    let config_trouble = app.lock().config_error.clone();
    if let Some(trouble) = config_trouble {
        tracing::error!(component = "control", "configuration is invalid: {trouble}");
        app.note_error("control", "configuration", &trouble);
    }
    app.settings().log_warnings();
    app.store_file.clone_from(&places.store);
    let runtime = places.dataplane_socket.parent().map(Into::into).unwrap_or_default();
    let roots = roots::Roots { state: arguments.state_dir.clone(), runtime };
    if app.lock().jobs.is_recovered() {
        roots.keep_only(|job| app.lock().jobs.watch(job).is_some());
    }
    app.roots = Some(roots);
    app.drain_mark = DrainMark::new(places.drain_mark.clone());
    if app.drain_mark.is_set() {
        tracing::warn!(
            component = "control",
            "the node was draining when control was killed; continuing to drain"
        );
        let now = app.now();
        app.lock().jobs.set_draining(true, now);
    }
    app.cluster = cluster::Cluster::new(&arguments.state_dir);
    let tokens = tokens::Keyring::open(&arguments.state_dir);
    if let Some(trouble) = tokens.trouble() {
        tracing::error!(
            component = "http",
            trouble,
            "all tokens are rejected: cannot read the signing keys (`dwcp auth rotate`)"
        );
        app.note_error("control", "token_keys", trouble);
    }
    app.tokens = std::sync::Mutex::new(tokens);
    let app = Arc::new(app);
    tracing::info!(component = "control", version = env!("CARGO_PKG_VERSION"), "control started");
    let link = ipc::start(Arc::clone(&app), places.dataplane_socket.clone()).context("link thread")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("runtime")?;
    let result = runtime.block_on(serve(&app, &places));
    if result.is_ok() {
        app.drain_mark.keep(false);
    }
    app.stop();
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    if link.join().is_err() {
        tracing::error!(component = "link", "link thread panicked");
    }
    result
}

/// The store backend that the configuration selects.
fn store_place(state: &dwcp_config::State, places: &Locations) -> anyhow::Result<store::Location> {
    let file = places.store.clone();
    Ok(match state.backend {
        dwcp_config::StateBackend::Embedded => store::Location::File(file),
        dwcp_config::StateBackend::Postgres => {
            let server = store::Server::new(state).map_err(anyhow::Error::msg)?;
            store::Location::Server { server, copies: file }
        }
    })
}

async fn serve(app: &Arc<App>, places: &Locations) -> anyhow::Result<()> {
    // Install the handlers before announcing readiness, because an unhandled signal would kill the process.
    let mut hangup = signal(SignalKind::hangup())?;
    SigSet::from(Signal::SIGHUP).thread_unblock()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let notifier = Arc::new(Notifier::from_environment());
    let _listeners = http::start(app, places).await?;
    app.save_last_good();
    cluster::rejoin::start(app).await;
    tokio::spawn(cluster::protocol_switch::run(Arc::clone(app)));
    tokio::spawn(cluster::config_sync::run(Arc::clone(app)));
    tokio::spawn(cluster::auto_approve::run(Arc::clone(app)));
    tokio::spawn(gossip::run(Arc::clone(app)));
    tokio::spawn(monitor::run(Arc::clone(app), Arc::clone(&notifier)));
    notifier.send("READY=1");
    loop {
        tokio::select! {
            _ = hangup.recv() => {
                let app = Arc::clone(app);
                // `reload` logs its own errors. It calls fsync, which may block.
                tokio::task::spawn_blocking(move || drop(app.reload()));
            }
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }
    notifier.send("STOPPING=1");
    app.cluster.stop();
    tracing::info!(component = "control", "control is stopping; transfers continue in the dataplane");
    Ok(())
}

/// `EX_CONFIG` from sysexits.h.
const EXIT_CONFIG: u8 = 78;
const SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
