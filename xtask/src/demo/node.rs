//! A node of the demo: it runs at a [`Site`], prints the commands that it is given, and is left to the cleanup process.
use std::ffi::OsStr;
use std::fs;
use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use dwcp_testkit::{Setup, TIMEOUT};
use serde_json::json;

use super::{cleanup::Janitor, network::Site};
use crate::shell;

/// A node, which has the methods of a [`dwcp_testkit::Node`] too.
pub(super) struct Node {
    /// Where it runs.
    pub(super) site: Site,
    /// The cleanup process decides whether the node ends, because it must outlive the demo with `--keep`.
    node: ManuallyDrop<dwcp_testkit::Node>,
}

impl Node {
    /// Starts a node without peers, and waits until it is ready.
    ///
    /// # Errors
    /// It cannot be started or is not ready in time.
    pub(super) fn start(
        name: &'static str,
        site: Site,
        run: &Path,
        programs: &Path,
        janitor: &mut Janitor,
    ) -> Result<Self> {
        let node = Self::create(name, site, run, programs)?;
        node.start_server(janitor)?;
        Ok(node)
    }

    /// Writes a node's files below `run`.
    ///
    /// # Errors
    /// The files cannot be written.
    pub(super) fn create(name: &'static str, site: Site, run: &Path, programs: &Path) -> Result<Self> {
        let mut settings = json!({"api": {"listen": site.api_listen}, "monitoring": {"metrics_port": 0}});
        // On one machine, the sender and the receiver would both choose the same core.
        if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1) {
            settings["dataplane"]["cores"] = json!([usize::from(name != super::SENDER)]);
        }
        let setup =
            Setup::new(name, &run.join(name)).on(site.host(programs)?).listening_at(&site.peer_listen);
        let node = dwcp_testkit::Node::create(setup.with(&settings).with(&site.settings))?;
        fs::create_dir_all(node.incoming()).with_context(|| node.home.display().to_string())?;
        Ok(Self { site, node: ManuallyDrop::new(node) })
    }

    /// Starts `dwcp server`, and waits until the node is ready.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(super) fn start_server(&self, janitor: &mut Janitor) -> Result<()> {
        self.start_program(&mut self.server(), janitor)?;
        self.try_wait_until_ready()
    }

    /// Starts any program as this node.
    ///
    /// # Errors
    /// It cannot be started.
    pub(super) fn start_program(&self, command: &mut Command, janitor: &mut Janitor) -> Result<()> {
        // A separate process group keeps Ctrl-C away from the node.
        self.launch(command.process_group(0))?;
        janitor.process(self.supervisor())
    }

    /// Makes this node and `other` each other's peers.
    ///
    /// # Errors
    /// The configuration cannot be written or is not applied in time.
    pub(super) fn pair_with(&self, other: &Self) -> Result<()> {
        self.set_peers(&[(other, other.listen())])?;
        other.set_peers(&[(self, self.listen())])
    }

    /// Prints a `dwcp` command as `shown`, and runs it with visible output and a timeout.
    ///
    /// # Errors
    /// The command fails.
    pub(super) fn show(&self, shown: &str, arguments: &[impl AsRef<OsStr>]) -> Result<()> {
        println!("\n{}$ dwcp {shown}", self.name);
        shell::run(&mut shell::bounded_in_foreground(self.dwcp().args(arguments), TIMEOUT))
    }

    /// Changes the configuration with a command, and waits until the dataplane has applied it.
    ///
    /// # Errors
    /// The change is refused or is not applied in time.
    pub(super) fn change(&self, command: &str) -> Result<()> {
        let before = self.config_generation();
        self.show(command, &command.split(' ').collect::<Vec<_>>())?;
        self.try_until("it has applied the setting", || self.config_generation() != before)
    }

    /// Polls until `poll` has a value or fails.
    ///
    /// # Errors
    /// It fails or times out.
    pub(super) fn wait_until<T>(&self, what: &str, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        self.try_until(&format!("{} {what}", self.name), || poll().transpose())?
    }
}

impl Deref for Node {
    type Target = dwcp_testkit::Node;

    fn deref(&self) -> &Self::Target {
        &self.node
    }
}

/// Name of each node's export.
pub(super) const EXPORT: &str = dwcp_testkit::Node::EXPORT;
