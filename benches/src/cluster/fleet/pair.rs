//! An order against a transfer between two nodes, from memory to memory. A veth pair leaves only the CPUs as a limit, so
//! these rows show what an order costs beyond its bytes.
use std::cell::Cell;
use std::path::{Path, PathBuf};

use anyhow::Result;
use dwcp_testkit::bench::{Scratch, payload};
use dwcp_testkit::{Fleet, Node, Setup, data};
use dwcp_wan::{Emulator, Namespace};
use serde_json::json;

use crate::harness::full_node::{export_to_members, form_cluster, unpin};
use crate::harness::link::{self, FIRST, SECOND};
use crate::harness::measure::{family_cpu_s, run_command, same_trees};
use crate::runner::{Build, Runner, Scenario, Stats, at_least, stat};

/// A cluster of a hub and a site. Each exports a directory as `data`.
struct Pair {
    nodes: Fleet,
    source: PathBuf,
    destination: PathBuf,
    // Declared last, so that the processes end first.
    _network: Network,
    _directory: Scratch,
}

enum Network {
    Veth([Namespace; 2]),
    Emulated(Box<Emulator>),
}

/// The row `veth`: the first copy of some data, between new nodes.
pub(super) fn copies(runner: &Runner, bytes: u64) -> Result<()> {
    link::require_emulator()?;
    let scratch = Scratch::new()?;
    let large_bytes = 4 * bytes;
    scratch.keep_free(2 * large_bytes)?;
    scratch.equal_files("small", FILES, FILE_BYTES)?;
    scratch.file("large", large_bytes)?;
    payload::write_tree(&scratch.path().join("mixed"), bytes)?;
    for (label, name, speed_min) in [
        ("small files", "small", Some(0.8)),
        ("one large file", "large", Some(0.9)),
        ("a mixed tree", "mixed", None),
    ] {
        let source = scratch.path().join(name);
        let measure = |build: &Build, words: &str| {
            let pair = Pair::start(build, None, Some(scratch.path()))?;
            let stats = pair.time(words)?;
            same_trees(&source, &pair.destination.join(name)).map(|()| stats)
        };
        runner.run(
            Scenario::new(label)
                .rounds(5)
                .dwcp("send", |build| measure(build, &format!("send {} site:data/", source.display())))
                .dwcp("copy", |build| measure(build, &format!("copy hub:data/{name} site:data/")))
                .speed("speed / send", "s", "send")
                .target(speed_min.map(|floor| at_least(floor).goal(1.0))),
        );
    }
    Ok(())
}

/// The row `release`: the next version of a tree, of which one file in a hundred has changed.
pub(super) fn updates(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    let sync = |tree: &Path, _| format!("sync -a --delete {}/ site:data/live/", tree.display());
    let release = |_: &Path, version| {
        format!("releases create hub:data/tree --name v{version} --to all --into data/live")
    };
    for (label, spec, files) in [
        ("1,000 files, veth", None, 1_000),
        ("20,000 files, veth", None, FILES),
        ("1,000 files, 100 Mbit/s, 40 ms", Some(SHOP_LINK), 1_000),
        ("20,000 files, 100 Mbit/s, 40 ms", Some(SHOP_LINK), FILES),
    ] {
        let start = move |command| move |build: &Build| Updates::start(build, spec, files, command);
        runner.run(
            Scenario::new(label)
                .rounds(5)
                .dwcp_with("sync", start(sync as Command), |updates| updates.next())
                .dwcp_with("release", start(release as Command), |updates| updates.next())
                .speed("speed / sync", "s", "sync")
                .target(at_least(0.7).goal(1.0)),
        );
    }
    Ok(())
}

/// Returns the words that deliver a tree, given its path and the number of its version.
type Command = fn(&Path, u64) -> String;

/// The versions of one tree.
struct Updates {
    pair: Pair,
    files: u64,
    command: Command,
    version: Cell<u64>,
}

impl Updates {
    /// Delivers so many versions that each further release also removes an old one.
    fn start(build: &Build, spec: Option<&str>, files: u64, command: Command) -> Result<Self> {
        let pair = Pair::start(build, spec, None)?;
        data::write_tree(&pair.source.join("tree"), &vec![FILE_BYTES; files as usize], 0)?;
        let updates = Self { pair, files, command, version: Cell::new(0) };
        (0..EARLIER_VERSIONS).try_for_each(|_| updates.next().map(drop))?;
        Ok(updates)
    }

    fn next(&self) -> Result<Stats> {
        let version = self.version.replace(self.version.get() + 1);
        let tree = self.pair.source.join("tree");
        payload::rewrite_files(&tree, (version % 100..self.files).step_by(100))?;
        let stats = self.pair.time(&(self.command)(&tree, version))?;
        same_trees(&tree, &self.pair.destination.join("live")).map(|()| stats)
    }
}

impl Pair {
    /// `spec` describes an emulated link. Without a `source`, the hub exports a new directory.
    fn start(build: &Build, spec: Option<&str>, source: Option<&Path>) -> Result<Self> {
        let directory = Scratch::new()?;
        let network = match spec {
            Some(spec) => Network::Emulated(Box::new(link::emulate(spec)?)),
            None => Network::Veth(link::veth()?),
        };
        let ends = match &network {
            Network::Veth(ends) => ends.each_ref(),
            Network::Emulated(wan) => [wan.first(), wan.second()],
        };
        let settings = json!({"dataplane": {"workers": 1}, "ebpf": {"enabled": false}});
        let setups = ["hub", "site"].into_iter().zip(ends).map(|(name, end)| {
            Setup::new(name, &directory.path().join(name)).on(build.host().in_network(end)).with(&settings)
        });
        let nodes = Fleet::launch(setups)?;
        form_cluster(&[&nodes[0], &nodes[1]], &[FIRST, SECOND])?;
        let source = source.map_or_else(|| directory.path().join("from"), Path::to_owned);
        let destination = directory.path().join("to");
        export_to_members(&nodes[0], "data", &source)?;
        export_to_members(&nodes[1], "data", &destination)?;
        nodes.try_wait_for_members(2)?;
        nodes.iter().map(Node::supervisor).try_for_each(unpin)?;
        dwcp_testkit::try_until("the hub reaches the site", || {
            nodes[0].try_ok("ping site --count 1").is_ok()
        })?;
        Ok(Self { nodes, source, destination, _network: network, _directory: directory })
    }

    /// Runs a command at the hub.
    fn time(&self, words: &str) -> Result<Stats> {
        let cpu_s = || self.nodes.iter().map(|node| family_cpu_s(node.supervisor())).sum::<f64>();
        let before_s = cpu_s();
        let seconds = run_command(self.nodes[0].dwcp().args(words.split(' ')))?;
        Ok(stat("s", seconds).and("CPU s", cpu_s() - before_s))
    }
}

const FILES: u64 = 20_000;
const FILE_BYTES: u64 = 3 << 10;
const EARLIER_VERSIONS: u64 = 4;
const SHOP_LINK: &str = "rate=100mbit,delay=20ms";
