//! A dataplane process for which the benchmark acts as control.
use std::fs;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Program, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{
    Access, Attach, Attached, CONGESTION_AUTO, Command, ConfigEnd, Event, Export, Fairness, IPC_VERSION,
    JobOptions, LogLevel, Outcome, PathClassification, Peer, SendJob, Setup, Transport,
};
use dwcp_abi::shm::{Consumer, NodeCounter, Producer, RECORD_BYTES_MAX, WorkerCounter};
use dwcp_abi::wire::TreeOptions;
use dwcp_sys::ipc::{DaemonLink, send_message};
use dwcp_sys::shm::MappedSection;
use dwcp_testkit::{Process, try_until};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::measure::{peak_resident_bytes, process_cpu};

/// Timeout for any operation.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A dataplane's configuration.
#[derive(Debug, Clone, Copy)]
pub struct NodeConfig {
    /// Workers.
    pub workers: u16,
    /// Lanes of a job.
    pub lanes: u16,
    /// Whether payload is encrypted.
    pub cipher: Cipher,
}

impl NodeConfig {
    /// Settings for short paths, on which many lanes cost more than they gain.
    #[must_use]
    pub fn transport(self) -> Transport {
        Transport {
            min_streams: 1,
            initial_streams: self.lanes,
            encrypt: self.cipher == Cipher::Tls,
            congestion: CUBIC,
            connect_timeout_ms: 5_000,
            read_timeout_ms: 30_000,
            write_timeout_ms: 30_000,
            codec: 0,
            codec_level: 0,
            deltas: false,
            delta_portfolio: true,
            baseline_store_bytes: 0,
            ..defaults()
        }
    }
}

/// The default settings (`crates/base/config`), except for the log level.
#[must_use]
pub fn defaults() -> Transport {
    Transport {
        links: PathClassification::Hybrid,
        min_streams: 16,
        initial_streams: 32,
        max_streams: 256,
        tcp_streams: 0,
        scaling_thousandths: 1_500,
        encrypt: true,
        congestion: CONGESTION_AUTO,
        send_buffer_size: 0,
        recv_buffer_size: 0,
        pacing_bytes_per_s: 0,
        connect_timeout_ms: 30_000,
        read_timeout_ms: 60_000,
        write_timeout_ms: 60_000,
        codec: 3,
        codec_level: 3,
        codec_adaptive: true,
        codec_ratio_min_thousandths: 1_100,
        deltas: true,
        delta_portfolio: true,
        baseline_store_bytes: 4 << 30,
        baseline_chain_max: 10,
        baseline_interval_s: 300,
        dictionary_interval_s: 86_400,
        storage_concurrency: 64,
        fairness: Fairness::Fair,
        log_level: if std::env::var("DWCP_LOG_LEVEL").is_ok_and(|level| level == "trace") {
            LogLevel::Trace
        } else {
            LogLevel::Error
        },
    }
}

/// Whether payload is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cipher {
    /// TLS off after the handshake.
    Plaintext,
    /// TLS 1.3.
    Tls,
}

/// A running dataplane.
pub struct Node {
    /// Its directory. The peer may write to `export` in it.
    pub root: PathBuf,
    process: Process,
    socket: UnixStream,
    attached: Attached,
    link: DaemonLink,
    commands: Vec<Producer<MappedSection>>,
    events: Vec<Consumer<MappedSection>>,
}

impl Node {
    /// Starts a dataplane under `root`, on the cores `first_core`, `first_core + 1`, …
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start(root: &Path, config: NodeConfig, first_core: u16, listen: &str) -> Result<Self> {
        Self::start_program(&binary()?, root, config, first_core, listen)
    }

    pub(crate) fn start_program(
        program: &Path,
        root: &Path,
        config: NodeConfig,
        first_core: u16,
        listen: &str,
    ) -> Result<Self> {
        fs::create_dir_all(root.join("export"))?;
        let mut command = Program::new(program);
        command
            .arg("--state-dir")
            .arg(root.join("state"))
            .arg("--runtime-dir")
            .arg(root.join("run"))
            .env("DWCP_LOG_LEVEL", std::env::var("DWCP_LOG_LEVEL").unwrap_or("error".to_owned()))
            .stdout(Stdio::null());
        let mut process = Process::spawn(&mut command)
            .with_context(|| format!("{}: build it first, as cargo xtask bench does", program.display()))?;
        let socket = connect(&root.join("run/dataplane.sock"), &mut process)?;
        let online = std::thread::available_parallelism()?.get() as u16;
        let cores: Vec<u8> =
            (0..config.workers).flat_map(|worker| ((first_core + worker) % online).to_le_bytes()).collect();
        let attach = Attach {
            version: IPC_VERSION,
            workers: config.workers,
            cores: &cores,
            backend: crate::setting("DWCP_BENCH_BACKEND", 0) as u8,
            hugepages: true,
            buffer_bytes: BUFFER_BYTES,
            workers_max: 0,
            lanes_max: 0,
            listen: listen.as_bytes(),
        };
        let (attached, link) = DaemonLink::request(&socket, attach)?;
        let regions = || link.workers.iter().map(|worker| &worker.region);
        let commands = regions().map(|region| region.command_producer()).collect::<Result<_, _>>()?;
        let events = regions().map(|region| region.event_consumer()).collect::<Result<_, _>>()?;
        Ok(Self { root: root.to_owned(), process, socket, attached, link, commands, events })
    }

    /// Sends a runtime configuration with one peer at `address` (empty if the peer dials us) and an export for it.
    ///
    /// # Errors
    /// Fails if the dataplane has exited.
    pub fn configure(&self, transport: Transport, peer: &Self, address: &str) -> Result<()> {
        self.configure_with(transport, peer, address, &[])
    }

    /// The same with additional messages, such as tunnels.
    ///
    /// # Errors
    /// Fails if the dataplane has exited.
    pub fn configure_with(
        &self,
        transport: Transport,
        peer: &Self,
        address: &str,
        more: &[Setup<'_>],
    ) -> Result<()> {
        let fingerprint = peer.attached.fingerprint;
        let export = self.root.join("export");
        let messages = [
            Setup::Transport(transport),
            Setup::Peer(Peer {
                name: b"peer",
                fingerprint,
                address: address.as_bytes(),
                pacing_bytes_per_s: 0,
                stay_connected: false,
            }),
            Setup::Export(Export {
                name: b"data",
                path: export.as_os_str().as_encoded_bytes(),
                access: Access::ReadWrite,
                peers: b"",
                privileged: false,
            }),
        ];
        for message in messages.iter().chain(more) {
            send_message(&self.socket, message)?;
        }
        Ok(send_message(&self.socket, &Setup::ConfigEnd(ConfigEnd { generation: 1 }))?)
    }

    /// Waits until the configuration is applied, because an earlier command would find no peer.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn await_config(&self) -> Result<()> {
        // A read that races with an update is retried.
        let is_applied =
            || self.link.node.stats().is_ok_and(|values| values.value(NodeCounter::ConfigGeneration) > 0);
        try_until("the configuration is applied", is_applied)
    }

    /// Sends a file or tree to the peer's export and waits until it is durable there.
    ///
    /// # Errors
    /// Fails if the job fails.
    pub fn send(&mut self, job: u64, source: &Path, lanes: u16) -> Result<()> {
        self.begin(job, source, lanes)?;
        self.await_end(job)
    }

    /// Like [`Self::send`], but does not wait.
    ///
    /// # Errors
    /// Fails if the dataplane does not accept the command.
    pub fn begin(&mut self, job: u64, source: &Path, lanes: u16) -> Result<()> {
        let path = source.as_os_str().as_encoded_bytes();
        let mut sources = (path.len() as u16).to_le_bytes().to_vec();
        sources.extend(path);
        let worker = (job % u64::from(self.attached.workers)) as usize;
        let options = JobOptions { streams: lanes, is_urgent: false, tree: TreeOptions::NONE };
        let command = SendJob {
            job,
            attempt: 1,
            peer: b"peer",
            destination: b"data/",
            options,
            filters: b"",
            sources: &sources,
        };
        let mut record = vec![0; RECORD_BYTES_MAX];
        let length = Command::Send(command).encode(&mut record)?;
        self.commands[worker].push(&record[..length])?;
        self.link.workers[worker].command_doorbell.ring()?;
        Ok(())
    }

    /// Stops the dataplane gracefully and waits for it.
    ///
    /// # Errors
    /// Fails if it has already exited or exits with an error.
    pub fn end(mut self) -> Result<()> {
        kill(Pid::from_raw(self.process.id() as i32), Signal::SIGTERM)?;
        let status = self.process.wait()?;
        ensure!(status.success(), "the dataplane ended: {status}");
        Ok(())
    }

    /// Sums a counter over all workers.
    ///
    /// # Errors
    /// Fails if a worker died while publishing its counters.
    pub fn worker_counter(&self, counter: WorkerCounter) -> Result<u64> {
        let pages = self.link.workers.iter().map(|worker| worker.region.stats());
        pages.map(|page| Ok(page?.value(counter))).sum()
    }

    /// Reads a process-wide counter.
    ///
    /// # Errors
    /// Fails if the dataplane died while publishing its counters.
    pub fn node_counter(&self, counter: NodeCounter) -> Result<u64> {
        Ok(self.link.node.stats()?.value(counter))
    }

    fn await_end(&mut self, wanted: u64) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let mut record = vec![0; RECORD_BYTES_MAX];
        loop {
            for events in &mut self.events {
                while let Some(length) = events.pop(&mut record)? {
                    let Event::Finished(end) = Event::decode(&record[..length])? else { continue };
                    let text = end.text.escape_ascii();
                    ensure!(end.outcome == Outcome::Done && end.text.is_empty(), "{:?}: {text}", end.outcome);
                    if end.job == wanted {
                        return Ok(());
                    }
                }
            }
            ensure!(Instant::now() < deadline, "job {wanted} did not end");
            self.wait_for_event()?;
        }
    }

    fn wait_for_event(&self) -> Result<()> {
        if self.events.iter().all(Consumer::prepare_sleep) {
            let doorbells = self.link.workers.iter().map(|worker| worker.event_doorbell.as_fd());
            let mut polled: Vec<PollFd<'_>> =
                doorbells.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            poll(&mut polled, PollTimeout::from(1000u16))?;
        }
        for (worker, events) in self.link.workers.iter().zip(&self.events) {
            events.wake();
            worker.event_doorbell.reset()?;
        }
        Ok(())
    }

    /// CPU time of all its threads so far.
    ///
    /// # Errors
    /// Fails if it has exited.
    pub fn cpu(&self) -> Result<Duration> {
        process_cpu(self.process.id())
    }

    /// Peak resident bytes so far.
    ///
    /// # Errors
    /// Fails if it has exited.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        peak_resident_bytes(self.process.id())
    }
}

/// The dataplane built with this benchmark, unless `DWCP_BENCH_DATAPLANE` selects another.
///
/// # Errors
/// Fails if this process cannot find its own program.
pub fn binary() -> Result<PathBuf> {
    match std::env::var_os("DWCP_BENCH_DATAPLANE") {
        Some(path) => Ok(path.into()),
        None => Ok(std::env::current_exe()?.with_file_name("dwcp-dataplane")),
    }
}

fn connect(path: &Path, process: &mut Child) -> Result<UnixStream> {
    try_until(&format!("{} accepts", path.display()), || match process.try_wait() {
        Ok(Some(status)) => Ok(Err(anyhow::anyhow!("the dataplane ended: {status}"))),
        _ => UnixStream::connect(path).map(Ok),
    })?
}

/// The default of `buffer_memory`.
pub const BUFFER_BYTES: u64 = 64 << 20;
/// `Transport::congestion` for cubic.
pub const CUBIC: u8 = 2;
/// `Transport::congestion` for bbr.
pub const BBR: u8 = 1;
