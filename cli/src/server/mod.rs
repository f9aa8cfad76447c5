//! `dwcp server`: runs both daemons in the foreground, for hosts without a service manager. [`supervisor`] makes the
//! decisions, and this file owns the processes. It relays no data, and only [`stop`] sends a request to control.
//! [`fd_store`] holds the dataplane's listening sockets across restarts.
mod bootstrap;
mod child;
mod fd_store;
pub(crate) mod locate;
mod log;
mod orphans;
mod stop;
mod supervisor;

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use dwcp_config::Config;
use dwcp_sys::dir_lock::DirLock;
use dwcp_sys::state_dir::{self, RUNTIME_MODE, STATE_MODE};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::Instant;

use crate::arguments::Server;
use crate::configuration;
use crate::context::Context;
use crate::endpoint::RUNTIME_DIRECTORIES;
use crate::exit::{CliError, Code};
use crate::output;
pub(crate) use bootstrap::Bootstrap;
pub(crate) use child::run_child;
use fd_store::DataplaneStore;
pub(crate) use stop::prepare_stop;
use supervisor::{Backoff, Daemon, Input, Output, Reason, Supervisor};

/// Runs until SIGTERM or SIGINT.
pub(crate) async fn run(
    context: &Context,
    arguments: &Server,
    bootstrap: Option<Bootstrap>,
) -> Result<Code, CliError> {
    log::start(context);
    supervise(arguments, bootstrap).await.map_err(|failure| log::report(context, failure))
}

async fn supervise(arguments: &Server, bootstrap: Option<Bootstrap>) -> Result<Code, CliError> {
    // Handled from the start, because the default action ends the process.
    let hangup = signal(SignalKind::hangup()).map_err(no_signals)?;
    let config = config(arguments)?;
    let directories = directories(arguments)?;
    let mut driver = Driver::new(arguments, &directories, pauses(&config))?;
    driver.control.bootstrap = bootstrap;
    driver.run(hangup).await
}

fn no_signals(error: std::io::Error) -> CliError {
    CliError::general(format!("cannot wait for signals: {error}"))
}

/// The configuration that determines the restart delays. If the files are invalid but a last good configuration is
/// stored, this function returns the defaults. Control then uses the stored configuration and logs that it does.
fn config(arguments: &Server) -> Result<Config, CliError> {
    match node(arguments).require(None) {
        Ok(loaded) => Ok(loaded.config),
        Err(_) if arguments.state.path.join(dwcp_config::LAST_GOOD_NAME).exists() => Ok(Config::default()),
        Err(failure) => Err(failure),
    }
}

/// The configuration with which `dwcp server` starts the node.
pub(crate) fn node(arguments: &Server) -> configuration::Node {
    configuration::Node::starting(arguments.config.as_deref(), &arguments.state.path)
}

fn pauses(config: &Config) -> Backoff {
    Backoff {
        first: config.recovery.backoff.clone(),
        first_count: usize::try_from(config.recovery.max_retries).unwrap_or(usize::MAX),
        then: config.monitoring.health_check_interval,
    }
}

struct Driver {
    ourselves: PathBuf,
    runtime: PathBuf,
    dataplane: Process,
    control: Process,
    supervisor: Supervisor,
    store: DataplaneStore,
    started: Instant,
}

/// A daemon's command line, and its process while it runs.
struct Process {
    command: Vec<OsString>,
    /// The cluster that control must form, if any.
    bootstrap: Option<Bootstrap>,
    child: Option<Child>,
}

impl Driver {
    fn new(arguments: &Server, directories: &Directories, pauses: Backoff) -> Result<Self, CliError> {
        let ourselves = std::env::current_exe()
            .map_err(|error| CliError::general(format!("cannot find this program's path: {error}")))?;
        // Refuse to start if a dataplane already runs here: it would keep running, and our control would connect to it.
        if let Ok(None) = DirLock::acquire(&directories.runtime, PREVIOUS_EXIT_TIMEOUT) {
            return Err(taken(&directories.runtime));
        }
        log_runtime_directory(&directories.runtime);
        let process = |daemon: Daemon| -> Result<Process, CliError> {
            let program = locate::program(daemon.program(), &ourselves)?;
            Ok(Process {
                command: command_line(program, arguments, directories),
                bootstrap: None,
                child: None,
            })
        };
        Ok(Self {
            dataplane: process(Daemon::Dataplane)?,
            control: process(Daemon::Control)?,
            ourselves,
            runtime: directories.runtime.clone(),
            supervisor: Supervisor::new(pauses),
            store: DataplaneStore::new(&directories.runtime)?,
            started: Instant::now(),
        })
    }

    async fn run(mut self, mut hangup: unix::Signal) -> Result<Code, CliError> {
        let mut terminate = signal(SignalKind::terminate()).map_err(no_signals)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(no_signals)?;
        let mut child_exited = signal(SignalKind::child()).map_err(no_signals)?;
        let runtime = self.runtime.clone();
        // The drain begins when it is first polled.
        let mut drain = std::pin::pin!(stop::drain(&runtime));
        loop {
            orphans::reap(&[&self.dataplane, &self.control].map(|process| process.child.as_ref()?.id()));
            if let Some(reason) = self.act() {
                return finish(reason);
            }
            let due = self.supervisor.poll_timeout();
            let input = tokio::select! {
                status = ended(&mut self.dataplane) => self.reap(Daemon::Dataplane, status),
                status = ended(&mut self.control) => self.reap(Daemon::Control, status),
                _ = terminate.recv() => Input::Stop,
                _ = interrupt.recv() => Input::Stop,
                _ = hangup.recv() => Input::Reload,
                () = elapsed(self.started, due) => Input::Elapsed,
                () = &mut drain, if self.supervisor.is_draining() => Input::Drained,
                _ = child_exited.recv() => continue,
                () = self.store.keep() => continue,
            };
            if input == Input::Stop {
                let manner = if self.supervisor.is_stopping() {
                    " at once"
                } else {
                    "; a second signal skips the drain"
                };
                tracing::info!("stopping{manner}");
            }
            self.supervisor.handle(self.started.elapsed(), input);
        }
    }

    /// Performs the supervisor's pending actions. Returns the reason to exit, if there is one.
    fn act(&mut self) -> Option<Reason> {
        while let Some(output) = self.supervisor.poll_output() {
            match output {
                Output::Start(daemon) => {
                    let input = self.start(daemon);
                    self.supervisor.handle(self.started.elapsed(), input);
                }
                Output::Announce(daemon, pause) => {
                    let seconds = pause.as_secs();
                    tracing::info!("starting {} again in {seconds} s", daemon.program());
                }
                Output::Reload(daemon) => {
                    tracing::info!("passing SIGHUP to {}", daemon.program());
                    self.send(daemon, Signal::SIGHUP);
                }
                Output::Terminate(daemon) => self.send(daemon, Signal::SIGTERM),
                Output::Kill(daemon) => {
                    tracing::warn!("killing {}", daemon.program());
                    self.send(daemon, Signal::SIGKILL);
                }
                Output::Exit(reason) => return Some(reason),
            }
        }
        None
    }

    fn start(&mut self, daemon: Daemon) -> Input {
        let mut command = Command::new(&self.ourselves);
        // With a separate process group, Ctrl-C reaches only the supervisor, which stops the daemons in order. Setting
        // argv[0] prevents the multicall rewrite.
        command.arg0("dwcp").process_group(0).kill_on_drop(true).stdin(Stdio::null());
        command.arg("child").arg("--parent").arg(std::process::id().to_string()).arg("--");
        // Socket activation variables that are meant for this process must not reach its children.
        command.env_remove("LISTEN_FDS").env_remove("LISTEN_PID").env_remove("LISTEN_FDNAMES");
        if daemon == Daemon::Dataplane {
            self.store.hand_over(command.as_std_mut());
        }
        let process = self.process(daemon);
        command.args(&process.command);
        let spawned = match &process.bootstrap {
            Some(bootstrap) => bootstrap.spawn_control(&mut command),
            None => spawn(&mut command),
        };
        match spawned {
            Ok(child) => {
                let pid = child.id().unwrap_or_default();
                process.child = Some(child);
                tracing::info!(pid, "started {}", daemon.program());
                Input::Started(daemon)
            }
            Err(error) => {
                tracing::error!(%error, "cannot start {}", daemon.program());
                Input::Ended(daemon, None)
            }
        }
    }

    fn reap(&mut self, daemon: Daemon, status: std::io::Result<ExitStatus>) -> Input {
        self.process(daemon).child = None;
        let (text, code) = match &status {
            Ok(status) => (describe(*status), status.code()),
            Err(error) => (format!("could not be waited for: {error}"), None),
        };
        if self.supervisor.is_stopping() {
            tracing::info!("{} {text}", daemon.program());
        } else {
            tracing::error!("{} {text}", daemon.program());
        }
        Input::Ended(daemon, code)
    }

    /// Signals a daemon. Its handle is cleared as soon as it is reaped, so its PID cannot have been reused.
    fn send(&mut self, daemon: Daemon, signal: Signal) {
        let pid =
            self.process(daemon).child.as_ref().and_then(Child::id).and_then(|pid| i32::try_from(pid).ok());
        let Some(pid) = pid else { return };
        if let Err(error) = kill(Pid::from_raw(pid), signal) {
            tracing::error!(%error, "cannot signal {}", daemon.program());
        }
    }

    fn process(&mut self, daemon: Daemon) -> &mut Process {
        match daemon {
            Daemon::Dataplane => &mut self.dataplane,
            Daemon::Control => &mut self.control,
        }
    }
}

/// Starts a process with SIGHUP blocked. The mask survives `execve`, so a signal that arrives before the process has
/// installed its handler stays pending instead of killing it.
fn spawn(command: &mut Command) -> std::io::Result<Child> {
    let hangup = SigSet::from(Signal::SIGHUP);
    hangup.thread_block()?;
    let child = command.spawn();
    hangup.thread_unblock()?;
    child
}

/// Waits for a daemon to exit. Never returns if it is not running.
async fn ended(process: &mut Process) -> std::io::Result<ExitStatus> {
    match &mut process.child {
        Some(child) => child.wait().await,
        None => std::future::pending().await,
    }
}

async fn elapsed(started: Instant, due: Option<Duration>) {
    match due {
        Some(due) => tokio::time::sleep_until(started + due).await,
        None => std::future::pending().await,
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("ended with exit code {code}"),
        (None, Some(signal)) if signal == Signal::SIGKILL as i32 => {
            format!("was ended by signal {signal}{OOM_HINT}")
        }
        (None, Some(signal)) => format!("was ended by signal {signal}"),
        (None, None) => "ended".to_owned(),
    }
}

/// The kernel reports an OOM kill only in its own log, which a container cannot see.
const OOM_HINT: &str =
    "; unless it was sent deliberately, memory ran out: lower `dataplane.buffer_memory` or raise the limit";

fn finish(reason: Reason) -> Result<Code, CliError> {
    match reason {
        Reason::Stopped => Ok(Code::Ok),
        Reason::Configuration(daemon) => {
            Err(CliError::new(Code::Configuration, format!("{} refuses the configuration", daemon.program()))
                .with_hint("see its error above, or check the file with `dwcp config validate`"))
        }
    }
}

/// Logs the environment variable that other commands need to find the runtime directory, unless they search that
/// directory by default.
fn log_runtime_directory(runtime: &Path) {
    if !RUNTIME_DIRECTORIES.iter().any(|usual| runtime == Path::new(usual)) {
        let place = output::quoted(&runtime.to_string_lossy());
        tracing::info!("other commands need: export DWCP_RUNTIME_DIR={place}");
    }
}

fn taken(runtime: &Path) -> CliError {
    CliError::new(Code::Refused, format!("a node is already running in {}", runtime.display()))
        .with_hint("`dwcp status` shows it; a second node needs its own --runtime-dir and --state-dir")
}

/// How long a dataplane may take to exit after its supervisor was killed.
const PREVIOUS_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

struct Directories {
    state: PathBuf,
    runtime: PathBuf,
}

fn directories(arguments: &Server) -> Result<Directories, CliError> {
    let state = make(&arguments.state.path, STATE_MODE)?;
    // Refuse another user's node. The dataplane would reject that user's key, and that user could not read the files
    // that control would write here.
    if let Ok(key) = std::fs::metadata(state.join("identity.pem"))
        && ![0, nix::unistd::geteuid().as_raw()].contains(&key.uid())
    {
        let text = format!("the node in {} belongs to another user", state.display());
        let hint = "`systemctl start dwcp` starts it; a node of your own needs --state-dir and --runtime-dir";
        return Err(CliError::new(Code::Permission, text).with_hint(hint));
    }
    if let Some(runtime) = arguments.runtime_dir.clone().or_else(service_runtime_directory) {
        return Ok(Directories { state, runtime: make(&runtime, RUNTIME_MODE)? });
    }
    let mut failure = None;
    for place in RUNTIME_DIRECTORIES {
        match make(Path::new(place), RUNTIME_MODE) {
            Ok(runtime) => return Ok(Directories { state, runtime }),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or_else(|| CliError::general("no runtime directory")))
}

/// The first directory that the service manager created (systemd.exec(5), RuntimeDirectory=).
fn service_runtime_directory() -> Option<PathBuf> {
    let directories = std::env::var_os("RUNTIME_DIRECTORY")?;
    std::env::split_paths(&directories).next().filter(|directory| !directory.as_os_str().is_empty())
}

/// Creates the directory if it is missing, and returns its absolute path.
fn make(directory: &Path, mode: u32) -> Result<PathBuf, CliError> {
    let made = state_dir::make(directory, mode).and_then(|warning| {
        if let Some(warning) = warning {
            tracing::warn!("{}: {warning}", directory.display());
        }
        let path = std::path::absolute(directory)?;
        nix::unistd::access(&path, nix::unistd::AccessFlags::W_OK)?;
        Ok(path)
    });
    made.map_err(|error| {
        let code = match error.kind() {
            std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem => Code::Permission,
            _ => Code::General,
        };
        CliError::new(code, format!("cannot use {}: {error}", directory.display()))
            .with_hint("specify writable directories with --state-dir and --runtime-dir")
    })
}

fn command_line(program: PathBuf, arguments: &Server, directories: &Directories) -> Vec<OsString> {
    let mut command = vec![program.into_os_string()];
    if let Some(config) = configuration::locate(arguments.config.as_deref()) {
        command.extend(["--config".into(), config.into_os_string()]);
    }
    command.extend(["--state-dir".into(), directories.state.clone().into_os_string()]);
    command.extend(["--runtime-dir".into(), directories.runtime.clone().into_os_string()]);
    command
}
