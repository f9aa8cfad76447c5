//! Which programs a node runs, and in which network namespace.
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};

use crate::process::{Process, build_directory};

/// Where a node runs. The default is this build, or the one in `DWCP_CAMPAIGN_BINARIES`, in the caller's network.
#[derive(Debug)]
pub struct Host {
    /// The directory with `dwcp` and both daemons.
    pub programs: PathBuf,
    /// The network of the daemons. Commands reach them from any network, through their Unix socket.
    pub network: Network,
}

/// A network namespace.
#[derive(Debug)]
pub enum Network {
    /// That of the thread that starts the node.
    Inherited,
    /// The one that this descriptor refers to.
    Anonymous(OwnedFd),
    /// One that `ip netns add` has created.
    Named(String),
}

/// The `dwcp` command of the default host, which is not connected to any node.
pub fn dwcp() -> Command {
    Host::default().command("dwcp")
}

impl Default for Host {
    fn default() -> Self {
        let programs = std::env::var_os("DWCP_CAMPAIGN_BINARIES").map_or_else(build_directory, PathBuf::from);
        Self { programs, network: Network::Inherited }
    }
}

impl Host {
    /// The same programs in another network namespace, which the host keeps alive.
    #[must_use]
    pub fn in_network(self, namespace: impl AsFd) -> Self {
        let namespace = namespace.as_fd().try_clone_to_owned().expect("a descriptor is free");
        Self { network: Network::Anonymous(namespace), ..self }
    }

    /// One of the programs, without the caller's `DWCP_*` variables, which it would read as configuration.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DWCP_")) {
            command.env_remove(name);
        }
        command
    }

    /// Like [`Self::command`], for a program that [`super::Node::launch`] starts in the host's network.
    pub fn daemon(&self, program: &str) -> Command {
        let command = self.command(program);
        let Network::Named(name) = &self.network else { return command };
        // Unlike setns(2) alone, this also mounts a `/sys` that shows the namespace's devices.
        let mut wrapper = Command::new("ip");
        wrapper.args(["netns", "exec", name]).arg(command.get_program());
        for (removed, _) in command.get_envs() {
            wrapper.env_remove(removed);
        }
        wrapper
    }

    pub(super) fn spawn(&self, command: &mut Command) -> Result<Process> {
        let Network::Anonymous(namespace) = &self.network else { return Process::spawn(command) };
        // The child inherits the namespace from a thread of its own, so the caller stays in its network.
        let enter_and_spawn = || {
            setns(namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the network namespace")?;
            Process::spawn(command)
        };
        std::thread::scope(|scope| scope.spawn(enter_and_spawn).join().expect("spawning does not panic"))
    }
}
