//! Two dataplanes on loopback, and their combined cost for a transfer.
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result};
use dwcp_abi::ipc::Transport;

use crate::measure::Cost;
use crate::node::{self, Node, NodeConfig};
use crate::scratch::{Scratch, same};

/// A sender and a receiver.
pub struct Pair {
    sender: Node,
    receiver: Node,
    config: NodeConfig,
    next_job: u64,
}

impl Pair {
    /// Starts both under `pair` in the scratch directory.
    ///
    /// # Errors
    /// Fails if a dataplane does not start.
    pub fn start(scratch: &Scratch, config: NodeConfig) -> Result<Self> {
        Self::start_with(scratch, config, config.transport())
    }

    /// Starts both with custom settings.
    ///
    /// # Errors
    /// Fails if a dataplane does not start.
    pub fn start_with(scratch: &Scratch, config: NodeConfig, transport: Transport) -> Result<Self> {
        Self::start_program(&node::binary()?, scratch, config, transport)
    }

    fn start_program(
        program: &Path,
        scratch: &Scratch,
        config: NodeConfig,
        transport: Transport,
    ) -> Result<Self> {
        let root = scratch.fresh("pair")?;
        let address = dwcp_testkit::address();
        let sender = Node::start_program(program, &root.join("a"), config, 0, "")?;
        let receiver = Node::start_program(program, &root.join("b"), config, config.workers, &address)?;
        sender.configure(transport, &receiver, &address)?;
        receiver.configure(transport, &sender, "")?;
        sender.await_config()?;
        receiver.await_config()?;
        Ok(Self { sender, receiver, config, next_job: 1 })
    }

    /// Sends a file or tree and measures both processes, including lane handshakes.
    ///
    /// # Errors
    /// Fails if the job fails.
    pub fn send(&mut self, source: &Path, bytes: u64) -> Result<Cost> {
        let (start, before) = (Instant::now(), self.sender.cpu()? + self.receiver.cpu()?);
        self.sender.send(self.next_job, source, self.config.lanes)?;
        self.next_job += 1;
        let wall_s = start.elapsed().as_secs_f64();
        let cpu_s = (self.sender.cpu()? + self.receiver.cpu()? - before).as_secs_f64();
        Ok(Cost { wall_s, cpu_s, bytes })
    }

    /// Measures one file on a new pair that has sent another file before, and verifies the copy.
    ///
    /// # Errors
    /// Fails if a job fails or the copy differs.
    pub fn measure_file(
        program: &Path,
        scratch: &Scratch,
        config: NodeConfig,
        source: &Path,
    ) -> Result<Cost> {
        const WARM_UP_BYTES: u64 = 64 << 20;
        let bytes = source.metadata()?.len();
        let mut pair = Self::start_program(program, scratch, config, config.transport())?;
        pair.send(&scratch.file("warm", WARM_UP_BYTES)?, WARM_UP_BYTES)?;
        scratch.warm_free(bytes)?;
        let cost = pair.send(source, bytes)?;
        same(source, &pair.export_dir().join(source.file_name().context("the source has no name")?))?;
        Ok(cost)
    }

    /// Stops both gracefully.
    ///
    /// # Errors
    /// Fails if one has already exited or exits with an error.
    pub fn end(self) -> Result<()> {
        self.sender.end()?;
        self.receiver.end()
    }

    /// The receiver's export directory.
    #[must_use]
    pub fn export_dir(&self) -> std::path::PathBuf {
        self.receiver.root.join("export")
    }

    /// Peak resident bytes of the sender and the receiver.
    ///
    /// # Errors
    /// Fails if a dataplane has exited.
    pub fn peak_resident_bytes(&self) -> Result<(u64, u64)> {
        Ok((self.sender.peak_resident_bytes()?, self.receiver.peak_resident_bytes()?))
    }
}
