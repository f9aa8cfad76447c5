//! Nodes of any version at fixed paths and addresses, which stored state refers to, inside private namespaces.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use dwcp_testkit::mount::{Mount, in_private_namespace};
use dwcp_testkit::{Host, Need, OutputInTime as _, Permits, Setup, require, until};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Where every file of a test is, as seen inside its sandbox.
pub(crate) const ROOT: &str = "/run/compat";
/// An address at which a test listens in place of a node.
pub(crate) const RELAY: &str = "127.0.0.3:9003";
pub(crate) const SANDBOX_NEEDS: &[Need] = &[Need::Mounts, Need::NetworkNamespaces];

/// Runs `body` in a thread that has its own loopback interface and an empty, disk-backed [`ROOT`].
pub(crate) fn sandboxed(body: impl FnOnce() + Send) {
    if !require(SANDBOX_NEEDS) {
        return;
    }
    let backing = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    in_private_namespace(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        Mount::tmpfs("/run".into(), "mode=755").keep();
        Mount::bind(backing.path(), ROOT.into()).keep();
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        body();
    });
}

pub(crate) fn path(relative: &str) -> String {
    format!("{ROOT}/{relative}")
}

pub(crate) fn write(relative: &str, content: impl AsRef<[u8]>) {
    let path = PathBuf::from(path(relative));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

pub(crate) fn read(relative: &str) -> Vec<u8> {
    fs::read(path(relative)).unwrap_or_else(|error| panic!("{relative}: {error}"))
}

pub(crate) fn exists(relative: &str) -> bool {
    Path::new(&path(relative)).exists()
}

/// Incompressible bytes that depend only on `seed`. The recordings of releases contain them, so they must never change.
pub(crate) fn random_bytes(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// `dwcp` of the given build, without the caller's `DWCP_*` variables.
pub(crate) fn dwcp(binaries: &Path) -> Command {
    let mut command = Command::new(binaries.join("dwcp"));
    command.env_clear().env("PATH", "/usr/bin:/bin").stdin(Stdio::null());
    command
}

/// Stores a script that [`json_with_mocks`] finds instead of the host's program.
pub(crate) fn write_mock(program: &str, script: &str) {
    write(&format!("mocks/{program}"), script);
    fs::set_permissions(path(&format!("mocks/{program}")), Permissions::from_mode(0o755)).unwrap();
}

/// The document of a command that needs no node. The command must succeed.
#[track_caller]
pub(crate) fn json_with_mocks(binaries: &Path, arguments: &str) -> Value {
    let mut command = dwcp(binaries);
    let output = command.env("PATH", path("mocks")).arg("--json").args(arguments.split(' ')).output_in_time();
    assert!(output.status.success(), "dwcp {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    last_document(&output.stdout).expect(arguments)
}

/// A node whose commands run in [`ROOT`]. Dropping it shuts it down cleanly, as before an upgrade.
pub(crate) struct Node {
    pub(crate) name: char,
    node: dwcp_testkit::Node,
    _permits: Permits,
}

impl Node {
    /// Starts node `a` on 127.0.0.1, `b` on 127.0.0.2, and so on. It exports `ROOT/NAME/data` as `data`.
    pub(crate) fn start(name: char, binaries: &Path) -> Self {
        let permits = Permits::take(dwcp_testkit::Node::DAEMONS);
        let home = PathBuf::from(path(&name.to_string()));
        let ip = ip_of(name);
        fs::create_dir_all(home.join("data")).unwrap();
        // The log stays open until the test ends, so it must not be on the file system that a recording unmounts.
        if !home.join("log").is_symlink() {
            std::os::unix::fs::symlink(format!("/run/{name}.log"), home.join("log")).unwrap();
        }
        let settings = json!({
            "exports": [{"name": "data", "path": home.join("data"), "access": "read-write"}],
            "api": {"listen": format!("{ip}:8080")},
            "monitoring": {"metrics_port": 0},
            "peer": {"listen": format!("{ip}:9000")},
            "consensus": {"listen": format!("{ip}:6000")},
            // The long retention keeps recorded transfers from being pruned as the fixture ages.
            "state": {"keep_transfers": "3650d"},
            "dataplane": {"workers": 1},
            "ebpf": {"enabled": false},
        });
        let host = Host { programs: binaries.to_owned(), ..Host::default() };
        let setup = Setup::new(name.to_string().leak(), &home).on(host).with(&settings);
        Self { name, node: dwcp_testkit::Node::start_with(setup), _permits: permits }
    }

    /// Starts `a` and `b` and makes them peers.
    pub(crate) fn pair(binaries: &Path) -> [Self; 2] {
        let [a, b] = ['a', 'b'].map(|name| Self::start(name, binaries));
        a.run(&format!("peers add b 127.0.0.2:9000 {}", b.identity()));
        b.run(&format!("peers add a 127.0.0.1:9000 {}", a.identity()));
        [a, b]
    }

    /// The first node creates a cluster, and the others join it with the label `tier=edge`. Each opens
    /// `ROOT/NAME/shared` to all members as `shared`.
    pub(crate) fn form_cluster(nodes: &[&Self]) {
        nodes[0].run("cluster init --region north");
        for node in &nodes[1..] {
            let invitation = nodes[0].run("cluster token --label tier=edge");
            node.run(&format!("cluster join --token {}", invitation.trim()));
        }
        for node in nodes {
            node.add_export("shared", "--access read-write --members all");
        }
    }

    /// Creates and exports `ROOT/NAME/export`.
    pub(crate) fn add_export(&self, export: &str, flags: &str) {
        let directory = path(&format!("{}/{export}", self.name));
        fs::create_dir(&directory).unwrap();
        self.run(&format!("exports add {export} {directory} {flags}"));
    }

    /// Waits until this member knows of `count` pools that accept copies.
    pub(crate) fn wait_for_pools(&self, count: usize) {
        until("the pools are announced", || {
            let pools = self.json("datasets pools")["pools"].take();
            pools.as_array().unwrap().iter().filter(|pool| pool["state"] == "accepting").count() == count
        });
    }

    /// Ends the node and its hooks with SIGKILL.
    pub(crate) fn kill(self) {
        self.node.kill();
    }

    pub(crate) fn socket(&self) -> String {
        self.node.socket().display().to_string()
    }

    pub(crate) fn identity(&self) -> String {
        self.run("identity").split_whitespace().find(|word| word.starts_with("sha256:")).unwrap().to_owned()
    }

    /// Runs `dwcp` with the space-separated `arguments` in [`ROOT`].
    pub(crate) fn output(&self, arguments: &str) -> Output {
        self.node.dwcp().current_dir(ROOT).args(arguments.split(' ')).output_in_time()
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    pub(crate) fn run(&self, arguments: &str) -> String {
        let output = self.output(arguments);
        assert!(output.status.success(), "dwcp {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that changes the configuration, and waits until the dataplane has applied the change.
    pub(crate) fn configure(&self, arguments: &str) {
        let before = until("the dataplane has a configuration", || self.node.config_generation());
        self.run(arguments);
        until("the change is applied", || self.node.config_generation().is_some_and(|now| now != before));
    }

    /// The last document that a command prints. The command must succeed.
    #[track_caller]
    pub(crate) fn json(&self, arguments: &str) -> Value {
        last_document(self.run(&format!("--json {arguments}")).as_bytes()).expect(arguments)
    }

    /// The last document that a command prints, whatever its exit code.
    pub(crate) fn try_json(&self, arguments: &str) -> Option<Value> {
        last_document(&self.output(&format!("--json {arguments}")).stdout)
    }

    /// The body of `GET route`.
    pub(crate) fn get(&self, route: &str) -> String {
        self.node.text(route).expect(route)
    }

    /// Waits until a restarted member can write to the cluster, and no longer marks its list of orders as stale.
    pub(crate) fn wait_until_caught_up(&self) {
        until("the member has caught up", || self.output("cluster set upgraded yes").status.success());
        until("the member has read the orders", || self.json("orders")["stale_s"].is_null());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let result = self.node.stop();
        // A second panic would abort all tests.
        assert!(result.is_ok() || std::thread::panicking(), "{result:?}");
    }
}

fn last_document(output: &[u8]) -> Option<Value> {
    serde_json::Deserializer::from_slice(output).into_iter().last()?.ok()
}

fn ip_of(name: char) -> String {
    format!("127.0.0.{}", name as u8 - b'a' + 1)
}
