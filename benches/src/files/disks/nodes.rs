//! Two new nodes at the ends of a link, and the cost of what they send.
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::{FIRST, SECOND};
use dwcp_benches::full_node::{host, unpin};
use dwcp_benches::measure::{children_cpu, family_cpu_s};
use dwcp_benches::scratch::Scratch;
use dwcp_sys::io_calibration;
use dwcp_sys::proactor::ReceiveMode;
use dwcp_testkit::{Host, Node, Setup};
use dwcp_wan::Namespace;
use serde_json::{Value, json};

use crate::ends::Ends;

/// The settings of both nodes. The default is this build, as root, with one worker.
#[derive(Clone)]
pub(crate) struct NodeOptions {
    pub(crate) programs: PathBuf,
    pub(crate) workers: u16,
    pub(crate) settings: Value,
    /// The nodes form a cluster, and send with `dwcp copy`.
    pub(crate) uses_orders: bool,
    /// The nodes lack `CAP_LEASE` and do not own the source, like the packaged service.
    pub(crate) is_unprivileged: bool,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            programs: host().programs,
            workers: 1,
            settings: Value::Null,
            uses_orders: false,
            is_unprivileged: false,
        }
    }
}

pub(crate) struct Nodes<'a> {
    ends: Ends<'a>,
    uses_orders: bool,
    sender: Node,
    receiver: Node,
}

/// The cost of one command.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) wall_s: f64,
    /// The CPU time of all processes at each of [`SIDES`], until both nodes are idle. The sender's includes the command.
    pub(crate) cpu_s: [f64; 2],
}

pub(crate) const SIDES: [&str; 2] = ["sender", "receiver"];

impl<'a> Nodes<'a> {
    pub(crate) fn start(ends: Ends<'a>, scratch: &Scratch) -> Result<Self> {
        Self::start_with(ends, scratch, &NodeOptions::default())
    }

    /// The sources of orders must be in [`crate::data::directory`].
    pub(crate) fn start_with(ends: Ends<'a>, scratch: &Scratch, options: &NodeOptions) -> Result<Self> {
        let home = scratch.fresh("nodes")?;
        let sender = start_node("a", ends.sender, 0, &home, options)?;
        let receiver = start_node("b", ends.receiver, 1, &home, options)?;
        let nodes = Self { ends, uses_orders: options.uses_orders, sender, receiver };
        let sources = crate::data::directory(scratch)?;
        if options.uses_orders {
            nodes.form_cluster(&sources)?;
        } else {
            nodes.receiver.set_peers(&[(&nodes.sender, "")])?;
            nodes.sender.set_peers(&[(&nodes.receiver, &format!("{SECOND}:9000"))])?;
        }
        fs::write(sources.join("warm-up"), "opens the lanes")?;
        nodes.send(&sources.join("warm-up"), "", &[])?;
        Ok(nodes)
    }

    fn form_cluster(&self, sources: &Path) -> Result<()> {
        self.sender.try_ok(&format!("cluster init --address {FIRST}:6000"))?;
        let invitation = self.sender.try_ok("cluster token")?;
        self.receiver
            .try_ok(&format!("cluster join --token {} --address {SECOND}:6000", invitation.trim()))?;
        for (node, directory) in [(&self.sender, sources), (&self.receiver, &self.export())] {
            node.try_ok(&format!(
                "exports add data {} --access read-write --members all",
                directory.display()
            ))?;
        }
        Ok(())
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
    namespace: &Namespace,
    core: u16,
    parent: &Path,
    options: &NodeOptions,
) -> Result<Node> {
    let home = parent.join(name);
    let dataplane =
        if options.workers == 1 { json!({"cores": [core]}) } else { json!({"workers": options.workers}) };
    let settings =
        json!({"dataplane": dataplane, "ebpf": {"enabled": false}, "monitoring": {"log_level": "error"}});
    let host = Host { programs: options.programs.clone(), ..Host::default() }.in_network(namespace);
    let node = Node::create(Setup::new(name, &home).on(host).with(&settings).with(&options.settings))?;
    let state = home.join("state");
    for directory in [&home, &state, &node.incoming()] {
        fs::create_dir_all(directory)?;
        chown(directory, options.is_unprivileged.then_some(NOBODY), None)?;
    }
    io_calibration::remember(&state, *RECEIVE_MODE)?;
    let mut server = node.server();
    if options.is_unprivileged {
        server = without_privileges(&server, &options.programs, &home)?;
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

const NOBODY: u32 = 65_534;
/// A node is idle if it uses less than [`IDLE_CPU_S`] in this interval.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CPU_S: f64 = 0.04;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
