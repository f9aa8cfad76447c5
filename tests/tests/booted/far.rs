//! A second node on the same system, under `dwcp server` instead of systemd. The installed node sends to it.
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::system::{dwcp, run, signal, until};

const HOME: &str = "/run/far";
const LISTEN: &str = "127.0.0.1:6100";

pub(crate) struct RemoteNode(Child);

impl RemoteNode {
    /// Starts the node with the installed node as its peer. Also returns the peer entry that the installed node needs.
    pub(crate) fn start() -> (Self, String) {
        fs::create_dir_all(Path::new(HOME).join("incoming")).unwrap();
        let near = dwcp(&["identity"]);
        let configuration = format!(
            "peer: {{listen: \"{LISTEN}\"}}\napi: {{listen: \"127.0.0.1:0\"}}\nmonitoring: {{metrics_port: 0}}\n\
             dataplane: {{workers: 1, buffer_memory: 16MiB}}\nebpf: {{enabled: false}}\n\
             peers: [{{name: near, identity: \"{}\"}}]\n\
             exports: [{{name: incoming, path: {HOME}/incoming, access: read-write, privileged: true, peers: near}}]\n",
            near.trim()
        );
        fs::write(at("config.yaml"), configuration).unwrap();
        let mut server = Command::new("/usr/bin/dwcp");
        server.args(["server", "--config", &at("config.yaml"), "--state-dir", &at("state")]);
        server.args(["--runtime-dir", &at("run")]).stdin(Stdio::null());
        let log = fs::File::create(at("log")).unwrap();
        let far = Self(server.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
        until("the far node listens", || Path::new(&at("run/control.sock")).exists());
        let run_far =
            |words: &[&str]| run("/usr/bin/dwcp", &[&["--socket", &at("run/control.sock")], words].concat());
        run_far(&["wait", "ready", "--timeout", "60s"]);
        let identity = run_far(&["identity"]);
        let peer =
            format!("peers: [{{name: far, address: \"{LISTEN}\", identity: \"{}\"}}]\n", identity.trim());
        (far, peer)
    }

    /// The content of a received file.
    pub(crate) fn received(name: &str) -> Vec<u8> {
        fs::read(Path::new(HOME).join("incoming").join(name)).unwrap_or_default()
    }
}

impl Drop for RemoteNode {
    fn drop(&mut self) {
        // The supervisor stops both daemons.
        signal(self.0.id(), "TERM");
        drop(self.0.wait());
    }
}

fn at(name: &str) -> String {
    format!("{HOME}/{name}")
}
