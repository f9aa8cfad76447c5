//! `demo --cluster`: four nodes keep reaching consensus while one is killed, one is partitioned, one is Byzantine, and
//! the protocol changes. They run in network namespaces if permitted. Otherwise they use loopback addresses, and
//! SIGSTOP simulates the partition.
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use super::{cleanup::Janitor, json::Fields as _, work_dir};
use crate::shell;

const NAMES: [&str; 4] = ["berlin", "paris", "oslo", "lima"];
/// Commands committed in each scenario.
const COMMANDS: usize = 20;
/// Timeout for one command while a member is faulty.
const TIMEOUT: Duration = Duration::from_secs(120);
const SPACE_BYTES: u64 = 64 << 20;

/// Runs the cluster demo and registers every resource that it creates for cleanup.
///
/// # Errors
/// A command is not committed, or the nodes disagree.
pub(super) fn show(programs: &Path, janitor: &mut Janitor) -> Result<()> {
    let run = work_dir::find(SPACE_BYTES)?;
    janitor.directory(&run)?;
    fs::create_dir_all(&run).with_context(|| run.display().to_string())?;
    let network = Network::create(&run, janitor);
    println!("\ndemo: four nodes on {}; their files are in {}", network.shown, run.display());
    let mut nodes = Vec::new();
    for number in 0..NAMES.len() {
        nodes.push(Node::start(number, &network, &run, programs, janitor)?);
    }
    let result = run_scenarios(&mut nodes, &network, janitor);
    if result.is_err() {
        nodes.iter().for_each(Node::print_log_end);
    }
    result
}

fn run_scenarios(nodes: &mut [Node], network: &Network, janitor: &mut Janitor) -> Result<()> {
    nodes[0].show(&["cluster", "init"])?;
    let key = nodes[0].query(&["cluster", "status"])?.text("owner_key_file");
    for number in 1..nodes.len() {
        join(&nodes[0], &nodes[number], &key)?;
    }
    nodes[0].show(&["cluster", "list"])?;
    let mut workload = Workload { written: 0 };
    workload.decide(nodes, 0, "all four are running")?;

    nodes[2].kill()?;
    workload.decide(nodes, 1, "oslo was killed (kill -9)")?;
    nodes[2].spawn(janitor)?;
    workload.compare(nodes, "oslo is back")?;

    let leader = leader(&nodes[1])?;
    let other = (leader + 1) % nodes.len();
    network.cut(&nodes[leader])?;
    workload.decide(nodes, other, &format!("{}, the leader, {}", nodes[leader].name, network.cut_shown()))?;
    network.restore(&nodes[leader])?;
    workload.compare(nodes, &format!("{} is back", nodes[leader].name))?;

    run_byzantine(nodes, &mut workload, &key, janitor)?;

    nodes[3].show(&["cluster", "algorithm", "bullshark"])?;
    workload.decide(nodes, 3, "the protocol has changed")?;
    nodes[1].kill()?;
    workload.decide(nodes, 0, "paris was killed (kill -9)")?;
    nodes[1].spawn(janitor)?;
    workload.compare(nodes, "paris is back")?;

    for node in &mut *nodes {
        node.kill()?;
    }
    for node in &mut *nodes {
        node.spawn(janitor)?;
    }
    workload.compare(nodes, "all four were killed and restarted")?;
    nodes[0].wait_until_it_decides()?;
    nodes[0].show(&["debug", "consensus"])
}

/// Joins `node` to the cluster with an invitation from `member`. `key` is the file with the owner key.
fn join(member: &Node, node: &Node, key: &str) -> Result<()> {
    let invitation = member.query(&["cluster", "token", "--voter", "--owner-key", key])?.text("token");
    println!("\n{}$ dwcp cluster join --token INVITATION", node.name);
    node.run(&["cluster", "join", "--token", &invitation])
}

/// Replaces the leader with a Byzantine program that uses its keys. Afterwards the node is removed and rejoins with new
/// keys, because the evidence against the old keys remains.
fn run_byzantine(
    nodes: &mut [Node],
    workload: &mut Workload,
    key: &str,
    janitor: &mut Janitor,
) -> Result<()> {
    let faulty = leader(&nodes[1])?;
    let other = (faulty + 1) % nodes.len();
    nodes[faulty].kill()?;
    if !nodes[faulty].run_byzantine(janitor)? {
        println!("demo: no Byzantine member: {} is not built", Node::BYZANTINE);
        return nodes[faulty].spawn(janitor);
    }
    let name = nodes[faulty].name;
    workload.decide(
        nodes,
        other,
        &format!("{name}, the leader, is Byzantine: it equivocates and forges proofs"),
    )?;
    nodes[other].show(&["cluster", "list"])?;
    nodes[faulty].kill()?;
    // The node that stores the owner key may be the faulty one, so the operator passes the key's file.
    nodes[other].show(&["cluster", "remove", name, "--owner-key", key])?;
    nodes[faulty].spawn(janitor)?;
    nodes[faulty].show(&["cluster", "leave", "--force"])?;
    join(&nodes[other], &nodes[faulty], key)?;
    workload.compare(nodes, &format!("{name} is back, with new keys"))
}

/// The index of the leader, which follows from the view number.
fn leader(node: &Node) -> Result<usize> {
    node.wait_until_it_decides()?;
    let status = node.query(&["debug", "consensus"])?;
    let mark: usize = status.text("mark").parse().context("the view")?;
    Ok((mark / 2) % NAMES.len())
}

/// The keys committed so far.
struct Workload {
    written: usize,
}

impl Workload {
    fn decide(&mut self, nodes: &[Node], proposer: usize, scenario: &str) -> Result<()> {
        let mut slowest = Duration::ZERO;
        let begun = Instant::now();
        for _ in 0..COMMANDS {
            let start = Instant::now();
            let (key, value) = (format!("step/{}", self.written), format!("{}", self.written));
            let set = || nodes[proposer].run(&["cluster", "set", &key, &value]);
            while let Err(error) = set() {
                if start.elapsed() > TIMEOUT {
                    return Err(error).with_context(|| format!("nothing was committed after: {scenario}"));
                }
            }
            self.written += 1;
            slowest = slowest.max(start.elapsed());
        }
        println!(
            "demo: {scenario}: {COMMANDS} commands committed in {:.2} s, the slowest in {:.2} s",
            begun.elapsed().as_secs_f64(),
            slowest.as_secs_f64()
        );
        Ok(())
    }

    /// Checks that every node reads the first, middle and last committed key.
    fn compare(&self, nodes: &[Node], scenario: &str) -> Result<()> {
        let begun = Instant::now();
        for node in nodes {
            for number in [0, self.written / 2, self.written - 1] {
                let (key, value) = (format!("step/{number}"), number.to_string());
                loop {
                    let found = node.query(&["cluster", "get", &key]);
                    match &found {
                        Ok(found) if found.text("value") == value => break,
                        _ if begun.elapsed() > TIMEOUT => {
                            bail!("{} does not read {key} as {value}: {found:?}", node.name)
                        }
                        _ => std::thread::sleep(Duration::from_millis(100)),
                    }
                }
            }
        }
        let seconds = begun.elapsed().as_secs_f64();
        println!("demo: {scenario}: all four read the same {seconds:.2} s later");
        Ok(())
    }
}

/// The network that connects the nodes.
struct Network {
    /// The namespace of the bridge; `None` on loopback.
    hub: Option<String>,
    shown: String,
}

impl Network {
    /// Creates bridged namespaces if permitted, and otherwise uses loopback.
    fn create(run: &Path, janitor: &mut Janitor) -> Self {
        match Self::bridge(run, janitor) {
            Ok(hub) => {
                let shown = "network namespaces, 10.78.0.1 to 10.78.0.4 on a bridge".into();
                Self { hub: Some(hub), shown }
            }
            Err(error) => {
                let shown = format!("loopback addresses, without network namespaces: {error:#}");
                Self { hub: None, shown }
            }
        }
    }

    /// Creates the namespaces, all named after the directory `run`, and returns the one with the bridge.
    fn bridge(run: &Path, janitor: &mut Janitor) -> Result<String> {
        if !shell::is_root() {
            bail!("not root");
        }
        let hub = run.file_name().unwrap_or_default().to_string_lossy().into_owned();
        janitor.namespace(&hub)?;
        ip(&["netns", "add", &hub])?;
        ip(&["-n", &hub, "link", "add", "bridge", "type", "bridge"])?;
        ip(&["-n", &hub, "link", "set", "bridge", "up"])?;
        for number in 0..NAMES.len() {
            let (name, port) = (Self::namespace(&hub, number), format!("port{number}"));
            janitor.namespace(&name)?;
            ip(&["netns", "add", &name])?;
            ip(&["-n", &hub, "link", "add", &port, "type", "veth", "peer", "name", "dwcp0", "netns", &name])?;
            ip(&["-n", &hub, "link", "set", &port, "master", "bridge", "up"])?;
            let address = format!("10.78.0.{}/24", number + 1);
            ip(&["-n", &name, "address", "add", &address, "dev", "dwcp0"])?;
            ip(&["-n", &name, "link", "set", "dwcp0", "up"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
        }
        Ok(hub)
    }

    fn namespace(hub: &str, number: usize) -> String {
        format!("{hub}-{number}")
    }

    fn cut_shown(&self) -> &'static str {
        if self.hub.is_some() { "is cut off (its link is down)" } else { "is suspended (SIGSTOP)" }
    }

    fn cut(&self, node: &Node) -> Result<()> {
        match &self.hub {
            Some(hub) => ip(&["-n", hub, "link", "set", &format!("port{}", node.number), "down"]),
            None => node.signal("STOP"),
        }
    }

    fn restore(&self, node: &Node) -> Result<()> {
        match &self.hub {
            Some(hub) => ip(&["-n", hub, "link", "set", &format!("port{}", node.number), "up"]),
            None => node.signal("CONT"),
        }
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    shell::run_quietly(Command::new("ip").args(arguments)).map(drop)
}

/// A control daemon that acts as a cluster member.
struct Node {
    name: &'static str,
    number: usize,
    home: PathBuf,
    namespace: Option<String>,
    programs: PathBuf,
    child: Option<Child>,
}

impl Node {
    fn start(
        number: usize,
        network: &Network,
        run: &Path,
        programs: &Path,
        janitor: &mut Janitor,
    ) -> Result<Self> {
        let name = NAMES[number];
        let home = run.join(name);
        fs::create_dir_all(&home).with_context(|| home.display().to_string())?;
        let namespace = network.hub.as_ref().map(|hub| Network::namespace(hub, number));
        let own = number + 1;
        let host = if namespace.is_some() { format!("10.78.0.{own}") } else { format!("127.0.78.{own}") };
        let configuration = format!(
            "node: {{name: {name}}}\nmonitoring: {{metrics_port: 0}}\nconsensus: {{listen: \"{host}:6000\"}}\n\
             api: {{listen: \"{host}:8080\", tls_listen: \"{host}:8443\"}}\n"
        );
        fs::write(home.join("dwcp.yaml"), configuration)?;
        let mut node = Self { name, number, home, namespace, programs: programs.to_owned(), child: None };
        node.spawn(janitor)?;
        Ok(node)
    }

    /// Starts the daemon, and waits until it responds.
    fn spawn(&mut self, janitor: &mut Janitor) -> Result<()> {
        let mut command = self.at_home("dwcp-control");
        command.arg("--config").arg(self.home.join("dwcp.yaml"));
        command
            .arg("--state-dir")
            .arg(self.home.join("state"))
            .arg("--runtime-dir")
            .arg(self.home.join("run"));
        self.begin(command, janitor)?;
        let begun = Instant::now();
        while self.run(&["peers"]).is_err() {
            if begun.elapsed() > TIMEOUT {
                bail!("{} does not answer", self.name);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Waits for `debug consensus`, which fails until one of the node's own probes has committed. Probes run every few
    /// seconds.
    fn wait_until_it_decides(&self) -> Result<()> {
        let begun = Instant::now();
        while let Err(error) = self.run(&["debug", "consensus"]) {
            if begun.elapsed() > TIMEOUT {
                return Err(error).with_context(|| format!("{} commits nothing", self.name));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// The Byzantine member, relative to the programs' directory.
    const BYZANTINE: &str = "examples/liar";

    /// Starts the Byzantine program in this node's place. Returns false if it is not built.
    fn run_byzantine(&mut self, janitor: &mut Janitor) -> Result<bool> {
        if !self.programs.join(Self::BYZANTINE).is_file() {
            return Ok(false);
        }
        let mut command = self.at_home(Self::BYZANTINE);
        command.arg(self.home.join("state"));
        self.begin(command, janitor)?;
        Ok(true)
    }

    /// A command that runs `program` in this node's network namespace.
    fn at_home(&self, program: &str) -> Command {
        let program = self.programs.join(program);
        let Some(namespace) = &self.namespace else { return shell::command(program) };
        let mut command = shell::command("ip");
        command.args(["netns", "exec", namespace]).arg(program);
        command
    }

    fn begin(&mut self, mut command: Command, janitor: &mut Janitor) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.home.join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn().with_context(|| format!("start {command:?}"))?;
        janitor.process(child.id())?;
        self.child = Some(child);
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.kill().context("kill -9")?;
        child.wait().map(drop).context("wait for the end")
    }

    fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.child.as_ref().map_or(0, Child::id).to_string();
        shell::run_quietly(Command::new("sh").args(["-c", "kill -s \"$0\" \"$1\"", signal, &pid])).map(drop)
    }

    fn dwcp(&self, arguments: &[&str]) -> Command {
        let mut command = shell::command(self.programs.join("dwcp"));
        command.arg("--socket").arg(self.home.join("run/control.sock")).args(arguments);
        command
    }

    fn run(&self, arguments: &[&str]) -> Result<()> {
        shell::run_quietly(&mut shell::bounded(&self.dwcp(arguments), TIMEOUT)).map(drop)
    }

    fn query(&self, arguments: &[&str]) -> Result<serde_json::Value> {
        Ok(serde_json::from_str(&shell::run_quietly(self.dwcp(arguments).arg("--json"))?)?)
    }

    fn show(&self, arguments: &[&str]) -> Result<()> {
        println!("\n{}$ dwcp {}", self.name, arguments.join(" "));
        shell::run(&mut shell::bounded(&self.dwcp(arguments), TIMEOUT))
    }

    fn print_log_end(&self) {
        let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        eprintln!("\ndemo: the end of the log of {}:", self.name);
        lines[lines.len().saturating_sub(12)..].iter().for_each(|line| eprintln!("{line}"));
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // If this fails, the cleanup process kills the daemon.
        drop(self.kill());
    }
}
