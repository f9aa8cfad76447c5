//! A sending and a receiving dataplane, on loopback or at the ends of a link.
use std::path::{Path, PathBuf};

use anyhow::Result;
use dwcp_abi::ipc::{Setup, Tunnel, TunnelAllow};
use dwcp_abi::shm::{NodeCounter, WorkerCounter};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::bench::payload::same;
use dwcp_testkit::try_until;
use dwcp_wan::{Emulator, Namespace};

use super::dataplane::{Dataplane, PairOptions};
use super::link::SECOND;
use super::measure::{Cost, in_mib, peak_resident_bytes, process_cpu};
use crate::runner::{Build, Stats, Target, stat};

pub(crate) struct Pair {
    sender: Dataplane,
    receiver: Dataplane,
    lanes: u16,
    last_job: u64,
    // Declared last, so that the processes end before their files are removed.
    _directory: Scratch,
}

impl Pair {
    pub(crate) fn on_loopback(build: &Build, scratch: &Scratch, options: PairOptions<'_>) -> Result<Self> {
        Self::start(build, scratch, None, &dwcp_testkit::address(), options)
    }

    /// Starts a pair with default settings at the ends of an emulated link.
    pub(crate) fn across(build: &Build, scratch: &Scratch, wan: &Emulator) -> Result<Self> {
        Self::across_with(build, scratch, wan, PairOptions::default())
    }

    pub(crate) fn across_with(
        build: &Build,
        scratch: &Scratch,
        wan: &Emulator,
        options: PairOptions<'_>,
    ) -> Result<Self> {
        Self::start(build, scratch, Some([wan.first(), wan.second()]), &format!("{SECOND}:9000"), options)
    }

    /// The receiver listens at `address`.
    pub(crate) fn start(
        build: &Build,
        scratch: &Scratch,
        ends: Option<[&Namespace; 2]>,
        address: &str,
        options: PairOptions<'_>,
    ) -> Result<Self> {
        let directory = scratch.child()?;
        let start_at = |end: u16, listen: &str| {
            let root = directory.path().join(end.to_string());
            let start = || Dataplane::start(build, &root, options, end * options.workers, listen);
            ends.map_or_else(start, |ends| ends[usize::from(end)].run(start))
        };
        let sender = start_at(0, "")?;
        let receiver = start_at(1, address)?;
        let listener = options.tunnel.map(|[listen, target]| {
            Setup::Tunnel(Tunnel { listen: listen.as_bytes(), peer: b"peer", target: target.as_bytes() })
        });
        let any_port = TunnelAllow { peer: b"", host: b"127.0.0.1", port_first: 1, port_last: u16::MAX };
        let permission = options.tunnel.map(|_| Setup::TunnelAllow(any_port));
        sender.configure(
            options.transport,
            &receiver,
            address,
            &[listener.as_slice(), options.sender_setup].concat(),
        )?;
        receiver.configure(options.transport, &sender, "", permission.as_slice())?;
        sender.await_config()?;
        receiver.await_config()?;
        Ok(Self { sender, receiver, lanes: options.lanes, last_job: 0, _directory: directory })
    }

    /// Measures one file on a new pair on loopback that has sent another file before, and verifies the copy.
    pub(crate) fn measure_file(
        build: &Build,
        scratch: &Scratch,
        options: PairOptions<'_>,
        source: &Path,
    ) -> Result<Stats> {
        let bytes = source.metadata()?.len();
        // This frees the memory of a rival's copy.
        scratch.fresh("to")?;
        let mut pair = Self::on_loopback(build, scratch, options)?;
        pair.send(&scratch.file("warm", 64 << 20)?)?;
        scratch.warm_free(bytes)?;
        let cost = pair.send(source)?;
        pair.verify(source)?;
        Ok(cost.stats(bytes))
    }

    /// Sends a file or tree until it is durable, and measures both processes, including any lane handshakes.
    pub(crate) fn send(&mut self, source: &Path) -> Result<Cost> {
        let pids = [self.sender.pid(), self.receiver.pid()];
        let cpu = || pids.into_iter().map(process_cpu).sum();
        Cost::of(cpu, || self.begin(source).and_then(|()| self.sender.await_end(self.last_job)))
    }

    /// Reads a counter of the sender and of the receiver.
    pub(crate) fn node_counters(&self, counter: NodeCounter) -> Result<[u64; 2]> {
        Ok([self.sender.node_counter(counter)?, self.receiver.node_counter(counter)?])
    }

    /// Starts a transfer without waiting.
    pub(crate) fn begin(&mut self, source: &Path) -> Result<()> {
        self.last_job += 1;
        self.sender.begin(self.last_job, source, self.lanes)
    }

    /// The receiver's path for a source.
    pub(crate) fn copy_of(&self, source: &Path) -> PathBuf {
        self.receiver.root.join("export").join(source.file_name().unwrap_or_default())
    }

    /// Compares a file with its copy.
    pub(crate) fn verify(&self, source: &Path) -> Result<()> {
        same(source, &self.copy_of(source))
    }

    /// The peak resident memory of each end.
    pub(crate) fn peak_memory(&self, target: Option<Target>) -> Result<Stats> {
        let sender = stat("sender MiB", in_mib(peak_resident_bytes(self.sender.pid())?)).target(target);
        Ok(sender.and("receiver MiB", in_mib(peak_resident_bytes(self.receiver.pid())?)).target(target))
    }

    /// Uncompressed bytes that the receiver has written so far.
    pub(crate) fn bytes_written(&self) -> Result<u64> {
        self.receiver.worker_counter(WorkerCounter::PlainBytesReceived)
    }

    /// Waits until the sender has stored `versions` baselines.
    pub(crate) fn await_baselines(&self, versions: u64) -> Result<()> {
        try_until("the sent file is stored as a baseline", || {
            self.sender.node_counter(NodeCounter::BaselinesStored).is_ok_and(|stored| stored >= versions)
        })
    }

    /// Stops both gracefully.
    pub(crate) fn end(self) -> Result<()> {
        self.sender.end()?;
        self.receiver.end()
    }
}
