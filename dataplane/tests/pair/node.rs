//! A dataplane process, with the test acting as its control: it attaches, sends the configuration, and may detach and
//! reattach. Commands are in [`super::commands`] and events in [`super::events`].
use std::collections::HashMap;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dwcp_abi::ipc::{
    Access, Admission, Attach, Attached, Class, ConfigEnd, Ebpf, Export, Fairness, GuardMode, IPC_VERSION,
    LogLevel, PathClassification, Peer, Rdma, Setup, Transport, Tunnel, TunnelAllow,
};
use dwcp_abi::shm::{Consumer, NodeCounter, PageError, Producer, WorkerCounter};
use dwcp_abi::wire::TreeOptions;
use dwcp_sys::ipc::{DaemonLink, send_message};
use dwcp_sys::shm::MappedSection;
use dwcp_testkit::{Daemon, Process, Wait, address};
use tempfile::TempDir;

use crate::pair::events::End;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Reading shared memory is cheap, and some tests must act while a transfer still runs.
pub(crate) const WAIT: Wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(1));

pub(crate) const CLEAR: Shape = Shape { workers: 1, backend: 0, encrypt: false };

pub(crate) struct Node {
    pub(crate) root: PathBuf,
    /// Transport settings for the next configuration.
    pub(crate) transport: Transport,
    /// Listen address and target of each tunnel in the next configuration. All go through `peer`.
    pub(crate) tunnels: Vec<(String, String)>,
    /// Tunnel targets that the peer may connect to.
    pub(crate) allow: Vec<(String, u16)>,
    /// Rate limit per bulk connection, in bytes per second; 0 = none.
    pub(crate) bulk_bytes_per_s: u64,
    /// The RDMA device in the next configuration; `None` disables RDMA.
    pub(crate) rdma: Option<&'static str>,
    /// Filter rules for the next jobs.
    pub(crate) filters: Vec<u8>,
    /// Peers' access to the export in the next configuration.
    pub(crate) access: Access,
    /// Whether the export is `privileged` in the next configuration.
    pub(crate) privileged: bool,
    /// Rate limit per peer, in bytes per second; 0 = none.
    pub(crate) peer_bytes_per_s: u64,
    /// Whether the next configuration sets `stay_connected`.
    pub(crate) stays_connected: bool,
    /// Whether the next configuration refuses new jobs from peers.
    pub(crate) draining: bool,
    /// Whether commands are queued without ringing the worker's doorbell.
    pub(crate) holds_bells: bool,
    /// Tree options for the next jobs.
    pub(crate) tree: TreeOptions,
    generation: u64,
    shape: Shape,
    listen: String,
    process: Process,
    pub(crate) daemon: Daemon,
    control: Option<Control>,
    /// Job results received so far.
    pub(crate) ends: HashMap<u64, End>,
}

/// Control's side of the IPC channel.
pub(crate) struct Control {
    socket: UnixStream,
    pub(crate) attached: Attached,
    pub(crate) link: DaemonLink,
    commands: Vec<Producer<MappedSection>>,
    pub(crate) events: Vec<Consumer<MappedSection>>,
}

/// The parameters of a dataplane under test.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) workers: u16,
    pub(crate) backend: u8,
    pub(crate) encrypt: bool,
}

/// A peer as it appears in the configuration.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    pub(crate) name: &'a str,
    pub(crate) fingerprint: [u8; 32],
    pub(crate) address: &'a str,
}

pub(crate) fn transport(shape: Shape) -> Transport {
    Transport {
        links: PathClassification::Hybrid,
        min_streams: 1,
        initial_streams: 8,
        max_streams: 256,
        tcp_streams: 0,
        scaling_thousandths: 1500,
        encrypt: shape.encrypt,
        congestion: 2,
        send_buffer_size: 0,
        recv_buffer_size: 0,
        pacing_bytes_per_s: 0,
        connect_timeout_ms: 10_000,
        read_timeout_ms: 10_000,
        write_timeout_ms: 10_000,
        codec: 0,
        codec_level: 0,
        codec_adaptive: true,
        codec_ratio_min_thousandths: 1100,
        deltas: false,
        delta_portfolio: true,
        baseline_store_bytes: 1 << 30,
        baseline_chain_max: 10,
        baseline_interval_s: 300,
        dictionary_interval_s: 0,
        storage_concurrency: 64,
        fairness: Fairness::Fair,
        log_level: LogLevel::Info,
    }
}

/// A sender and a receiver that know each other as `peer`.
pub(crate) fn pair(shape: Shape) -> (TempDir, Node, Node) {
    let address = address();
    pair_over(shape, &address, &address)
}

/// A pair whose receiver listens at one address and is dialled at another.
pub(crate) fn pair_over(shape: Shape, listen: &str, dial: &str) -> (TempDir, Node, Node) {
    let directory = TempDir::new().unwrap();
    let mut sender = Node::start(&directory.path().join("a"), shape, "");
    let mut receiver = Node::start(&directory.path().join("b"), shape, listen);
    sender.know(&[receiver.named("peer", dial)]);
    receiver.know(&[sender.named("peer", "")]);
    (directory, sender, receiver)
}

impl Node {
    pub(crate) fn start(root: &Path, shape: Shape, listen: &str) -> Self {
        fs::create_dir_all(root.join("export")).unwrap();
        let daemon = daemon(root);
        let process = daemon.spawn(&mut command(&daemon));
        let listen = listen.to_owned();
        let (root, transport) = (root.to_owned(), transport(shape));
        let (control, ends) = (None, HashMap::new());
        let mut node = Self {
            root,
            transport,
            tunnels: Vec::new(),
            allow: Vec::new(),
            bulk_bytes_per_s: 0,
            rdma: None,
            filters: Vec::new(),
            access: Access::ReadWrite,
            privileged: false,
            peer_bytes_per_s: 0,
            stays_connected: false,
            draining: false,
            holds_bells: false,
            tree: TreeOptions::NONE,
            generation: 0,
            shape,
            listen,
            process,
            daemon,
            control,
            ends,
        };
        node.attach();
        node
    }

    /// `kill -9`, followed by a new process that knows none of the old jobs.
    pub(crate) fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    /// A clean shutdown with SIGTERM, followed by a new process.
    pub(crate) fn stop_and_restart(&mut self) {
        self.control = None;
        assert!(self.process.stop().unwrap().success());
        self.restart();
    }

    /// `kill -9`, followed by a new process with a variable in its environment.
    pub(crate) fn restart_with(&mut self, variable: &str, value: &str) {
        self.kill();
        self.process = self.daemon.spawn(command(&self.daemon).env(variable, value));
        self.attach();
    }

    pub(crate) fn kill(&mut self) {
        self.control = None;
        self.process.kill();
    }

    pub(crate) fn restart(&mut self) {
        self.process = self.daemon.spawn(&mut command(&self.daemon));
        self.ends.clear();
        self.attach();
    }

    /// Simulates a crash of control by dropping its socket and mappings.
    pub(crate) fn detach(&mut self) {
        self.control = None;
    }

    /// Attaches or reattaches as control.
    pub(crate) fn attach(&mut self) {
        let socket = connect(&self.root.join("run/dataplane.sock"));
        let attach = Attach {
            version: IPC_VERSION,
            workers: self.shape.workers,
            cores: b"",
            backend: self.shape.backend,
            hugepages: true,
            buffer_bytes: 64 << 20,
            workers_max: 0,
            lanes_max: 0,
            listen: self.listen.as_bytes(),
        };
        let (attached, link) = DaemonLink::request(&socket, attach).unwrap();
        let commands = link.workers.iter().map(|worker| worker.region.command_producer().unwrap()).collect();
        let events = link.workers.iter().map(|worker| worker.region.event_consumer().unwrap()).collect();
        self.control = Some(Control { socket, attached, link, commands, events });
    }

    pub(crate) fn control(&mut self) -> &mut Control {
        self.control.as_mut().expect("a control is attached")
    }

    /// The value of a counter in statistics that are newer than this call.
    pub(crate) fn node_counter(&mut self, counter: NodeCounter) -> u64 {
        let value = |node: &mut Self, counter| whole(|| node.control().link.node.stats()).value(counter);
        let now = dwcp_sys::clock::monotonic_ns();
        self.until("newer statistics", |node| value(node, NodeCounter::HeartbeatNs) > now);
        value(self, counter)
    }

    pub(crate) fn attached(&self) -> &Attached {
        &self.control.as_ref().expect("a control is attached").attached
    }

    pub(crate) fn named<'a>(&self, name: &'a str, address: &'a str) -> Named<'a> {
        Named { name, fingerprint: self.attached().fingerprint, address }
    }

    /// Enables deltas, and limits the rate so that they are worthwhile and every sent file is stored.
    pub(crate) fn enable_deltas(&mut self) {
        self.transport.deltas = true;
        // After half of this time, a sender stops waiting for a signature, and sends the data instead.
        self.transport.connect_timeout_ms = 60_000;
        self.transport.pacing_bytes_per_s = dwcp_compression::FAST_PATH_BYTES_PER_S - 1;
    }

    /// Applies a configuration with these peers and one export, `data`, for all of them.
    pub(crate) fn know(&mut self, peers: &[Named<'_>]) {
        let export = self.root.join("export");
        let mut messages = vec![
            Setup::Transport(self.transport),
            Setup::Export(Export {
                name: b"data",
                path: export.as_os_str().as_encoded_bytes(),
                access: self.access,
                peers: b"",
                privileged: self.privileged,
                has_hook: false,
                append_only_s: 0,
            }),
        ];
        messages.extend(peers.iter().map(|peer| {
            Setup::Peer(Peer {
                name: peer.name.as_bytes(),
                fingerprint: peer.fingerprint,
                address: peer.address.as_bytes(),
                pacing_bytes_per_s: self.peer_bytes_per_s,
                stay_connected: self.stays_connected,
            })
        }));
        let (tunnels, allow) = (self.tunnels.clone(), self.allow.clone());
        messages.extend(tunnels.iter().map(|(listen, target)| {
            Setup::Tunnel(Tunnel { listen: listen.as_bytes(), peer: b"peer", target: target.as_bytes() })
        }));
        messages.extend(allow.iter().map(|(host, port)| {
            Setup::TunnelAllow(TunnelAllow {
                peer: b"",
                host: host.as_bytes(),
                port_first: *port,
                port_last: *port,
            })
        }));
        // The verifier would take a second for each node, and the programs would leave pins behind. `bpf` tests them.
        messages.push(Setup::Ebpf(Ebpf {
            enabled: false,
            pacing: false,
            cgroup: b"",
            guard: GuardMode::Off,
            guard_source_per_s: 1,
            guard_total_per_s: 1,
        }));
        if self.bulk_bytes_per_s > 0 {
            messages.push(Setup::Class(Class {
                class: 1,
                flow_bytes_per_s: self.bulk_bytes_per_s,
                peer_bytes_per_s: 0,
                congestion: 0,
                priority: 0,
            }));
        }
        if let Some(device) = self.rdma {
            messages.push(Setup::Rdma(Rdma {
                wanted: true,
                device: device.as_bytes(),
                port: 1,
                traffic_class: 106,
                service_level: 0,
                pkey_index: 0,
            }));
        }
        messages.push(Setup::Admission(Admission { open: !self.draining }));
        self.generation += 1;
        let generation = self.generation;
        messages.push(Setup::ConfigEnd(ConfigEnd { generation }));
        for message in messages {
            send_message(&self.control().socket, &message).unwrap();
        }
        self.until("the plan is in force", |node| {
            let stats = node.control().link.node.stats();
            stats.is_ok_and(|stats| stats.value(NodeCounter::ConfigGeneration) == generation)
        });
    }

    pub(crate) fn submit_raw(&mut self, worker: usize, record: &[u8]) {
        self.control().commands[worker].push(record).unwrap();
        if !self.holds_bells {
            self.ring_bell(worker);
        }
    }

    pub(crate) fn ring_bell(&mut self, worker: usize) {
        self.control().link.workers[worker].command_doorbell.ring().unwrap();
    }

    pub(crate) fn counter(&mut self, counter: WorkerCounter) -> u64 {
        self.counters(counter).into_iter().sum()
    }

    /// The counter's value at each worker.
    fn counters(&mut self, counter: WorkerCounter) -> Vec<u64> {
        let workers = &self.control().link.workers;
        workers.iter().map(|worker| whole(|| worker.region.stats()).value(counter)).collect()
    }

    /// Waits until each worker has published its statistics again, so that they include all earlier events.
    pub(crate) fn refresh_stats(&mut self) {
        let before = self.counters(WorkerCounter::HeartbeatNs);
        self.until("newer figures", |node| {
            let now = node.counters(WorkerCounter::HeartbeatNs);
            now.iter().zip(&before).all(|(now, before)| now != before)
        });
    }

    /// The numbers of completed and failed attempts, from freshly published statistics.
    pub(crate) fn ends_counted(&mut self) -> (u64, u64) {
        self.refresh_stats();
        let ends = (self.counter(WorkerCounter::JobsDone), self.counter(WorkerCounter::JobsFailed));
        assert_eq!(
            self.counter(WorkerCounter::Requests),
            ends.0 + ends.1,
            "the share of those that fail is wrong"
        );
        ends
    }

    /// Polls until the condition holds.
    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        WAIT.until(what, || {
            let holds = condition(self);
            if !holds {
                self.assert_alive();
            }
            holds
        });
    }

    pub(crate) fn assert_alive(&mut self) {
        assert_eq!(self.process.try_wait().unwrap(), None, "the dataplane ended");
    }

    /// The process's peak resident memory, in bytes.
    pub(crate) fn resident_most(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    /// The listen address.
    pub(crate) fn address(&self) -> &str {
        &self.listen
    }

    pub(crate) fn export(&self) -> PathBuf {
        self.root.join("export")
    }
}

/// Prepares a dataplane with its directories under `root`.
pub(crate) fn daemon(root: &Path) -> Daemon {
    Daemon::create(&root.file_name().unwrap().to_string_lossy(), env!("CARGO_BIN_EXE_dwcp-dataplane"), root)
}

/// The dataplane's command, with the caller's log level.
fn command(daemon: &Daemon) -> Command {
    let mut command = daemon.command();
    command.env("DWCP_LOG_LEVEL", std::env::var("DWCP_LOG_LEVEL").unwrap_or("info".to_owned()));
    command
}

/// Connects with retries. A killed process leaves its socket file behind, so a refusal may only mean "not yet".
pub(crate) fn connect(path: &Path) -> UnixStream {
    WAIT.until(&format!("{} accepts", path.display()), || UnixStream::connect(path))
}

/// Reads a statistics page. The seqlock read fails while its writer is preempted in mid-update, so this retries.
pub(crate) fn whole<T>(read: impl FnMut() -> Result<T, PageError>) -> T {
    WAIT.until("the page is consistent", read)
}
