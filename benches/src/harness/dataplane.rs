//! A dataplane process for which the benchmark acts as control.
use std::fs;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{
    Access, Attach, Attached, CONGESTION_AUTO, Command, ConfigEnd, Event, Export, Fairness, IPC_VERSION,
    JobOptions, LogLevel, Outcome, PathClassification, Peer, SendJob, Setup, Transport,
};
use dwcp_abi::shm::{Consumer, NodeCounter, Producer, RECORD_BYTES_MAX, WorkerCounter};
use dwcp_abi::wire::TreeOptions;
use dwcp_sys::ipc::{DaemonLink, LinkError, send_message};
use dwcp_sys::shm::MappedSection;
use dwcp_testkit::bench::start_dataplane;
use dwcp_testkit::{Process, try_until};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::runner::{Build, Skipped, setting};

/// Timeout for any operation.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The settings of both dataplanes of a pair.
#[derive(Clone, Copy)]
pub(crate) struct PairOptions<'a> {
    pub(crate) workers: u16,
    /// The lanes that a job requests; 0 uses the configured default.
    pub(crate) lanes: u16,
    pub(crate) transport: Transport,
    /// The number of the proactor's backend in the attach request.
    pub(crate) backend: u8,
    /// The address at which the sender listens for a tunnel, and the target on the receiver's loopback.
    pub(crate) tunnel: Option<[&'a str; 2]>,
    /// Further configuration of the sender.
    pub(crate) sender_setup: &'a [Setup<'a>],
}

impl Default for PairOptions<'_> {
    /// One worker with the product's defaults: 32 initial lanes, TLS 1.3 and kernel-sized socket buffers.
    fn default() -> Self {
        let lanes = setting("DWCP_BENCH_LANES", 0) as u16;
        let backend = setting("DWCP_BENCH_BACKEND", 0) as u8;
        Self { workers: 1, lanes, transport: defaults(), backend, tunnel: None, sender_setup: &[] }
    }
}

impl PairOptions<'_> {
    /// Names the cipher, the lanes and the workers.
    pub(crate) fn label(&self) -> String {
        let count = |number, noun| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
        let cipher = if self.transport.encrypt { "tls" } else { "clear" };
        format!("dwcp {cipher}, {}, {}", count(self.lanes, "lane"), count(self.workers, "worker"))
    }

    /// Settings for short paths, on which many lanes cost more than they gain.
    pub(crate) fn short_path(cipher: Cipher, lanes: u16, workers: u16) -> Self {
        let transport = Transport {
            min_streams: 1,
            initial_streams: lanes,
            encrypt: cipher == Cipher::Tls,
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
        };
        Self { workers, lanes, transport, ..Self::default() }
    }
}

/// The default settings (`crates/base/config`), except for the log level.
pub(crate) fn defaults() -> Transport {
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
pub(crate) enum Cipher {
    /// TLS off after the handshake.
    Plaintext,
    /// TLS 1.3.
    Tls,
}

/// A running dataplane.
pub(crate) struct Dataplane {
    /// Its directory. The peer may write to `export` in it.
    pub(crate) root: PathBuf,
    process: Process,
    socket: UnixStream,
    attached: Attached,
    link: DaemonLink,
    commands: Vec<Producer<MappedSection>>,
    events: Vec<Consumer<MappedSection>>,
}

impl Dataplane {
    /// Starts a dataplane under `root`, on the cores `first_core`, `first_core + 1`, …
    pub(crate) fn start(
        build: &Build,
        root: &Path,
        config: PairOptions<'_>,
        first_core: u16,
        listen: &str,
    ) -> Result<Self> {
        fs::create_dir_all(root.join("export"))?;
        let mut process = start_dataplane(&build.dataplane, root)?;
        let socket = connect(&root.join("run/dataplane.sock"), &mut process)?;
        let online = std::thread::available_parallelism()?.get() as u16;
        let cores: Vec<u8> =
            (0..config.workers).flat_map(|worker| ((first_core + worker) % online).to_le_bytes()).collect();
        let attach = Attach {
            version: IPC_VERSION,
            workers: config.workers,
            cores: &cores,
            backend: config.backend,
            hugepages: true,
            buffer_bytes: BUFFER_BYTES,
            workers_max: 0,
            lanes_max: 0,
            listen: listen.as_bytes(),
        };
        let (attached, link) = match DaemonLink::request(&socket, attach) {
            // A dataplane starts no workers for a control with another version, and closes the connection.
            Err(LinkError::Closed | LinkError::Version { .. }) if build.is_release => {
                bail!(Skipped(format!("its dataplane does not accept IPC version {IPC_VERSION}")))
            }
            result => result?,
        };
        let regions = || link.workers.iter().map(|worker| &worker.region);
        let commands = regions().map(|region| region.command_producer()).collect::<Result<_, _>>()?;
        let events = regions().map(|region| region.event_consumer()).collect::<Result<_, _>>()?;
        Ok(Self { root: root.to_owned(), process, socket, attached, link, commands, events })
    }

    /// Configures one peer at `address` (empty if the peer dials us), an export for it, and the messages in `more`.
    pub(crate) fn configure(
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
                has_hook: false,
                append_only_s: 0,
            }),
        ];
        for message in messages.iter().chain(more) {
            send_message(&self.socket, message)?;
        }
        Ok(send_message(&self.socket, &Setup::ConfigEnd(ConfigEnd { generation: 1 }))?)
    }

    /// Waits until the configuration is applied, because an earlier command would find no peer.
    pub(crate) fn await_config(&self) -> Result<()> {
        // A read that races with an update is retried.
        let is_applied =
            || self.link.node.stats().is_ok_and(|values| values.value(NodeCounter::ConfigGeneration) > 0);
        try_until("the configuration is applied", is_applied)
    }

    /// Starts to send a file or tree to the peer's export.
    pub(crate) fn begin(&mut self, job: u64, source: &Path, lanes: u16) -> Result<()> {
        let path = source.as_os_str().as_encoded_bytes();
        let mut sources = (path.len() as u16).to_le_bytes().to_vec();
        sources.extend(path);
        let worker = (job % u64::from(self.attached.workers)) as usize;
        let options =
            JobOptions { streams: lanes, is_urgent: false, is_restricted: false, tree: TreeOptions::NONE };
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
    pub(crate) fn end(mut self) -> Result<()> {
        let status = self.process.stop()?;
        ensure!(status.success(), "the dataplane ended: {status}");
        Ok(())
    }

    /// Sums a counter over all workers.
    pub(crate) fn worker_counter(&self, counter: WorkerCounter) -> Result<u64> {
        let pages = self.link.workers.iter().map(|worker| worker.region.stats());
        pages.map(|page| Ok(page?.value(counter))).sum()
    }

    /// Reads a process-wide counter.
    pub(crate) fn node_counter(&self, counter: NodeCounter) -> Result<u64> {
        Ok(self.link.node.stats()?.value(counter))
    }

    pub(crate) fn await_end(&mut self, wanted: u64) -> Result<()> {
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

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }
}

fn connect(path: &Path, process: &mut Child) -> Result<UnixStream> {
    try_until(&format!("{} accepts", path.display()), || match process.try_wait() {
        Ok(Some(status)) => Ok(Err(anyhow::anyhow!("the dataplane ended: {status}"))),
        _ => UnixStream::connect(path).map(Ok),
    })?
}

/// The default of `buffer_memory`.
pub(crate) const BUFFER_BYTES: u64 = 64 << 20;
/// `Transport::congestion` for cubic.
pub(crate) const CUBIC: u8 = 2;
/// `Transport::congestion` for bbr.
pub(crate) const BBR: u8 = 1;
