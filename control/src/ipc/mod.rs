//! The IPC thread. It connects to the dataplane, reconnects indefinitely, sends the runtime configuration, and moves
//! commands and events through the shared-memory rings. `NodeState` interprets the events. The dataplane's memory is
//! trusted only as far as `dwcp_abi::shm` validates it.
mod bandwidth_schedule;
mod ebpf_config;
mod runtime_config;
mod selector;

use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Admission, Attached, Event};
use dwcp_abi::shm::{Consumer, Producer, PushError, RECORD_BYTES_MAX, RingError};
use dwcp_job_adapter::startup;
use dwcp_resilience::Backoff;
use dwcp_sys::doorbell::Doorbell;
use dwcp_sys::fd_passing::FdsError;
use dwcp_sys::ipc::{DaemonLink, LinkError};
use dwcp_sys::shm::MappedSection;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::monitoring::stats::Attachment;
use crate::node::Node;
use crate::selector::SelectorHandle;
use crate::settings::StartupConfig;
use bandwidth_schedule::LimitWatcher;
use selector::ModelSender;

/// What the IPC thread may use.
pub(crate) struct IpcHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) selector: Arc<SelectorHandle>,
}

/// Why the dataplane is not attached.
#[derive(Debug, thiserror::Error)]
enum IpcError {
    #[error("no dataplane at {path}: {error}")]
    Connect { path: String, error: std::io::Error },
    #[error(transparent)]
    Link(LinkError),
    #[error(
        "the dataplane did not answer within {} s; it may still be starting",
        SETUP_TIMEOUT.as_secs()
    )]
    Timeout,
    #[error("link: {0}")]
    Ring(#[from] RingError),
    #[error("link: {0}")]
    Doorbell(#[from] dwcp_sys::doorbell::DoorbellError),
    #[error("link: {0}")]
    System(#[from] nix::errno::Errno),
    #[error("link: the dataplane closed the connection")]
    Closed,
    #[error("link: the dataplane sent unexpected data after setup")]
    UnexpectedData,
    #[error("the dataplane was unresponsive and was abandoned; its service manager must restart it")]
    Stuck,
    #[error("link: reattaching")]
    Reattach,
}

impl From<LinkError> for IpcError {
    fn from(error: LinkError) -> Self {
        // A socket timeout is reported as `WouldBlock`.
        let is_timeout = matches!(
            &error,
            LinkError::Socket(cause) | LinkError::Descriptors(FdsError::System(cause))
                if cause.kind() == std::io::ErrorKind::WouldBlock
        );
        if is_timeout { Self::Timeout } else { Self::Link(error) }
    }
}

/// Starts the thread, which exits when control stops.
pub(crate) fn start(handle: IpcHandle, socket: PathBuf) -> std::io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name("link".into()).spawn(move || run(&handle, &socket))
}

fn run(handle: &IpcHandle, path: &PathBuf) {
    let mut backoff = Backoff::new(&RECONNECT_PAUSES);
    // The last error that a dataplane reported. It is more useful than the connection errors that follow it.
    let mut reported: Option<String> = None;
    while !handle.node.ipc.is_stopping() {
        handle.node.ipc.heartbeat();
        let ended = match attach(&handle.node, path) {
            Ok((socket, attached, link)) => {
                backoff.handle_success();
                reported = None;
                let ended = serve(handle, socket, attached, link);
                handle.node.change(|state, _| state.handle_detached());
                handle.node.condition.note_change();
                ended
            }
            Err(error) => Err(error),
        };
        let error = match ended {
            Ok(()) => return,
            Err(IpcError::Reattach) => continue,
            Err(error) => error,
        };
        let is_version = matches!(&error, IpcError::Link(LinkError::Version { .. }));
        if is_version || matches!(&error, IpcError::Link(LinkError::Unable(_))) {
            reported = Some(error.to_string());
        }
        handle
            .node
            .lock()
            .handle_ipc_error(&reported.clone().unwrap_or_else(|| error.to_string()), is_version);
        wait(&handle.node, backoff.next_pause());
    }
}

fn attach(node: &Node, path: &PathBuf) -> Result<(UnixStream, Attached, DaemonLink), IpcError> {
    let connect = UnixStream::connect(path);
    let socket = connect.map_err(|error| IpcError::Connect { path: path.display().to_string(), error })?;
    socket.set_read_timeout(Some(SETUP_TIMEOUT)).map_err(LinkError::from)?;
    socket.set_write_timeout(Some(SETUP_TIMEOUT)).map_err(LinkError::from)?;
    let settings = node.settings();
    let config = &settings.config;
    let cores = startup::cores(config);
    let listen = config.peer_listen.to_string();
    let (attached, link) = DaemonLink::request(&socket, startup::attach(config, &cores, &listen))?;
    node.config.set_dataplane_startup(StartupConfig::of(
        attached.instance,
        config,
        &path.with_file_name(STARTUP_CONFIG_NAME),
    ));
    Ok((socket, attached, link))
}

/// Serves one connection. Returns `Ok` if control stops, and an error if the dataplane disconnects.
fn serve(
    handle: &IpcHandle,
    socket: UnixStream,
    attached: Attached,
    link: DaemonLink,
) -> Result<(), IpcError> {
    let mut generation = handle.node.ipc.generation();
    let mut schedule = LimitWatcher::default();
    let mut model = ModelSender::default();
    model.send(&handle.selector, &socket)?;
    send_runtime_config(&handle.node, &socket, &mut schedule, generation)?;
    socket.set_nonblocking(true).map_err(LinkError::from)?;
    let regions = link.workers.iter().map(|worker| worker.region.clone()).collect();
    let mut workers = link.workers.into_iter().map(Worker::new).collect::<Result<Vec<_>, _>>()?;
    let attachment = Attachment { attached, node: link.node, workers: regions };
    handle.node.change(|state, now| state.handle_attached(attachment, now));
    handle.node.condition.note_change();
    loop {
        handle.node.ipc.heartbeat();
        if handle.node.ipc.is_stopping() {
            return Ok(());
        }
        if handle.node.ipc.take_kill_request() {
            kill_dataplane(&socket, attached.pid)?;
            return Err(IpcError::Stuck);
        }
        if handle.node.ipc.take_reattach_request() {
            return Err(IpcError::Reattach);
        }
        // A configuration that is due anyway carries the new model.
        let needs_model = handle.node.ipc.generation() == generation && model.is_outdated(&handle.selector);
        if needs_model || schedule.has_expired(&handle.node.mesh().config, handle.node.now()) {
            handle.node.ipc.resend_config();
        }
        if handle.node.ipc.generation() != generation {
            generation = handle.node.ipc.generation();
            socket.set_nonblocking(false).map_err(LinkError::from)?;
            model.send(&handle.selector, &socket)?;
            send_runtime_config(&handle.node, &socket, &mut schedule, generation)?;
            socket.set_nonblocking(true).map_err(LinkError::from)?;
        }
        let mut is_busy = false;
        for (index, worker) in workers.iter_mut().enumerate() {
            is_busy |= worker.handle_events(handle, index)?;
            worker.send_commands(&handle.node, index)?;
        }
        sleep(&handle.node, &socket, &workers, is_busy)?;
        if let Err(error) = check_for_eof(&socket) {
            // Drain the rings: they still hold the last events, including job completions.
            let is_closed = matches!(error, IpcError::Closed);
            for (index, worker) in workers.iter_mut().enumerate().filter(|_| is_closed) {
                // The bound is many times a ring's capacity, and stops a writer that never ends.
                for _ in 0..FINAL_BATCHES_MAX {
                    if !worker.handle_events(handle, index)? {
                        break;
                    }
                }
            }
            return Err(error);
        }
    }
}

fn send_runtime_config(
    node: &Node,
    socket: &UnixStream,
    schedule: &mut LimitWatcher,
    generation: u64,
) -> Result<(), LinkError> {
    let (settings, mesh) = (node.settings(), node.mesh());
    let limits = schedule.begin(&mesh.config, node.now());
    let admission = Admission { open: settings.config.enabled && !node.lock().jobs.is_draining() };
    let tunnels = node.lock().tunnels.effective_tunnels(&mesh.config);
    runtime_config::send_own_files(socket, &node.own_files())?;
    runtime_config::send(socket, &mesh, &tunnels, limits, admission, generation)?;
    let allocations = crate::monitoring::history::configured(&mesh.config, limits.total, &limits.peers);
    let mut state = node.lock();
    state.peers.handle_allocations(&allocations);
    state.history.set_allocations(allocations);
    Ok(())
}

/// Kills the process at the other end of the socket. Its PID (`SO_PEERCRED`) cannot be reused while the socket is
/// connected. The PID must also match the one that the dataplane reported. Otherwise it may belong to a process that
/// only opened the socket on the dataplane's behalf.
fn kill_dataplane(socket: &UnixStream, reported: u32) -> Result<(), IpcError> {
    check_for_eof(socket)?;
    let pid = nix::sys::socket::getsockopt(&socket, nix::sys::socket::sockopt::PeerCredentials)?.pid();
    if u32::try_from(pid) == Ok(reported) {
        tracing::error!(
            component = "recovery",
            pid,
            "dataplane is unresponsive; killing it so that it restarts"
        );
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)?;
    }
    Ok(())
}

/// Sleeps until there is work, for at most one second.
fn sleep(node: &Node, socket: &UnixStream, workers: &[Worker], is_busy: bool) -> Result<(), IpcError> {
    let is_quiet = !is_busy && workers.iter().all(|worker| worker.events.prepare_sleep());
    let has_commands = node.lock().jobs.has_commands();
    let timeout = match (is_quiet, has_commands) {
        (false, _) => PollTimeout::ZERO,
        // No doorbell signals free space in a full ring, so poll.
        (true, true) => PollTimeout::from(FULL_RING_PAUSE_MS),
        (true, false) => PollTimeout::from(IDLE_PAUSE_MS),
    };
    let doorbells = workers.iter().map(|worker| worker.event_doorbell.as_fd());
    wait_for(node.ipc.doorbell().as_fd(), std::iter::once(socket.as_fd()).chain(doorbells), timeout)?;
    node.ipc.doorbell().reset()?;
    for worker in workers {
        worker.events.wake();
        worker.event_doorbell.reset()?;
    }
    Ok(())
}

fn wait(node: &Node, pause: Duration) {
    let timeout = PollTimeout::try_from(pause).unwrap_or(PollTimeout::from(IDLE_PAUSE_MS));
    // On any error, sleep and then try to connect again.
    if wait_for(node.ipc.doorbell().as_fd(), std::iter::empty(), timeout).is_err()
        || node.ipc.doorbell().reset().is_err()
    {
        std::thread::park_timeout(pause);
    }
}

fn wait_for<'a>(
    wake: BorrowedFd<'a>,
    others: impl Iterator<Item = BorrowedFd<'a>>,
    timeout: PollTimeout,
) -> Result<(), nix::errno::Errno> {
    let mut sources: Vec<PollFd<'_>> =
        std::iter::once(wake).chain(others).map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
    match poll(&mut sources, timeout) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => Ok(()),
        Err(error) => Err(error),
    }
}

/// After setup the dataplane sends nothing on the socket, so only EOF can be read.
fn check_for_eof(mut socket: &UnixStream) -> Result<(), IpcError> {
    match socket.read(&mut [0; 16]) {
        Ok(0) => Err(IpcError::Closed),
        Ok(_) => Err(IpcError::UnexpectedData),
        Err(error)
            if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::Interrupted) =>
        {
            Ok(())
        }
        Err(error) => Err(LinkError::from(error).into()),
    }
}

/// Control's ends of one worker's rings.
struct Worker {
    commands: Producer<MappedSection>,
    events: Consumer<MappedSection>,
    command_doorbell: Doorbell,
    event_doorbell: Doorbell,
    buffer: Vec<u8>,
}

impl Worker {
    fn new(worker: dwcp_sys::ipc::WorkerLink) -> Result<Self, IpcError> {
        let commands = worker.region.command_producer()?;
        let events = worker.region.event_consumer()?;
        // A previous control process may have queued commands without ringing the doorbell.
        worker.command_doorbell.ring()?;
        let (command_doorbell, event_doorbell) = (worker.command_doorbell, worker.event_doorbell);
        Ok(Self { commands, events, command_doorbell, event_doorbell, buffer: vec![0; RECORD_BYTES_MAX] })
    }

    /// Handles a batch of events. Returns whether more may be pending.
    fn handle_events(&mut self, handle: &IpcHandle, index: usize) -> Result<bool, IpcError> {
        for _ in 0..EVENTS_PER_BATCH {
            match self.events.pop(&mut self.buffer) {
                Ok(None) => return Ok(false),
                Ok(Some(length)) => match Event::decode(&self.buffer[..length]) {
                    Ok(event) => handle_event(handle, index, &event),
                    Err(error) => {
                        handle.node.change(|state, _| state.handle_malformed_event(index, &error.to_string()))
                    }
                },
                Err(error @ (RingError::Corrupt { .. } | RingError::BufferTooSmall { .. })) => {
                    self.events.reset();
                    handle.node.change(|state, _| state.handle_malformed_event(index, &error.to_string()));
                }
                Err(error @ RingError::Shape { .. }) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Pushes pending commands and wakes the worker once at the end, so that the worker has a job's rate limit before
    /// the job starts sending.
    fn send_commands(&mut self, node: &Node, index: usize) -> Result<(), IpcError> {
        let mut wakes = false;
        while let Some(command) = next_command(node, index) {
            match self.commands.push(&command) {
                Ok(is_asleep) => {
                    node.lock().jobs.handle_command_taken(index);
                    wakes |= is_asleep;
                }
                Err(PushError::Full) => break,
                Err(PushError::Corrupt { .. }) => {
                    // The worker detects the corruption, resets its ring and reports it, which triggers a snapshot.
                    wakes = true;
                    break;
                }
                Err(error @ PushError::TooLarge { .. }) => {
                    tracing::error!(component = "link", worker = index, %error, "command dropped");
                    node.lock().jobs.handle_command_taken(index);
                }
            }
        }
        if wakes {
            self.command_doorbell.ring()?;
        }
        Ok(())
    }
}

fn handle_event(handle: &IpcHandle, worker: usize, event: &Event<'_>) {
    if let Event::CodecTrial(trial) = event {
        return selector::handle_trial(&handle.selector, trial);
    }
    if let Event::SelectorCounts(counts) = event {
        return selector::handle_counts(&handle.selector, counts);
    }
    if let Event::Pong(pong) = event {
        handle.node.pings.handle_pong(pong);
    }
    if let Event::Baselines(part) = event {
        handle.node.baseline_lists.handle_part(part);
    }
    let mesh = handle.node.mesh();
    handle.node.change(|state, now| state.handle_event(worker, event, &mesh.config, now));
}

/// Copies the next command for a worker, so that the state is not locked while the command is pushed.
fn next_command(node: &Node, worker: usize) -> Option<Vec<u8>> {
    node.lock().jobs.next_command(worker).map(<[u8]>::to_vec)
}

/// The file with the dataplane's startup configuration, next to its socket.
const STARTUP_CONFIG_NAME: &str = "dataplane.json";
const RECONNECT_PAUSES: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_millis(500),
    Duration::from_millis(1000),
];
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
const FINAL_BATCHES_MAX: u32 = 64;
const EVENTS_PER_BATCH: usize = 512;
const FULL_RING_PAUSE_MS: u8 = 20;
const IDLE_PAUSE_MS: u16 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_dataplane_may_still_be_starting() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        let attach = startup::attach(&dwcp_config::Config::default(), &[], "");
        let error = IpcError::from(DaemonLink::request(&ours, attach).unwrap_err());
        let reported = "the dataplane did not answer within 5 s; it may still be starting";
        assert_eq!(error.to_string(), reported);
    }
}
