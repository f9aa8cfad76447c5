//! Nodes of any version at fixed paths and addresses, which stored state refers to, inside private namespaces.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

/// Where every file of a test is, as seen inside its sandbox.
pub(crate) const ROOT: &str = "/run/compat";
/// An address at which a test listens in place of a node.
pub(crate) const RELAY: &str = "127.0.0.3:9003";
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `body` in a thread that has its own loopback interface and an empty, disk-backed [`ROOT`].
pub(crate) fn sandboxed(body: impl FnOnce() + Send) {
    if !nix::unistd::geteuid().is_root() {
        return println!("skipped: needs root");
    }
    let backing = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let enter = || {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).unwrap();
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), Some("mode=755")).unwrap();
        fs::create_dir(ROOT).unwrap();
        bind(backing.path(), ROOT);
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        body();
    };
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let thread = std::thread::Builder::new().name(name);
    std::thread::scope(|scope| thread.spawn_scoped(scope, enter).unwrap().join().unwrap());
}

pub(crate) fn bind(source: &Path, target: &str) {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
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

/// Incompressible bytes that depend only on `seed`.
pub(crate) fn random_bytes(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

#[track_caller]
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_some(what, || holds().then_some(()));
}

#[track_caller]
pub(crate) fn until_some<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// `dwcp` of the given build, without the caller's `DWCP_*` variables.
pub(crate) fn dwcp(binaries: &Path) -> Command {
    let mut command = Command::new(binaries.join("dwcp"));
    command.env_clear().env("PATH", "/usr/bin:/bin").stdin(Stdio::null());
    command
}

/// A running `dwcp server`, stopped when dropped.
pub(crate) struct Node {
    pub(crate) name: char,
    binaries: PathBuf,
    server: Child,
}

impl Node {
    /// Starts node `a` on 127.0.0.1, `b` on 127.0.0.2, and so on. It exports `ROOT/NAME/data` as `data`.
    pub(crate) fn start(name: char, binaries: &Path) -> Self {
        let (home, ip) = (path(&name.to_string()), ip_of(name));
        for part in ["state", "run", "data"] {
            fs::create_dir_all(format!("{home}/{part}")).unwrap();
        }
        // The long retention keeps recorded transfers from being pruned as the fixture ages.
        let configuration = format!(
            "node: {{name: {name}}}\n\
             exports: [{{name: data, path: {home}/data, access: read-write}}]\n\
             api: {{listen: \"{ip}:8080\"}}\n\
             monitoring: {{metrics_port: 0}}\n\
             peer: {{listen: \"{ip}:9000\"}}\n\
             consensus: {{listen: \"{ip}:6000\"}}\n\
             state: {{keep_transfers: 3650d}}\n\
             dataplane: {{workers: 1}}\n\
             ebpf: {{enabled: false}}\n"
        );
        write(&format!("{name}.yaml"), configuration);
        let log = File::create(format!("{home}.log")).unwrap();
        let mut server = dwcp(binaries);
        server.args(["server", "--config", &format!("{home}.yaml")]);
        server.args(["--state-dir", &format!("{home}/state"), "--runtime-dir", &format!("{home}/run")]);
        let server = server.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let node = Self { name, binaries: binaries.to_owned(), server };
        node.run("wait ready --timeout 120s");
        node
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

    pub(crate) fn socket(&self) -> String {
        path(&format!("{}/run/control.sock", self.name))
    }

    pub(crate) fn identity(&self) -> String {
        self.run("identity").split_whitespace().find(|word| word.starts_with("sha256:")).unwrap().to_owned()
    }

    /// Runs `dwcp` with the space-separated `arguments` in [`ROOT`].
    pub(crate) fn output(&self, arguments: &str) -> Output {
        let mut command = dwcp(&self.binaries);
        command.current_dir(ROOT).args(["--socket", &self.socket()]).args(arguments.split(' '));
        command.output().unwrap()
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    pub(crate) fn run(&self, arguments: &str) -> String {
        let output = self.output(arguments);
        assert!(output.status.success(), "dwcp {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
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
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "--noproxy",
            "*",
            "--unix-socket",
            &self.socket(),
            &format!("http://localhost{route}"),
        ]);
        let output = curl.output().unwrap();
        assert!(output.status.success(), "GET {route}: {}", output.status);
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Fails only if the server has already exited.
        kill(Pid::from_raw(self.server.id() as i32), Signal::SIGTERM).unwrap_or_default();
        drop(self.server.wait());
        if std::thread::panicking() {
            let log = fs::read_to_string(path(&format!("{}.log", self.name))).unwrap_or_default();
            println!("log of node {}:\n{log}", self.name);
        }
    }
}

fn last_document(output: &[u8]) -> Option<Value> {
    serde_json::Deserializer::from_slice(output).into_iter().last()?.ok()
}

fn ip_of(name: char) -> String {
    format!("127.0.0.{}", name as u8 - b'a' + 1)
}
