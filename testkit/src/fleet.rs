//! Starts several nodes and joins them into a cluster, with the commands that an operator would type.
use std::ops::Deref;

use anyhow::Result;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::budget::Permits;
use crate::node::{Host, Node, Setup};
use crate::wait::{TIMEOUT, or_panic};

/// The names of a test's nodes, by index.
const NAMES: [&str; 8] = ["paris", "lyon", "tokyo", "lima", "oslo", "cairo", "quito", "perth"];

/// Running nodes, which can be indexed and iterated like a slice. The first one founds the cluster.
pub struct Fleet {
    // Declared first, so that the processes end before their directory is removed.
    nodes: Vec<Node>,
    _directory: Option<TempDir>,
}

impl Fleet {
    /// Starts `count` test nodes, and joins them into a cluster.
    pub fn form(count: usize) -> Self {
        Self::form_with(count, |_| json!({}))
    }

    /// Like [`Self::form`], with the settings of [`Self::start`].
    pub fn form_with(count: usize, settings: impl Fn(usize) -> Value) -> Self {
        or_panic(Self::start(count, settings).into_cluster(""))
    }

    /// Like [`Self::form_with`], but all members vote instead of the first three.
    pub fn form_voting(count: usize, settings: impl Fn(usize) -> Value) -> Self {
        or_panic(Self::start(count, settings).into_cluster("--voter"))
    }

    /// Like [`Self::form_with`], with one node on each of `hosts`.
    pub fn form_on(hosts: Vec<Host>, settings: impl Fn(usize) -> Value) -> Self {
        or_panic(Self::start_on(hosts, settings).into_cluster(""))
    }

    /// Starts `count` test nodes that are not in a cluster yet, in a temporary directory. `settings` returns each
    /// node's additional configuration.
    pub fn start(count: usize, settings: impl Fn(usize) -> Value) -> Self {
        Self::start_on((0..count).map(|_| Host::default()).collect(), settings)
    }

    /// Like [`Self::start`], with one node on each of `hosts`.
    pub fn start_on(hosts: Vec<Host>, settings: impl Fn(usize) -> Value) -> Self {
        let _reserved = Permits::reserve(hosts.len() * Node::DAEMONS);
        let directory = TempDir::new().unwrap();
        let setups = hosts.into_iter().enumerate().map(|(index, host)| {
            let name = NAMES.get(index).copied().unwrap_or_else(|| format!("site{index}").leak());
            let mut setup = Setup::for_test(name, directory.path()).on(host).with(&settings(index));
            // Elections and repairs take several of the cluster's timeouts.
            setup.timeout = TIMEOUT;
            setup
        });
        let nodes = or_panic(Self::launch(setups)).nodes;
        Self { nodes, _directory: Some(directory) }
    }

    /// Starts any nodes concurrently, and waits until all are ready.
    pub fn launch(setups: impl IntoIterator<Item = Setup>) -> Result<Self> {
        let nodes: Vec<Node> = setups.into_iter().map(Node::create).collect::<Result<_>>()?;
        nodes.iter().try_for_each(|node| node.launch(&mut node.server()))?;
        nodes.iter().try_for_each(Node::try_wait_until_ready)?;
        Ok(Self { nodes, _directory: None })
    }

    /// Joins all nodes into a new cluster. The flags are appended to `cluster token`.
    pub fn into_cluster(self, token_flags: &str) -> Result<Self> {
        self[0].try_ok("cluster init")?;
        self[1..].iter().try_for_each(|joiner| self.try_join(joiner, token_flags, ""))?;
        self.try_wait_for_members(self.len())?;
        Ok(self)
    }

    /// Joins `joiner` with a token from the first node. The flags are appended to `cluster token` and `cluster join`.
    #[track_caller]
    pub fn join(&self, joiner: &Node, token_flags: &str, join_flags: &str) {
        or_panic(self.try_join(joiner, token_flags, join_flags));
    }

    /// Waits until each of the first `count` nodes lists exactly `count` members.
    #[track_caller]
    pub fn wait_for_members(&self, count: usize) {
        or_panic(self.try_wait_for_members(count));
    }

    /// Like [`Self::wait_for_members`], but a timeout is an error.
    pub fn try_wait_for_members(&self, count: usize) -> Result<()> {
        self[..count].iter().try_for_each(|node| {
            node.try_until(&format!("it lists {count} members"), || {
                let list = node.get("/api/v1/dwcp/cluster/members")?;
                (list["members"].as_array()?.len() == count).then_some(())
            })
        })
    }

    fn try_join(&self, joiner: &Node, token_flags: &str, join_flags: &str) -> Result<()> {
        let invitation = self[0].try_ok(&format!("cluster token {token_flags}"))?;
        joiner.try_ok(&format!("cluster join --token {} {join_flags}", invitation.trim())).map(drop)
    }
}

impl Deref for Fleet {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}
