//! A second node on the same system, under `dwcp server` instead of systemd. The installed node sends to it.
use std::fs;
use std::path::Path;

use dwcp_testkit::{Host, Node, Setup};
use serde_json::json;

use crate::booted::system::dwcp;

const HOME: &str = "/run/far";
const LISTEN: &str = "127.0.0.1:6100";

pub(crate) struct RemoteNode {
    node: Node,
}

impl RemoteNode {
    /// Starts the node with the installed node as its peer. Also returns the peer entry that the installed node needs.
    pub(crate) fn start() -> (Self, String) {
        fs::create_dir_all(Path::new(HOME).join("incoming")).unwrap();
        let near = dwcp(&["identity"]);
        let settings = json!({
            "api": {"listen": "127.0.0.1:0"},
            "monitoring": {"metrics_port": 0},
            "dataplane": {"workers": 1, "buffer_memory": "16MiB"},
            "ebpf": {"enabled": false},
            "peers": [{"name": "near", "address": "127.0.0.1:6000", "identity": near.trim()}],
            "exports": [{
                "name": "incoming", "path": format!("{HOME}/incoming"),
                "access": "read-write", "privileged": true, "peers": "near",
            }],
        });
        let host = Host { programs: "/usr/bin".into(), ..Host::default() };
        let node = Node::start_with(
            Setup::new("far", Path::new(HOME)).on(host).listening_at(LISTEN).with(&settings),
        );
        let identity = node.fingerprint().unwrap();
        let peer = format!("peers: [{{name: far, address: \"{LISTEN}\", identity: \"{identity}\"}}]\n");
        (Self { node }, peer)
    }

    /// Sends a file to an export of the installed node.
    pub(crate) fn send(&self, file: &str, export: &str) {
        self.node.ok(&format!("send {file} near:{export}/"));
    }

    /// The content of a received file.
    pub(crate) fn received(name: &str) -> Vec<u8> {
        fs::read(Path::new(HOME).join("incoming").join(name)).unwrap_or_default()
    }
}

impl Drop for RemoteNode {
    fn drop(&mut self) {
        self.node.kill();
        // The check after the purge would take this node's files for the package's. It also reports a failed removal.
        drop(fs::remove_dir_all(HOME));
    }
}
