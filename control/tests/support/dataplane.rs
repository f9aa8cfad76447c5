//! A fake dataplane with the real IPC: shared regions, rings, doorbells and heartbeats. The test controls its
//! responses.
use std::collections::BTreeMap;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{
    Attached, BaselineObject, Baselines, BaselinesQuery, Command, Counts, Event, IPC_VERSION, JobFinished,
    JobProgress, JobState, LogLevel, Outcome, Pong, Setup, SnapshotEnd,
};
use dwcp_abi::shm::{
    Algorithm, AlgorithmStats, Consumer, Producer, RECORD_BYTES_MAX, WorkerCounter, WorkerStats,
};
use dwcp_abi::wire::TreeOptions;
use dwcp_sys::clock::monotonic_ns;
use dwcp_sys::ipc::{DaemonLink, receive_message};
use dwcp_sys::shm::MappedSection;
use dwcp_testkit::TIMEOUT;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// A command from control. Snapshot requests are answered automatically and not reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Received {
    Start {
        job: u64,
        attempt: u32,
        peer: String,
    },
    Cancel(u64),
    Pause(u64),
    /// The job, its weight and its limit in bytes per second.
    Share(u64, u8, u64),
    Forget(u64),
    ForgetIncoming(u64),
}

/// The state of a job, for snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KnownJob {
    Running { attempt: u32 },
    Finished { attempt: u32, outcome: Outcome },
}

pub(crate) struct FakeDataplane {
    pub(crate) link: Arc<DaemonLink>,
    pub(crate) known: BTreeMap<u64, KnownJob>,
    pub(crate) snapshots: usize,
    /// The filters of the last send command.
    pub(crate) filters: Vec<u8>,
    /// The tree options of the last send command.
    pub(crate) tree: TreeOptions,
    /// The change report for jobs that finish from now on.
    pub(crate) changes: Vec<u8>,
    /// A summary of each runtime configuration: peer names, tunnels and admission.
    pub(crate) runtime_configs: mpsc::Receiver<Vec<String>>,
    /// The number of peers' jobs that the first worker reports.
    pub(crate) jobs_of_peers: Arc<AtomicU64>,
    /// The number of workers that control requested when it last attached.
    pub(crate) workers_requested: Arc<AtomicU64>,
    /// The log level of the latest runtime configuration.
    pub(crate) log_level: Arc<Mutex<Option<LogLevel>>>,
    commands: Vec<Consumer<MappedSection>>,
    events: Vec<Producer<MappedSection>>,
    is_stopping: Arc<AtomicBool>,
    stream: Arc<Mutex<Option<UnixStream>>>,
    socket: PathBuf,
    threads: Vec<JoinHandle<()>>,
    stop_heartbeat: Option<mpsc::Sender<()>>,
}

impl FakeDataplane {
    pub(crate) fn start(socket: PathBuf, instance: u64, workers: u16) -> Self {
        Self::start_with_version(socket, instance, workers, IPC_VERSION)
    }

    pub(crate) fn start_with_version(socket: PathBuf, instance: u64, workers: u16, version: u32) -> Self {
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let link = Arc::new(DaemonLink::create(workers, instance).unwrap());
        let listener = UnixListener::bind(&socket).unwrap();
        let attached = Attached { version, workers, instance, pid: 4242, fingerprint: [7; 32] };
        let (is_stopping, stream) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(None)));
        let (runtime_config, runtime_configs) = mpsc::channel();
        let log_level: Arc<Mutex<Option<LogLevel>>> = Arc::default();
        let workers_requested = Arc::new(AtomicU64::new(0));
        let accept = {
            let wanted = Arc::clone(&workers_requested);
            let (link, is_stopping, stream) =
                (Arc::clone(&link), Arc::clone(&is_stopping), Arc::clone(&stream));
            let level = Arc::clone(&log_level);
            std::thread::spawn(move || {
                while let Ok((socket, _)) = listener.accept() {
                    *stream.lock().unwrap() = Some(socket.try_clone().unwrap());
                    // Check the flag after storing the stream: then either `drop` sees the stream, or this thread sees
                    // the flag.
                    if is_stopping.load(Ordering::Acquire) {
                        return;
                    }
                    serve(&socket, &link, &attached, &runtime_config, &level, &wanted);
                }
            })
        };
        let (stop_heartbeat, stop) = mpsc::channel::<()>();
        let jobs_of_peers = Arc::new(AtomicU64::new(0));
        let beat = {
            let (link, jobs) = (Arc::clone(&link), Arc::clone(&jobs_of_peers));
            std::thread::spawn(move || heartbeat(&link, &jobs, &stop))
        };
        let ends = |worker: &dwcp_sys::ipc::WorkerLink| {
            (worker.region.command_consumer().unwrap(), worker.region.event_producer().unwrap())
        };
        let (commands, events) = link.workers.iter().map(ends).unzip();
        Self {
            known: BTreeMap::new(),
            snapshots: 0,
            filters: Vec::new(),
            tree: TreeOptions::NONE,
            changes: Vec::new(),
            runtime_configs,
            jobs_of_peers,
            workers_requested,
            log_level,
            commands,
            events,
            is_stopping,
            stream,
            socket,
            threads: vec![accept, beat],
            stop_heartbeat: Some(stop_heartbeat),
            link,
        }
    }

    /// Stops the workers' heartbeats.
    pub(crate) fn stop_heartbeats(&mut self) {
        drop(self.stop_heartbeat.take());
    }

    fn home(&self, job: u64) -> usize {
        usize::try_from(job).unwrap() % self.commands.len()
    }

    /// Control's next command to any worker. Answers snapshot requests while it waits.
    pub(crate) fn next(&mut self) -> Received {
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            if let Some(command) = self.poll() {
                return command;
            }
        }
        panic!("control sent no command");
    }

    /// Whether control sends no command for `time`.
    pub(crate) fn nothing_within(&mut self, time: Duration) -> bool {
        let begin = Instant::now();
        while begin.elapsed() < time {
            if let Some(command) = self.poll() {
                println!("control sent {command:?}");
                return false;
            }
        }
        true
    }

    /// Whether control starts no job for `time`. Other commands are ignored.
    pub(crate) fn nothing_starts_within(&mut self, time: Duration) -> bool {
        let begin = Instant::now();
        while begin.elapsed() < time {
            if let Some(command @ Received::Start { .. }) = self.poll() {
                println!("control sent {command:?}");
                return false;
            }
        }
        true
    }

    /// Handles pending commands, or waits briefly.
    pub(crate) fn answer_some(&mut self) {
        self.poll();
    }

    /// Answers snapshot requests until there have been `count` in total.
    pub(crate) fn wait_for_snapshots(&mut self, count: usize) {
        let begin = Instant::now();
        while self.snapshots < count {
            assert!(begin.elapsed() < TIMEOUT, "no snapshot was asked for");
            assert_eq!(self.poll(), None);
        }
    }

    /// Waits until more than `snapshots` snapshots were requested. Other commands are ignored.
    pub(crate) fn wait_for_more(&mut self, snapshots: usize) {
        let begin = Instant::now();
        while self.snapshots <= snapshots {
            assert!(begin.elapsed() < TIMEOUT, "no snapshot was asked for");
            self.poll();
        }
    }

    fn poll(&mut self) -> Option<Received> {
        for worker in 0..self.commands.len() {
            let mut buffer = vec![0; RECORD_BYTES_MAX];
            while let Some(length) = self.commands[worker].pop(&mut buffer).unwrap() {
                match Command::decode(&buffer[..length]).unwrap() {
                    Command::Snapshot(snapshot) => self.response(worker, snapshot.token),
                    Command::Send(send) => {
                        self.filters = send.filters.to_vec();
                        self.tree = send.options.tree;
                        return Some(self.started(send.job, send.attempt, send.peer));
                    }
                    Command::Fetch(fetch) => return Some(self.started(fetch.job, fetch.attempt, fetch.peer)),
                    Command::Ping(ping) => {
                        let text = if ping.peer == b"paris" { &b""[..] } else { b"nobody there" };
                        let pong = Pong { token: ping.token, rtt_ns: 1_500_000, text };
                        self.emit(worker, &Event::Pong(pong));
                    }
                    Command::Baselines(request) => self.report_baselines(worker, &request),
                    Command::ForgetIncoming(forget) => return Some(Received::ForgetIncoming(forget.serial)),
                    Command::Cancel(cancel) => return Some(Received::Cancel(cancel.job)),
                    Command::Pause(pause) => return Some(Received::Pause(pause.job)),
                    Command::Share(submit) => {
                        return Some(Received::Share(
                            submit.job,
                            submit.share.weight,
                            submit.share.bytes_per_s,
                        ));
                    }
                    // The allocator renews its leases every second, at times that no test can predict.
                    Command::Lease(_) | Command::Urgency(_) | Command::LeaseIncoming(_) => {}
                    Command::Forget(forget) => {
                        self.known.remove(&forget.job);
                        return Some(Received::Forget(forget.job));
                    }
                }
            }
        }
        let is_quiet = self.commands.iter().all(Consumer::prepare_sleep);
        let doorbells = self.link.workers.iter().map(|worker| worker.command_doorbell.as_fd());
        let mut polled: Vec<PollFd<'_>> =
            doorbells.map(|doorbell| PollFd::new(doorbell, PollFlags::POLLIN)).collect();
        poll(&mut polled, if is_quiet { PollTimeout::from(200_u8) } else { PollTimeout::ZERO }).unwrap();
        for (commands, worker) in self.commands.iter().zip(&self.link.workers) {
            commands.wake();
            worker.command_doorbell.reset().unwrap();
        }
        None
    }

    /// Reports two files in two parts. A small `keep_bytes` deletes one of them.
    fn report_baselines(&mut self, worker: usize, request: &BaselinesQuery<'_>) {
        let deleted = u32::from(request.keep_bytes < 1000);
        let files = [&b"/srv/a"[..], b""];
        for (parts_left, path) in [(1, files[0]), (0, files[1])].into_iter().skip(deleted as usize) {
            let (versions, bytes, stored_at_s, used_at_s) = (2, 700, 1_700_000_000, 1_700_003_600);
            let object = BaselineObject { versions, packed: 1, bytes, stored_at_s, used_at_s, path };
            let mut objects = vec![0; 100];
            let length = object.encode(&mut objects).unwrap();
            objects.truncate(length);
            let part =
                Baselines { token: request.token, parts_left, deleted, deleted_bytes: 9, objects: &objects };
            self.emit(worker, &Event::Baselines(part));
        }
    }

    fn started(&mut self, job: u64, attempt: u32, peer: &[u8]) -> Received {
        self.known.insert(job, KnownJob::Running { attempt });
        Received::Start { job, attempt, peer: String::from_utf8_lossy(peer).into_owned() }
    }

    fn response(&mut self, worker: usize, token: u64) {
        self.snapshots += 1;
        let known: Vec<(u64, KnownJob)> = self.known.iter().map(|(job, known)| (*job, *known)).collect();
        for (job, known) in known {
            match known {
                _ if self.home(job) != worker => {}
                KnownJob::Running { attempt } => self.progress(job, attempt, 1),
                KnownJob::Finished { attempt, outcome } => self.finish(job, attempt, outcome),
            }
        }
        self.emit(worker, &Event::SnapshotEnd(SnapshotEnd { token }));
    }

    pub(crate) fn progress(&mut self, job: u64, attempt: u32, bytes_done: u64) {
        let progress = JobProgress {
            job,
            attempt,
            state: JobState::Running,
            scanned: true,
            lanes: 3,
            counts: counts(bytes_done),
        };
        self.emit(self.home(job), &Event::Progress(progress));
    }

    pub(crate) fn finish(&mut self, job: u64, attempt: u32, outcome: Outcome) {
        self.known.insert(job, KnownJob::Finished { attempt, outcome });
        let text: &[u8] = if outcome == Outcome::Done { b"" } else { b"simulated failure" };
        let counts = counts(100);
        let changes = &self.changes.clone()[..];
        let finished = JobFinished {
            job,
            attempt,
            outcome,
            lanes: 4,
            counts,
            elapsed_ns: 5,
            text,
            changes,
            is_accepted: true,
        };
        self.emit(self.home(job), &Event::Finished(finished));
    }

    pub(crate) fn emit(&mut self, worker: usize, event: &Event<'_>) {
        let mut bytes = vec![0; RECORD_BYTES_MAX];
        let length = event.encode(&mut bytes).unwrap();
        self.emit_bytes(worker, &bytes[..length]);
    }

    pub(crate) fn emit_bytes(&mut self, worker: usize, bytes: &[u8]) {
        if self.events[worker].push(bytes).unwrap() {
            self.link.workers[worker].event_doorbell.ring().unwrap();
        }
    }
}

impl Drop for FakeDataplane {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Release);
        // Wake the thread if it is in `accept`. If it is serving control, the shutdown below wakes it.
        let _ = UnixStream::connect(&self.socket);
        std::fs::remove_file(&self.socket).unwrap();
        drop(self.stop_heartbeat.take());
        if let Some(stream) = self.stream.lock().unwrap().take() {
            let _ = stream.shutdown(Shutdown::Both);
        }
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

fn serve(
    socket: &UnixStream,
    link: &DaemonLink,
    attached: &Attached,
    runtime_config: &mpsc::Sender<Vec<String>>,
    log_level: &Mutex<Option<LogLevel>>,
    workers_requested: &AtomicU64,
) {
    let mut peers = Vec::new();
    let mut buffer = Vec::new();
    while let Ok(Some(body)) = receive_message(socket, &mut buffer) {
        match Setup::decode(body).unwrap() {
            Setup::Attach(attach) => {
                workers_requested.store(attach.workers.into(), Ordering::Relaxed);
                if link.offer(socket, attached).is_err() {
                    return;
                }
            }
            Setup::Tunnel(tunnel) => {
                let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
                let (listen, peer, target) = (text(tunnel.listen), text(tunnel.peer), text(tunnel.target));
                peers.push(format!("{listen} {peer}:{target}"));
            }
            Setup::Transport(transport) => *log_level.lock().unwrap() = Some(transport.log_level),
            Setup::Export(_)
            | Setup::Ebpf(_)
            | Setup::Class(_)
            | Setup::TunnelAllow(_)
            | Setup::Selector(_)
            | Setup::ModelPart(_)
            | Setup::ModelEnd(_)
            | Setup::Roles(_)
            | Setup::Relay(_)
            | Setup::OwnFile(_)
            | Setup::Rdma(_) => {}
            Setup::Address(further) => peers.push(format!("also at {}", further.address.escape_ascii())),
            Setup::Uplink(uplink) => {
                let texts = [uplink.name, uplink.interface, uplink.source].map(String::from_utf8_lossy);
                peers.push(format!(
                    "uplink {},{},{}",
                    texts.join(","),
                    uplink.bytes_per_s,
                    uplink.is_standby
                ));
            }
            Setup::Admission(admission) if admission.open => {}
            Setup::Admission(_) => peers.push("admission closed".into()),
            Setup::Peer(peer) | Setup::Member(peer) => {
                peers.push(String::from_utf8_lossy(peer.name).into_owned())
            }
            // The test may have dropped the receiver.
            Setup::ConfigEnd(_) => drop(runtime_config.send(std::mem::take(&mut peers))),
        }
    }
}

/// Publishes heartbeats dated an hour ahead, so that a busy test machine does not look like a stalled dataplane.
fn heartbeat(link: &DaemonLink, jobs_of_peers: &AtomicU64, stop: &mpsc::Receiver<()>) {
    let mut writers: Vec<_> = link.workers.iter().map(|worker| worker.region.stats_writer()).collect();
    let mut stats = WorkerStats::default();
    loop {
        stats.set(WorkerCounter::HeartbeatNs, monotonic_ns() + 3_600_000_000_000);
        stats.set(WorkerCounter::Lanes, 5);
        stats.add(WorkerCounter::BytesSent, 1000);
        stats.observe_send_latency_ns(60_000);
        let block = AlgorithmStats { blocks: 1, bytes_in: 400, bytes_out: 100, ns: 800 };
        stats.compressed(Algorithm::Zstd, block);
        stats.set(WorkerCounter::JobsOfPeers, jobs_of_peers.load(Ordering::Relaxed));
        for (index, writer) in writers.iter_mut().enumerate() {
            // The counter holds the CPU number plus one. Control avoids the workers' CPUs, so use numbers that no
            // machine has.
            stats.set(WorkerCounter::Core, 1001 + index as u64);
            writer.publish(&stats);
            stats.set(WorkerCounter::JobsOfPeers, 0);
        }
        if stop.recv_timeout(Duration::from_millis(200)) != Err(mpsc::RecvTimeoutError::Timeout) {
            break;
        }
    }
    // Publish a final heartbeat with the real time.
    stats.set(WorkerCounter::HeartbeatNs, monotonic_ns());
    writers.iter_mut().for_each(|writer| writer.publish(&stats));
}

fn counts(bytes_done: u64) -> Counts {
    Counts {
        entries_done: 1,
        entries_total: 2,
        bytes_done,
        bytes_total: 100,
        bytes_wire: bytes_done / 2,
        bytes_resent: 0,
        bytes_resumed: 0,
        failures: 0,
    }
}
