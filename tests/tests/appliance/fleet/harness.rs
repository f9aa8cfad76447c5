//! Starts the nodes of a fleet and joins them into a cluster, with the commands that an operator would type.
use std::ops::Deref;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::member::{Host, Member};

/// The names of the nodes, by index.
const NAMES: [&str; 8] = ["paris", "lyon", "tokyo", "lima", "oslo", "cairo", "quito", "perth"];

/// Running nodes, which can be indexed and iterated like a slice. Dropping the fleet kills them and removes their files.
pub(super) struct Fleet {
    // Declared first, so that the processes end before their directory is removed.
    members: Vec<Member>,
    _directory: TempDir,
}

impl Fleet {
    /// Starts `count` nodes with the default settings, and joins them into a cluster.
    pub(super) fn form(count: usize) -> Self {
        Self::form_with(count, |_| json!({}))
    }

    /// Like [`Self::form`], with the settings of [`Self::start`].
    pub(super) fn form_with(count: usize, settings: impl Fn(usize) -> Value) -> Self {
        Self::start(count, settings).into_cluster("")
    }

    /// Like [`Self::form_with`], but all members vote instead of the first three.
    pub(super) fn form_voting(count: usize, settings: impl Fn(usize) -> Value) -> Self {
        Self::start(count, settings).into_cluster("--voter")
    }

    /// Like [`Self::form_with`], with one node on each of `hosts`.
    pub(super) fn form_on(hosts: Vec<Host>, settings: impl Fn(usize) -> Value) -> Self {
        Self::start_on(hosts, settings).into_cluster("")
    }

    /// Starts `count` nodes that are not in a cluster yet. `settings` returns each node's additional configuration,
    /// such as `json!({"transport": {"pacing_rate": "8Mbps"}})`.
    pub(super) fn start(count: usize, settings: impl Fn(usize) -> Value) -> Self {
        Self::start_on((0..count).map(|_| Host::default()).collect(), settings)
    }

    /// Like [`Self::start`], with one node on each of `hosts`.
    pub(super) fn start_on(hosts: Vec<Host>, settings: impl Fn(usize) -> Value) -> Self {
        let directory = TempDir::new().unwrap();
        let mut members = Vec::new();
        for (index, host) in hosts.into_iter().enumerate() {
            members.push(Member::start_on(host, NAMES[index], directory.path(), &settings(index)));
        }
        members.iter().for_each(Member::wait_until_ready);
        Self { members, _directory: directory }
    }

    fn into_cluster(self, token_flags: &str) -> Self {
        self[0].ok("cluster init");
        for joiner in &self[1..] {
            self.join(joiner, token_flags, "");
        }
        self.wait_for_members(self.len());
        self
    }

    /// Joins `joiner` with a token from the first node. The flags are appended to `cluster token` and `cluster join`.
    pub(super) fn join(&self, joiner: &Member, token_flags: &str, join_flags: &str) {
        let invitation = self[0].ok(&format!("cluster token {token_flags}"));
        joiner.ok(&format!("cluster join --token {} {join_flags}", invitation.trim()));
    }

    /// Waits until each of the first `count` nodes lists exactly `count` members.
    pub(super) fn wait_for_members(&self, count: usize) {
        for member in &self[..count] {
            member.until(&format!("it lists {count} members"), || {
                let list = member.get("/api/v1/dwcp/cluster/members")?;
                (list["members"].as_array()?.len() == count).then_some(())
            });
        }
    }
}

impl Deref for Fleet {
    type Target = [Member];

    fn deref(&self) -> &[Member] {
        &self.members
    }
}
