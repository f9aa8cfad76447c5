//! `dwcp-control`, the control daemon. It serves the HTTP API, manages jobs, and configures and monitors the dataplane;
//! payload never passes through it. This file starts and stops its threads and tasks.
mod admin;
mod app;
mod arguments;
mod auth;
mod cluster;
mod fleet;
mod grants;
mod health;
mod hooks;
mod http;
mod incoming;
mod ipc;
mod jobs;
mod mesh;
mod metrics;
mod models;
mod monitoring;
mod node;
mod pairing;
mod peers;
mod prediction;
mod rollout;
mod scheduler;
mod schedules;
mod selector;
mod server;
mod settings;
mod store;
mod swarm;
mod tasks;
mod traces;
mod transfers;
mod tunnels;
mod unattended;
mod util;
mod validation;
mod watches;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Context;
use clap::Parser;
use dwcp_api::ClusterBootstrapRequest;
use dwcp_sys::service::Notifier;
use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{SignalKind, signal};

use crate::app::App;
use crate::arguments::{Arguments, BackupCommand, Locations};
use crate::monitoring::log_buffer::LogBuffer;
use crate::node::draining::DrainMark;
use crate::node::roots::Roots;
use crate::node::{NodeFiles, NodeParts};
use crate::settings::{ActiveConfig, Sources};

fn main() -> ExitCode {
    dwcp_sys::process::survive_file_size_limit();
    let arguments = Arguments::parse();
    if let Some(command) = arguments.backup {
        return run_backup_command(command, &arguments);
    }
    if !arguments.validate {
        dwcp_log::report_panics(monitoring::log::COMPONENT);
        // SIGHUP stays pending until `serve` handles it. Blocking a valid signal cannot fail.
        let _blocked = SigSet::from(Signal::SIGHUP).thread_block();
    }
    let path =
        dwcp_config::locate(arguments.config.as_deref(), std::env::var_os("DWCP_CONFIG").map(PathBuf::from));
    let sources = Sources::new(path, &arguments.state_dir);
    let loaded = settings::load(&sources).or_else(|diagnostics| {
        if arguments.validate {
            eprintln!("{diagnostics}");
            return Err(ExitCode::from(EXIT_CONFIG));
        }
        dwcp_log::report_error(
            monitoring::log::COMPONENT,
            "invalid configuration",
            &[("error", &diagnostics.to_string())],
        );
        settings::load_last_good(&sources, diagnostics).ok_or(ExitCode::from(EXIT_CONFIG))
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
    if let Some(schema) = arguments.downgrade {
        return downgrade(&arguments, &settings.config.state, schema);
    }
    let log_buffer = Arc::new(LogBuffer::new(SystemTime::now().into()));
    let level = monitoring::log::start(settings.config.monitoring.log_level, Arc::clone(&log_buffer));
    match run(&arguments, ActiveConfig::new(settings, sources, level), log_buffer) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            dwcp_log::report_error(
                monitoring::log::COMPONENT,
                "cannot run",
                &[("error", &format!("{error:#}"))],
            );
            ExitCode::FAILURE
        }
    }
}

fn run_backup_command(command: BackupCommand, arguments: &Arguments) -> ExitCode {
    let output = store::offline_backup::take(command, &arguments.state_dir)
        .and_then(|report| serde_json::to_string(&report).map_err(anyhow::Error::from));
    match output {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn downgrade(arguments: &Arguments, state: &dwcp_config::State, schema: usize) -> ExitCode {
    let location = store_location(state, arguments.state_dir.join(arguments::STORE_NAME));
    match location.and_then(|location| Ok(store::downgrade(&location, schema)?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments, config: ActiveConfig, log_buffer: Arc<LogBuffer>) -> anyhow::Result<()> {
    let bootstrap = arguments.bootstrap.then(|| serde_json::from_reader(std::io::stdin()));
    let bootstrap = bootstrap.transpose().context("cannot read the seeds and the owner key")?;
    let settings = config.settings();
    let locations = Locations::new(arguments, &settings.config)?;
    let location = store_location(&settings.config.state, locations.store.clone())?;
    let (store, recovered) = store::Store::open(location)?;
    match &recovered {
        Ok(recovered) => {
            let (unfinished, next_job) = (recovered.unfinished.len(), recovered.next_id);
            tracing::info!(component = "store", unfinished, next_job, "state read");
        }
        Err(error) => {
            tracing::error!(component = "store", %error, "cannot open the store; not accepting transfers until it recovers")
        }
    }
    let runtime_dir = locations.dataplane_socket.parent().map(Into::into).unwrap_or_default();
    let files = NodeFiles {
        state_dir: arguments.state_dir.clone(),
        store: locations.store.clone(),
        drain_mark: DrainMark::new(locations.drain_mark.clone()),
        roots: Some(Roots { state: arguments.state_dir.clone(), runtime: runtime_dir }),
    };
    let doorbell = dwcp_sys::doorbell::Doorbell::create()?;
    let app = App::new(NodeParts { files, config, store, recovered, doorbell }, log_buffer);
    resume_previous_run(&app);
    tracing::info!(component = "control", version = env!("CARGO_PKG_VERSION"), "control started");
    let ipc = ipc::IpcHandle { node: Arc::clone(&app.node), selector: Arc::clone(&app.selector) };
    let ipc_thread = ipc::start(ipc, locations.dataplane_socket.clone()).context("IPC thread")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("runtime")?;
    let result = runtime.block_on(serve(&app, &locations, bootstrap));
    if result.is_ok() {
        app.node.files.drain_mark.set(false);
    }
    app.node.ipc.stop();
    scheduler::tasks::forecasts::save(&app.scheduler);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    if ipc_thread.join().is_err() {
        tracing::error!(component = "link", "IPC thread panicked");
    }
    result
}

/// Continues from the files that the previous process left, and reports the ones that are unusable.
fn resume_previous_run(app: &App) {
    app.rollout.rollouts.count_start();
    let config_error = app.node.lock().faults.config_error().map(str::to_owned);
    if let Some(error) = config_error {
        tracing::error!(component = "control", "configuration is invalid: {error}");
        app.node.note_error("control", "configuration", &error);
    }
    app.node.settings().log_warnings();
    let is_recovered = app.node.lock().jobs.is_recovered();
    if is_recovered && let Some(roots) = app.node.files.roots.as_ref() {
        roots.retain(|job| app.node.lock().jobs.watch(job).is_some());
    }
    if app.node.files.drain_mark.is_set() {
        tracing::warn!(
            component = "control",
            "the node was draining when control was killed; continuing to drain"
        );
        let now = app.node.now();
        app.node.lock().jobs.set_draining(true, now);
    }
    let keyring_error = util::lock(&app.server.keyring).load_error().map(str::to_owned);
    if let Some(error) = keyring_error {
        tracing::error!(
            component = "http",
            trouble = error,
            "all tokens are rejected: cannot read the signing keys (`dwcp auth rotate`)"
        );
        app.node.note_error("control", "token_keys", &error);
    }
}

/// The store backend that the configuration selects.
fn store_location(state: &dwcp_config::State, file: PathBuf) -> anyhow::Result<store::Location> {
    Ok(match state.backend {
        dwcp_config::StateBackend::Embedded => store::Location::File(file),
        dwcp_config::StateBackend::Postgres => {
            let server = store::Server::new(state).map_err(anyhow::Error::msg)?;
            store::Location::Server { server, backup_path: file }
        }
    })
}

async fn serve(
    app: &App,
    locations: &Locations,
    bootstrap: Option<ClusterBootstrapRequest>,
) -> anyhow::Result<()> {
    // Install the handlers before announcing readiness, because an unhandled signal would kill the process.
    let mut hangup = signal(SignalKind::hangup())?;
    SigSet::from(Signal::SIGHUP).thread_unblock()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let notifier = Arc::new(Notifier::from_environment());
    // This precedes the listeners, so that no probe finds the node ready before it is a member.
    let bootstrap =
        bootstrap.map(|request| cluster::tasks::bootstrap::prepare(Arc::clone(&app.cluster), request));
    let _listeners = server::start(app, locations).await?;
    if let Err(error) =
        admin::stop::start(Arc::clone(&app.node), Arc::clone(&app.arrivals), &locations.stop_socket)
    {
        tracing::error!(component = "control", %error, "cannot listen on stop.sock; a stop will not wait for streams or hooks");
    }
    app.node.config.save_last_good();
    tasks::start(app, &notifier).await;
    if let Some(bootstrap) = bootstrap {
        tokio::spawn(bootstrap);
    }
    notifier.send("READY=1");
    loop {
        tokio::select! {
            _ = hangup.recv() => {
                let node = Arc::clone(&app.node);
                // `reload` logs its own errors. It calls fsync, which may block.
                tokio::task::spawn_blocking(move || drop(node.reload()));
            }
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }
    notifier.send("STOPPING=1");
    app.cluster.cluster.stop();
    tracing::info!(component = "control", "control is stopping; transfers continue in the dataplane");
    Ok(())
}

/// `EX_CONFIG` from sysexits.h.
const EXIT_CONFIG: u8 = 78;
const SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
