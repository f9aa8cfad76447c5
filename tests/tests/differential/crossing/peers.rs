//! Two unprivileged nodes that many seeds share. The near one accepts the commands, and the far one exports the cases.
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use dwcp_sys::io_calibration;
use dwcp_sys::proactor::ReceiveMode;
use dwcp_testkit::{Host, Node, OutputInTime as _, Setup};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::differential::NOBODY;

const TRANSFERS: &str = "/api/v1/dwcp/transfers";

pub(crate) struct Peers {
    pub(crate) near: Node,
    pub(crate) far: Node,
    _homes: TempDir,
}

impl Peers {
    pub(crate) fn start(programs: &Path, space: &Path) -> Self {
        let homes = TempDir::new_in(space).unwrap();
        // The failures of one seed must not delay the next one.
        let settings = json!({
            "circuit_breaker": {"failure_threshold": 1000, "timeout": "1s"},
            "recovery": {"max_retries": 100},
            "dataplane": {"buffer_memory": "16MiB"},
        });
        let [near, far] = ["near", "far"].map(|name| {
            let host = Host { programs: programs.to_owned(), ..Host::default() };
            let node = Node::create(Setup::for_test(name, homes.path()).on(host).with(&settings)).unwrap();
            prepare_state(&node);
            restart(&node);
            node
        });
        near.set_peer(&far, far.listen());
        far.set_peer(&near, "");
        far.configure(
            &json!({"exports": [{"name": "cases", "path": space.join("cases"), "access": "read-write"}]}),
        );
        Self { near, far, _homes: homes }
    }

    pub(crate) fn unfinished(&self) -> Vec<Value> {
        let list =
            self.near.until("it lists its transfers", || self.near.get(&format!("{TRANSFERS}?limit=2")));
        let transfers = list["transfers"].as_array().unwrap().iter();
        transfers.filter(|transfer| transfer["finished_at"].is_null()).cloned().collect()
    }

    /// Whether there are transfers, and all of them wait for a retry or for the operator.
    pub(crate) fn are_waiting(&self) -> bool {
        let unfinished = self.unfinished();
        !unfinished.is_empty() && unfinished.iter().all(is_waiting)
    }

    /// Resumes the paused transfers, and ends the backoff of the interrupted ones.
    pub(crate) fn resume(&self) {
        for transfer in self.unfinished().iter().filter(|transfer| is_waiting(transfer)) {
            // Either request fails if the transfer has just ended.
            for action in ["pause", "resume"] {
                self.near.request("POST", &format!("{TRANSFERS}/{}/{action}", transfer["id"]), None);
            }
        }
    }

    /// Waits until each transfer has ended or waits.
    pub(crate) fn wait_until_idle(&self) {
        self.near.until("no transfer runs", || self.unfinished().iter().all(is_waiting));
    }

    /// Cancels the transfers that cannot end, and waits until neither node has a file open on these disks.
    pub(crate) fn release(&self, disks: impl Iterator<Item = PathBuf>) {
        self.wait_until_idle();
        for transfer in self.unfinished() {
            self.near.request("DELETE", &format!("{TRANSFERS}/{}", transfer["id"]), None);
        }
        self.near.until("all transfers have ended", || self.unfinished().is_empty());
        let devices: Vec<_> = disks.map(|disk| disk.metadata().unwrap().dev()).collect();
        for node in [&self.near, &self.far] {
            node.until("it has closed the files", || {
                let mut descriptors =
                    fs::read_dir(format!("/proc/{}/fd", node.dataplane())).into_iter().flatten().flatten();
                !descriptors
                    .any(|entry| entry.path().metadata().is_ok_and(|file| devices.contains(&file.dev())))
            });
        }
    }

    pub(crate) fn back_up(&self) {
        self.operate("backup state --output backup");
    }

    /// Kills the near node, and leaves it only its key and its configuration.
    pub(crate) fn lose_state(&self) {
        self.near.kill();
        for entry in fs::read_dir(self.near.home.join("state")).unwrap().map(Result::unwrap) {
            if entry.file_name() != "identity.pem" {
                fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path())).unwrap();
            }
        }
        prepare_state(&self.near);
    }

    pub(crate) fn restore(&self) {
        self.near.stop().unwrap();
        self.operate("restore state --input backup --state-dir state");
        fs::remove_file(self.near.home.join("backup")).unwrap();
        restart(&self.near);
    }

    fn operate(&self, arguments: &str) {
        let mut command = self.near.dwcp();
        command.args(arguments.split(' ')).current_dir(&self.near.home).uid(NOBODY.0).gid(NOBODY.1);
        let output = command.output_in_time();
        assert!(output.status.success(), "dwcp {arguments}: {output:?}");
    }
}

/// Kills a node if it runs, and starts it.
pub(crate) fn restart(node: &Node) {
    node.launch(node.server().current_dir(&node.home).uid(NOBODY.0).gid(NOBODY.1)).unwrap();
    node.wait_until_ready();
}

/// Stores a receive mode, because measuring one costs as much CPU time as several seeds.
fn prepare_state(node: &Node) {
    let state = node.home.join("state");
    DirBuilder::new().recursive(true).mode(0o700).create(&state).unwrap();
    io_calibration::remember(&state, ReceiveMode::WaitAll).unwrap();
    for path in [&node.home, &state, &state.join("receive-path")] {
        chown(path, Some(NOBODY.0), Some(NOBODY.1)).unwrap();
    }
}

fn is_waiting(transfer: &Value) -> bool {
    transfer["state"] == "interrupted" || transfer["state"] == "paused"
}
