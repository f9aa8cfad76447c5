//! Controls that are members of a cluster, each on a separate loopback address. Shared by the behaviour tests.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};

use dwcp_testkit::{Permits, until};
use serde_json::{Value, json};

use super::{Control, Site};

pub(crate) const MEMBERS: &str = "/api/v1/dwcp/cluster/members";
pub(crate) const GROUP: &str = "/api/v1/dwcp/consensus/cluster";

/// A node that is, or will be, a member.
pub(crate) struct Node {
    pub(crate) site: Site,
    pub(crate) control: Option<Control>,
}

impl Node {
    /// Starts a node on an address in 127.0.0.0/8. Two bytes come from the process ID, so that concurrent runs do not
    /// collide, and the last is a counter.
    pub(crate) fn new(number: u8) -> Self {
        Self::with(number, "")
    }

    /// Starts a node with extra configuration.
    pub(crate) fn with(number: u8, more: &str) -> Self {
        let site = Self::site(number, more);
        let control = Some(site.start());
        Self { site, control }
    }

    /// Starts a node with a mount on its state directory. Returns `None` without the privilege to mount.
    pub(crate) fn behind(number: u8, mount: &str) -> Option<Self> {
        let site = Self::site(number, "");
        let control = Some(site.start_behind(mount)?);
        Some(Self { site, control })
    }

    fn site(number: u8, more: &str) -> Site {
        static LAST: AtomicU8 = AtomicU8::new(0);
        let site = Site::new();
        let [high, low] = (std::process::id() as u16).to_be_bytes();
        let last = 1 + LAST.fetch_add(1, Ordering::Relaxed);
        site.configure(&format!(
            "node: {{name: node-{number}}}\nconsensus: {{listen: '127.{}.{low}.{last}:6000'}}\n\
             sync: {{enabled: true, sync_interval: 200ms, max_staleness: 2s, convergence_timeout: 1s}}\n{more}",
            1 + high % 250
        ));
        site
    }

    pub(crate) fn control(&self) -> &Control {
        self.control.as_ref().expect("a running node")
    }

    pub(crate) fn kill(&mut self) {
        self.control = None;
    }

    pub(crate) fn start(&mut self) {
        self.control = Some(self.site.start());
    }

    pub(crate) fn request(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.control().request(method, path, &body);
        (response.status, response.json())
    }

    /// Sends a request for a replicated value. Retries after a timeout, as clients do, because four members share this
    /// machine and its disk.
    fn agree(&self, method: &str, key: &str, body: &Value) -> (u16, Value) {
        until("an agreement", || {
            let response = self.request(method, &format!("/api/v1/dwcp/cluster/values/{key}"), body);
            (!timed_out(&response.1)).then_some(response)
        })
    }

    pub(crate) fn put(&self, key: &str, value: &str) -> Option<u64> {
        let (status, response) = self.agree("PUT", key, &json!({ "value": value }));
        (status == 200).then(|| response["version"].as_u64()).flatten()
    }

    pub(crate) fn value(&self, key: &str) -> Option<String> {
        self.agree("GET", key, &Value::Null).1["value"].as_str().map(str::to_owned)
    }

    pub(crate) fn consensus(&self) -> Value {
        self.request("GET", GROUP, &Value::Null).1
    }

    /// A join request with a new token from this member.
    pub(crate) fn join_token(&self) -> Value {
        let (status, token) = self.request("POST", "/api/v1/dwcp/cluster/token", &Value::Null);
        assert_eq!(status, 201, "{token}");
        json!({ "peer": token["peer"], "token": token["token"] })
    }

    /// A join request with an invitation for a voter. This member must have the owner key.
    pub(crate) fn voter_invitation(&self) -> Value {
        let request = json!({ "attributes": { "labels": { "dwcp.role": "voter" } } });
        let (status, created) = self.request("POST", "/api/v1/dwcp/cluster/invitations", &request);
        assert_eq!(status, 201, "{created}");
        json!({ "peer": created["invitations"][0]["peer"], "token": created["invitations"][0]["token"] })
    }

    /// The freshness of each member's gossip state on this node, by name.
    pub(crate) fn freshness(&self) -> BTreeMap<String, String> {
        let (_, state) = self.request("GET", "/api/v1/dwcp/cluster/state", &Value::Null);
        let nodes = state["nodes"].as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        nodes.iter().map(|node| (text(&node["name"]), text(&node["freshness"]))).collect()
    }

    /// Waits until all members have the wanted freshness.
    pub(crate) fn wait_for_freshness(&self, wanted: &[(&str, &str)]) {
        let wanted: BTreeMap<String, String> =
            wanted.iter().map(|(name, freshness)| ((*name).to_owned(), (*freshness).to_owned())).collect();
        until("the expected gossip state", || (self.freshness() == wanted).then_some(()));
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.consensus()["epoch"].as_u64().unwrap_or(0)
    }
}

/// Starts a cluster with `count` members.
pub(crate) fn cluster(count: u8) -> Vec<Node> {
    let _reserved = Permits::reserve(count.into());
    let nodes: Vec<Node> = (1..=count).map(Node::new).collect();
    unite(&nodes);
    nodes
}

/// Joins the nodes into one cluster, in which all of them vote.
pub(crate) fn unite(nodes: &[Node]) {
    let (status, response) = nodes[0].request("POST", "/api/v1/dwcp/cluster", &json!({ "region": "here" }));
    assert_eq!(status, 201, "{response}");
    for node in &nodes[1..] {
        let request = until("a node to be admitted", || {
            let request = nodes[0].voter_invitation();
            let (status, response) = node.request("POST", MEMBERS, &request);
            assert!(status == 201 || timed_out(&response), "{response}");
            (status == 201).then_some(request)
        });
        let (status, response) = node.request("POST", MEMBERS, &request);
        assert_eq!(status, 201, "a member can repeat its request: {response}");
    }
}

/// Whether the request timed out, so that its outcome is unknown.
fn timed_out(response: &Value) -> bool {
    let timed_out = response["detail"].as_str().is_some_and(|detail| detail.contains(" in time"));
    if timed_out {
        println!("retrying: {response}");
    }
    timed_out
}
