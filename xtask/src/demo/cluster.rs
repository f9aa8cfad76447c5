//! `demo --cluster`: four nodes keep reaching consensus while one is killed, one is partitioned, one is Byzantine, and
//! the protocol changes. They run in network namespaces if permitted. Otherwise they use loopback addresses, and
//! SIGSTOP simulates the partition.
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::process::{self, Signal};
use dwcp_testkit::try_until;
use serde_json::{Value, json};

use super::{cleanup::Janitor, json::Fields as _, network::Site, node::Node, work_dir};
use crate::shell;

const NAMES: [&str; 4] = ["berlin", "paris", "oslo", "lima"];
/// Commands committed in each scenario.
const COMMANDS: usize = 20;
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
    for (number, name) in NAMES.into_iter().enumerate() {
        let node = Node::create(name, network.site(number), &run, programs)?;
        start_control(&node, janitor)?;
        nodes.push(node);
    }
    let result = run_scenarios(&nodes, &network, janitor);
    nodes.iter().for_each(|node| node.kill());
    result
}

fn run_scenarios(nodes: &[Node], network: &Network, janitor: &mut Janitor) -> Result<()> {
    run(&nodes[0], &["cluster", "init"])?;
    let key = nodes[0].try_json(&["cluster", "status"])?.text("owner_key_file");
    for number in 1..nodes.len() {
        join(&nodes[0], &nodes[number], &key)?;
    }
    run(&nodes[0], &["cluster", "list"])?;
    let mut workload = Workload { written: 0 };
    workload.decide(nodes, 0, "all four are running")?;

    nodes[2].kill();
    workload.decide(nodes, 1, "oslo was killed (kill -9)")?;
    start_control(&nodes[2], janitor)?;
    workload.compare(nodes, "oslo is back")?;

    let leader = leader(&nodes[1])?;
    let other = (leader + 1) % nodes.len();
    network.cut(&nodes[leader])?;
    workload.decide(nodes, other, &format!("{}, the leader, {}", nodes[leader].name, network.cut_shown()))?;
    network.restore(&nodes[leader])?;
    workload.compare(nodes, &format!("{} is back", nodes[leader].name))?;

    run_byzantine(nodes, &mut workload, &key, janitor)?;

    run(&nodes[3], &["cluster", "algorithm", "bullshark"])?;
    workload.decide(nodes, 3, "the protocol has changed")?;
    nodes[1].kill();
    workload.decide(nodes, 0, "paris was killed (kill -9)")?;
    start_control(&nodes[1], janitor)?;
    workload.compare(nodes, "paris is back")?;

    for node in nodes {
        node.kill();
    }
    for node in nodes {
        start_control(node, janitor)?;
    }
    workload.compare(nodes, "all four were killed and restarted")?;
    consensus_status(&nodes[0])?;
    run(&nodes[0], &["debug", "consensus"])
}

/// Joins `node` to the cluster with an invitation from `member`. `key` is the file with the owner key.
fn join(member: &Node, node: &Node, key: &str) -> Result<()> {
    let invitation = member.try_json(&["cluster", "token", "--voter", "--owner-key", key])?.text("token");
    println!("\n{}$ dwcp cluster join --token INVITATION", node.name);
    node.try_ok(&["cluster", "join", "--token", &invitation]).map(drop)
}

/// Replaces the leader with a Byzantine program that uses its keys. Afterwards the node is removed and rejoins with new
/// keys, because the evidence against the old keys remains.
fn run_byzantine(nodes: &[Node], workload: &mut Workload, key: &str, janitor: &mut Janitor) -> Result<()> {
    let faulty = leader(&nodes[1])?;
    let other = (faulty + 1) % nodes.len();
    nodes[faulty].kill();
    if !nodes[faulty].host.programs.join(BYZANTINE).is_file() {
        println!("demo: no Byzantine member: {BYZANTINE} is not built");
        return start_control(&nodes[faulty], janitor);
    }
    let mut byzantine = nodes[faulty].host.daemon(BYZANTINE);
    nodes[faulty].start_program(byzantine.arg(nodes[faulty].home.join("state")), janitor)?;
    let name = nodes[faulty].name;
    workload.decide(
        nodes,
        other,
        &format!("{name}, the leader, is Byzantine: it equivocates and forges proofs"),
    )?;
    run(&nodes[other], &["cluster", "list"])?;
    nodes[faulty].kill();
    // The node that stores the owner key may be the faulty one, so the operator passes the key's file.
    run(&nodes[other], &["cluster", "remove", name, "--owner-key", key])?;
    start_control(&nodes[faulty], janitor)?;
    run(&nodes[faulty], &["cluster", "leave", "--force"])?;
    join(&nodes[other], &nodes[faulty], key)?;
    workload.compare(nodes, &format!("{name} is back, with new keys"))
}

/// The index of the leader, which follows from the view number.
fn leader(node: &Node) -> Result<usize> {
    let status = consensus_status(node)?;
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
            let set = || nodes[proposer].try_ok(&["cluster", "set", &key, &value]);
            try_until(&format!("a commit after: {scenario}"), set)?;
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
                node.try_until(&format!("it reads {key} as {value}"), || {
                    let found = node.try_json(&["cluster", "get", &key])?;
                    ensure!(found.text("value") == value, "{found}");
                    Ok(())
                })?;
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
        super::network::check_namespaces()?;
        let hub = run.file_name().unwrap_or_default().to_string_lossy().into_owned();
        janitor.namespace(&hub)?;
        ip(&["netns", "add", &hub])?;
        ip(&["-n", &hub, "link", "add", "bridge", "type", "bridge"])?;
        ip(&["-n", &hub, "link", "set", "bridge", "up"])?;
        // Each port of the bridge is named after its node.
        for (number, port) in NAMES.into_iter().enumerate() {
            let name = Self::namespace(&hub, number);
            janitor.namespace(&name)?;
            ip(&["netns", "add", &name])?;
            ip(&["-n", &hub, "link", "add", port, "type", "veth", "peer", "name", "dwcp0", "netns", &name])?;
            ip(&["-n", &hub, "link", "set", port, "master", "bridge", "up"])?;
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

    fn site(&self, number: usize) -> Site {
        let namespace = self.hub.as_ref().map(|hub| Self::namespace(hub, number));
        let subnet = if namespace.is_some() { "10.78.0" } else { "127.0.78" };
        let address = |port: u16| format!("{subnet}.{}:{port}", number + 1);
        let settings = json!({"consensus": {"listen": address(6000)}, "api": {"tls_listen": address(8443)}});
        Site { namespace, emulated: None, peer_listen: address(9000), api_listen: address(8080), settings }
    }

    fn cut_shown(&self) -> &'static str {
        if self.hub.is_some() { "is cut off (its link is down)" } else { "is suspended (SIGSTOP)" }
    }

    fn cut(&self, node: &Node) -> Result<()> {
        match &self.hub {
            Some(hub) => ip(&["-n", hub, "link", "set", node.name, "down"]),
            None => process::send(node.supervisor(), Signal::SIGSTOP),
        }
    }

    fn restore(&self, node: &Node) -> Result<()> {
        match &self.hub {
            Some(hub) => ip(&["-n", hub, "link", "set", node.name, "up"]),
            None => process::send(node.supervisor(), Signal::SIGCONT),
        }
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    shell::run_quietly(Command::new("ip").args(arguments)).map(drop)
}

/// Starts only control, because consensus needs no dataplane, and waits until it responds.
fn start_control(node: &Node, janitor: &mut Janitor) -> Result<()> {
    node.start_program(node.host.daemon("dwcp-control").args(node.path_arguments()), janitor)?;
    node.try_until("control answers", || node.is_ok("/api/v1/dwcp/peers"))
}

/// Waits for `debug consensus`, which fails until one of the node's own probes has committed. Probes run every few
/// seconds.
fn consensus_status(node: &Node) -> Result<Value> {
    node.try_until("it commits", || node.try_json("debug consensus"))
}

fn run(node: &Node, arguments: &[&str]) -> Result<()> {
    node.show(&arguments.join(" "), arguments)
}

/// The Byzantine member, relative to the programs' directory.
const BYZANTINE: &str = "examples/liar";
