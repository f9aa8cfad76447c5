//! Two new nodes at the ends of a link, and the cost of what they send.
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_sys::io_calibration;
use dwcp_sys::proactor::ReceiveMode;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::{Host, NOBODY, Node, Setup};
use dwcp_wan::{Emulator, Namespace};
use serde_json::{Value, json};

use crate::harness::full_node::{export_to_members, form_cluster, unpin};
use crate::harness::link::{self, FIRST, SECOND};
use crate::harness::measure::{children_cpu, family_cpu_s, run_command};
use crate::runner::Build;

/// The settings of both nodes. The default is root, with one worker.
#[derive(Clone)]
pub(crate) struct NodeOptions {
    pub(crate) link: Option<&'static str>,
    pub(crate) workers: u16,
    pub(crate) settings: Value,
    /// The nodes form a cluster, and send with `dwcp copy`.
    pub(crate) uses_orders: bool,
    /// The nodes lack `CAP_LEASE` and do not own the source, like the packaged service.
    pub(crate) is_unprivileged: bool,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self { link: None, workers: 1, settings: Value::Null, uses_orders: false, is_unprivileged: false }
    }
}

pub(crate) struct Nodes {
    uses_orders: bool,
    sender: Node,
    receiver: Node,
    ends: Ends,
    _home: Scratch,
}

/// The namespaces of the sender and the receiver.
pub(crate) struct Ends {
    pub(crate) namespaces: [Namespace; 2],
    _link: Option<Emulator>,
}

impl Ends {
    /// Connects them by an emulated link, or else by a veth pair.
    pub(crate) fn new(spec: Option<&str>) -> Result<Self> {
        let Some(spec) = spec else { return Ok(Self { namespaces: link::veth()?, _link: None }) };
        let wan = link::emulate(spec)?;
        Ok(Self { namespaces: [wan.first().try_clone()?, wan.second().try_clone()?], _link: Some(wan) })
    }

    /// Returns the seconds that a command takes at the sender, after a `sync`.
    pub(crate) fn time(&self, command: &mut Command) -> Result<f64> {
        nix::unistd::sync();
        self.namespaces[0].run(|| run_command(command))
    }
}

/// The cost of one command.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) wall_s: f64,
    /// The CPU time of all processes at each of [`SIDES`], until both nodes are idle. The sender's includes the command.
    pub(crate) cpu_s: [f64; 2],
}

pub(crate) const SIDES: [&str; 2] = ["sender", "receiver"];

impl Nodes {
    /// The sources of orders must be in [`super::data::directory`].
    pub(crate) fn start(build: &Build, scratch: &Scratch, options: &NodeOptions) -> Result<Self> {
        let home = scratch.child()?;
        let ends = Ends::new(options.link)?;
        let host = |end: usize| build.host().in_network(&ends.namespaces[end]);
        let sender = start_node("a", host(0), 0, home.path(), options)?;
        let receiver = start_node("b", host(1), 1, home.path(), options)?;
        let sources = super::data::directory(scratch)?;
        if options.uses_orders {
            form_cluster(&[&sender, &receiver], &[FIRST, SECOND])?;
            export_to_members(&sender, "data", &sources)?;
            export_to_members(&receiver, "data", &receiver.incoming())?;
        } else {
            receiver.set_peers(&[(&sender, "")])?;
            sender.set_peers(&[(&receiver, &format!("{SECOND}:9000"))])?;
        }
        let nodes = Self { uses_orders: options.uses_orders, sender, receiver, ends, _home: home };
        fs::write(sources.join("warm-up"), "opens the lanes")?;
        nodes.send(&sources.join("warm-up"), "", &[])?;
        Ok(nodes)
    }

    /// Sends into a subdirectory of the export, and returns the seconds that the command took.
    pub(crate) fn send(&self, source: &Path, to: &str, flags: &[&str]) -> Result<f64> {
        let mut command = self.sender.dwcp();
        if self.uses_orders {
            let name = source.file_name().unwrap_or_default().display();
            command.args(["copy", &format!("a:data/{name}"), &format!("b:data/{to}")]);
        } else {
            command.arg("send").arg(source).arg(format!("b:incoming/{to}"));
        }
        self.ends.time(command.args(flags))
    }

    /// Sends into the export, and waits until both nodes are idle.
    pub(crate) fn measure(&self, source: &Path) -> Result<Usage> {
        // The nodes' timers must not be counted while earlier writes are flushed.
        nix::unistd::sync();
        let before = self.cpu_s();
        let children_before = children_cpu()?;
        let wall_s = self.send(source, "", &[])?;
        let command_s = children_cpu()?.saturating_sub(children_before).as_secs_f64();
        let after = self.cpu_s_when_idle()?;
        Ok(Usage { wall_s, cpu_s: [after[0] - before[0] + command_s, after[1] - before[1]] })
    }

    fn cpu_s_when_idle(&self) -> Result<[f64; 2]> {
        let start = Instant::now();
        let mut before = self.cpu_s();
        loop {
            sleep(IDLE_INTERVAL);
            let after = self.cpu_s();
            if after.iter().zip(before).all(|(after, before)| after - before < IDLE_CPU_S) {
                return Ok(after);
            }
            ensure!(start.elapsed() < IDLE_TIMEOUT, "the nodes do not become idle");
            before = after;
        }
    }

    fn cpu_s(&self) -> [f64; 2] {
        [&self.sender, &self.receiver].map(|node| family_cpu_s(node.supervisor()))
    }

    pub(crate) fn dataplanes(&self) -> [u32; 2] {
        [self.sender.dataplane(), self.receiver.dataplane()]
    }

    pub(crate) fn export(&self) -> PathBuf {
        self.receiver.incoming()
    }
}

fn start_node(
    name: &'static str,
    host: Host,
    core: u16,
    parent: &Path,
    options: &NodeOptions,
) -> Result<Node> {
    let home = parent.join(name);
    let dataplane =
        if options.workers == 1 { json!({"cores": [core]}) } else { json!({"workers": options.workers}) };
    let settings =
        json!({"dataplane": dataplane, "ebpf": {"enabled": false}, "monitoring": {"log_level": "error"}});

    let node = Node::create(Setup::new(name, &home).on(host).with(&settings).with(&options.settings))?;
    let state = home.join("state");
    for directory in [&home, &state, &node.incoming()] {
        fs::create_dir_all(directory)?;
        chown(directory, options.is_unprivileged.then_some(NOBODY), None)?;
    }
    io_calibration::remember(&state, *RECEIVE_MODE)?;
    let mut server = node.server();
    if options.is_unprivileged {
        server = without_privileges(&server, &node.host.programs, &home)?;
    }
    node.launch(&mut server)?;
    node.try_wait_until_ready()?;
    if options.workers > 1 {
        unpin(node.supervisor())?;
    }
    Ok(node)
}

/// Runs `server` as another user, from a copy of the programs, because that user may be unable to reach the originals.
fn without_privileges(server: &Command, programs: &Path, home: &Path) -> Result<Command> {
    for program in ["dwcp", "dwcp-control", "dwcp-dataplane"] {
        fs::copy(programs.join(program), home.join(program))?;
    }
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
    command.args([
        "--clear-groups",
        "--reset-env",
        "--inh-caps=+ipc_lock,+net_admin",
        "--ambient-caps=+ipc_lock,+net_admin",
    ]);
    command.arg(home.join("dwcp")).args(server.get_args());
    Ok(command)
}

/// A new dataplane would calibrate its I/O during a measurement, so all nodes get this result instead.
static RECEIVE_MODE: LazyLock<ReceiveMode> =
    LazyLock::new(|| io_calibration::choose_receive_path().ok().flatten().unwrap_or(ReceiveMode::WaitAll));

/// A node is idle if it uses less than [`IDLE_CPU_S`] in this interval.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CPU_S: f64 = 0.04;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
