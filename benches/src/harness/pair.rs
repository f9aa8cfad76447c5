//! Two dataplanes at the ends of a WAN link. Unless overridden, they use the defaults: 32 initial lanes, TLS 1.3 and
//! kernel-sized socket buffers. Used by the benchmarks over emulated links.
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_abi::ipc::{Setup, Transport};
use dwcp_abi::shm::{NodeCounter, WorkerCounter};
use dwcp_testkit::try_until;
use dwcp_wan::Namespace;

use crate::node::{Cipher, Node, NodeConfig, defaults};
use crate::scratch::Scratch;
use crate::setting;

/// A sender and a receiver.
pub struct WanPair {
    sender: Node,
    receiver: Node,
    next_job: u64,
}

impl WanPair {
    /// Starts both. The receiver listens at `address`.
    ///
    /// # Errors
    /// Fails if a dataplane does not start.
    pub fn start(scratch: &Scratch, first: &Namespace, second: &Namespace, address: IpAddr) -> Result<Self> {
        Self::start_with(scratch, first, second, address, defaults(), &[], &[])
    }

    /// Starts both with custom settings, and extra configuration for each, such as tunnels.
    ///
    /// # Errors
    /// Fails if a dataplane does not start.
    pub fn start_with(
        scratch: &Scratch,
        first: &Namespace,
        second: &Namespace,
        address: IpAddr,
        transport: Transport,
        sender_setup: &[Setup<'_>],
        receiver_setup: &[Setup<'_>],
    ) -> Result<Self> {
        let root = scratch.fresh("pair")?;
        let address = format!("{address}:9000");
        let config = NodeConfig { workers: 1, lanes: transport.initial_streams, cipher: Cipher::Tls };
        let sender = first.run(|| Node::start(&root.join("a"), config, 0, ""))?;
        let receiver = second.run(|| Node::start(&root.join("b"), config, 1, &address))?;
        sender.configure_with(transport, &receiver, &address, sender_setup)?;
        receiver.configure_with(transport, &sender, "", receiver_setup)?;
        sender.await_config()?;
        receiver.await_config()?;
        Ok(Self { sender, receiver, next_job: 1 })
    }

    /// Sends a file or tree and waits until it is durable at the other end.
    ///
    /// # Errors
    /// Fails if the job fails.
    pub fn send(&mut self, source: &Path) -> Result<()> {
        let job = self.next_job;
        self.next_job += 1;
        self.sender.send(job, source, lanes())
    }

    /// Starts a transfer without waiting.
    ///
    /// # Errors
    /// Fails if the dataplane does not accept the command.
    pub fn begin(&mut self, source: &Path) -> Result<()> {
        let job = self.next_job;
        self.next_job += 1;
        self.sender.begin(job, source, lanes())
    }

    /// Total CPU time of both so far.
    ///
    /// # Errors
    /// Fails if a dataplane has exited.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(self.sender.cpu()? + self.receiver.cpu()?)
    }

    /// Peak resident bytes of the sender and the receiver.
    ///
    /// # Errors
    /// Fails if a dataplane has exited.
    pub fn peak_resident_bytes(&self) -> Result<(u64, u64)> {
        Ok((self.sender.peak_resident_bytes()?, self.receiver.peak_resident_bytes()?))
    }

    /// Uncompressed bytes that the receiver has written so far.
    ///
    /// # Errors
    /// Fails if the receiver has exited.
    pub fn bytes_written(&self) -> Result<u64> {
        self.receiver.worker_counter(WorkerCounter::PlainBytesReceived)
    }

    /// The number of versions in the sender's baseline store.
    ///
    /// # Errors
    /// Fails if the sender has exited.
    pub fn stored_baselines(&self) -> Result<u64> {
        self.sender.node_counter(NodeCounter::BaselinesStored)
    }

    /// Waits until the sender has stored `versions` baselines.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn await_baselines(&self, versions: u64) -> Result<()> {
        try_until("the sent file is stored as a baseline", || {
            ensure!(self.stored_baselines()? >= versions, "too few versions");
            Ok(())
        })
    }

    /// The receiver's export directory.
    #[must_use]
    pub fn export_dir(&self) -> PathBuf {
        self.receiver.root.join("export")
    }
}

/// The number of lanes to request; 0 uses the configured default.
fn lanes() -> u16 {
    setting("DWCP_BENCH_LANES", 0) as u16
}
