//! The routes of `bench sync`: a link with an sshd at its far end, the commands that copy over it, and their timing.
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::{Scratch, SshServer};
use dwcp_testkit::{Process, try_until};
use dwcp_wan::{Emulator, Namespace};

use crate::harness::link::{self, SECOND};
use crate::harness::measure::{run_command, timed};
use crate::harness::rivals::ssh_server;
use crate::runner::{Build, Stats, stat, tool};

pub(super) struct Route {
    pub(super) name: &'static str,
    pub(super) link: Link,
    /// A firewall drops everything except ssh.
    is_filtered: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Link {
    Local,
    /// A veth pair, which only the CPU limits.
    Veth,
    /// The emulator's specification of each direction.
    Emulated(&'static str),
}

/// A running route.
pub(super) struct Bench {
    pub(super) remote: Option<Remote>,
}

pub(super) struct Remote {
    /// The master connection of a shared login.
    login: Option<Process>,
    pub(super) ssh_options: Vec<String>,
    pub(super) server: SshServer,
    pub(super) network: Network,
}

pub(super) enum Network {
    Veth([Namespace; 2]),
    Emulated(Box<Emulator>),
}

impl Bench {
    pub(super) fn new(scratch: &Scratch, route: &Route) -> Result<Self> {
        let network = match route.link {
            Link::Local => return Ok(Self { remote: None }),
            Link::Veth => {
                link::require_emulator()?;
                Network::Veth(link::veth()?)
            }
            Link::Emulated(spec) => Network::Emulated(Box::new(link::emulate(spec)?)),
        };
        let [_, far] = network.ends();
        if route.is_filtered {
            // The kernel chooses the far node's port from this range. sshd's port is below it.
            far.ip("rule add ipproto tcp sport 32768-65534 blackhole")?;
        }
        let server = ssh_server(far, scratch)?;
        Ok(Self {
            remote: Some(Remote { login: None, ssh_options: server.client_options(), server, network }),
        })
    }

    /// Adds an option to every later call of ssh.
    pub(super) fn with_ssh_option(mut self, option: &str) -> Self {
        if let Some(remote) = &mut self.remote {
            remote.ssh_options.push(option.to_owned());
        }
        self
    }

    /// Logs in now, so that no later command has to.
    pub(super) fn sharing_login(self, scratch: &Scratch) -> Result<Self> {
        let socket = scratch.fresh("login")?.join("socket");
        let mut bench = self.with_ssh_option(&format!("-oControlPath={}", socket.display()));
        let remote = bench.remote.as_mut().context("a local route has no login")?;
        let mut master = tool("ssh")?;
        master.args(&remote.ssh_options).arg("-MN").arg(format!("root@{SECOND}"));
        let [near, _] = remote.network.ends();
        let login = remote.login.insert(near.run(|| Process::spawn(&mut master))?);
        try_until("ssh has logged in", || socket.exists())?;
        ensure!(login.try_wait()?.is_none(), "the shared login has ended");
        Ok(bench)
    }

    /// Runs a command at the near end of the route.
    pub(super) fn time(&self, command: &mut Command) -> Result<Stats> {
        match self.remote.as_ref().map(|remote| &remote.network) {
            None => Ok(stat("s", run_command(command)?)),
            Some(Network::Veth([near, _])) => Ok(stat("s", near.run(|| run_command(command))?)),
            Some(Network::Emulated(wan)) => {
                let counted = link::count(wan, || wan.first().run(|| run_command(command)))?;
                Ok(stat("s", counted.result)
                    .void(wan.snapshot().void())
                    .and("MB on the wire", counted.wire_bytes as f64 / 1e6))
            }
        }
    }

    /// Like [`Self::time`], and adds the time until a following flush of the destination's file system has ended.
    pub(super) fn time_with_flush(&self, command: &mut Command, destination: &Path) -> Result<Stats> {
        // The timed flush must not include the writes that prepared this run.
        flush(destination)?;
        let stats = self.time(command)?;
        let flush_s = timed(|| flush(destination))?;
        Ok(stats.and_sum(FLUSHED, "s", flush_s))
    }

    /// The command `dwcp sync -a` of a build, or else `rsync -a`. It copies the content of a directory.
    pub(super) fn command(
        &self,
        build: Option<&Build>,
        source: &Path,
        destination: &Path,
    ) -> Result<Command> {
        let mut command = self.with_options(sync_program(build)?);
        command.arg(content_of(source)).arg(self.at_far_end(destination));
        Ok(command)
    }

    /// Like [`Self::command`], with the source at the far end.
    pub(super) fn pull_command(
        &self,
        build: Option<&Build>,
        source: &Path,
        destination: &Path,
    ) -> Result<Command> {
        let mut command = self.with_options(sync_program(build)?);
        command.arg(self.at_far_end(&content_of(source))).arg(destination);
        Ok(command)
    }

    /// The same copy with `syq rsync -a`. Both ends run the installed program, so syq downloads nothing.
    pub(super) fn syq(&self, scratch: &Scratch, source: &Path, destination: &Path) -> Result<Command> {
        let mut command = tool("syq")?;
        command.args(["rsync", "--syq-no-bootstrap", "--rsync-path"]).arg(full_path("syq")?);
        // syq remembers its tuning for each address, and all emulated links have the same one.
        let state = scratch.fresh("syq")?;
        command.env("XDG_CACHE_HOME", &state).env("XDG_CONFIG_HOME", &state).env("SYQ_NO_UPDATE_CHECK", "1");
        let mut command = self.with_options(command);
        command.arg(content_of(source)).arg(self.at_far_end(destination));
        Ok(command)
    }

    fn with_options(&self, mut command: Command) -> Command {
        command.arg("-a");
        if let Some(remote) = &self.remote {
            command.arg("-e").arg(format!("ssh {}", remote.ssh_options.join(" ")));
        }
        command
    }

    fn at_far_end(&self, path: &Path) -> PathBuf {
        if self.remote.is_some() {
            format!("root@{SECOND}:{}", path.display()).into()
        } else {
            path.to_owned()
        }
    }
}

impl Network {
    /// The near end and the far end.
    pub(super) fn ends(&self) -> [&Namespace; 2] {
        match self {
            Self::Veth(ends) => ends.each_ref(),
            Self::Emulated(wan) => [wan.first(), wan.second()],
        }
    }
}

/// `dwcp sync` of a build, or else rsync.
pub(super) fn sync_program(build: Option<&Build>) -> Result<Command> {
    let Some(build) = build else { return tool("rsync") };
    let program = build.programs.join("dwcp");
    let mut command = Command::new(&program);
    command.arg("sync").arg("--dwcp-path").arg(program);
    Ok(command)
}

/// The location of an installed program. The far end needs it, because it has sshd's `PATH`.
pub(super) fn full_path(program: &str) -> Result<PathBuf> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&directories).map(|directory| directory.join(program));
    candidates.find(|file| file.is_file()).with_context(|| format!("{program} is not in PATH"))
}

fn content_of(source: &Path) -> PathBuf {
    if source.is_dir() { source.join("") } else { source.to_owned() }
}

/// Calls syncfs(2), as `sync -f` does.
fn flush(directory: &Path) -> Result<()> {
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}

const fn emulated(name: &'static str, spec: &'static str) -> Route {
    Route { name, link: Link::Emulated(spec), is_filtered: false }
}

pub(super) const FLUSHED: &str = "s with sync -f";
pub(super) const LOCAL: Route = Route { name: "local", link: Link::Local, is_filtered: false };
pub(super) const VETH: Route = Route { name: "veth", link: Link::Veth, is_filtered: false };
pub(super) const LAN: Route = emulated("1 Gbit/s 1 ms", "rate=1gbit,delay=500us");
pub(super) const OFFICE: Route = emulated("100 Mbit/s 30 ms", "rate=100mbit,delay=15ms");
pub(super) const DSL: Route = emulated("50 Mbit/s 30 ms", "rate=50mbit,delay=15ms");
pub(super) const WAN: Route = emulated("500 Mbit/s 80 ms", "rate=500mbit,delay=40ms");
pub(super) const FILTERED: Route = Route { name: "500 Mbit/s 80 ms, only ssh", is_filtered: true, ..WAN };
