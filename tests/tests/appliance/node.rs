//! A node under `dwcp server`: its directories, configuration and processes, and requests over its socket.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::ports::free_port;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Node {
    name: &'static str,
    home: PathBuf,
    listen: String,
    pause: String,
    workers: u16,
    supervisor: Child,
}

/// An unused loopback address for a listener.
pub(crate) fn address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl Node {
    /// Starts a node without peers, and waits until it is ready.
    pub(crate) fn start(name: &'static str, home: &Path, listen: &str) -> Self {
        Self::start_with(name, home, listen, "100ms", "")
    }

    /// Like [`Self::start`], with a restart delay of `pause` and additional configuration.
    pub(crate) fn start_with(name: &'static str, home: &Path, listen: &str, pause: &str, more: &str) -> Self {
        Self::launch(name, home, listen, pause, 1, more)
    }

    /// The same as [`Self::start`], with several workers.
    pub(crate) fn start_with_workers(name: &'static str, home: &Path, listen: &str, workers: u16) -> Self {
        Self::launch(name, home, listen, "100ms", workers, "")
    }

    fn launch(name: &'static str, home: &Path, listen: &str, pause: &str, workers: u16, more: &str) -> Self {
        for part in ["state", "run", "incoming"] {
            fs::create_dir_all(home.join(part)).unwrap();
        }
        let configuration = write_configuration(home, name, listen, pause, workers, more);
        let log = File::create(home.join("log")).unwrap();
        let supervisor = dwcp()
            .args(["server", "--config"])
            .arg(configuration)
            .arg("--state-dir")
            .arg(home.join("state"))
            .arg("--runtime-dir")
            .arg(home.join("run"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let (home, listen, pause) = (home.to_owned(), listen.to_owned(), pause.to_owned());
        let node = Self { name, home, listen, pause, workers, supervisor };
        node.until("it is ready", || node.is_ok("/ready").then_some(()));
        node.until("it has an identity", || node.fingerprint());
        node
    }

    /// Adds `other` as a peer with the address `dial`, and exports the directory `incoming`.
    pub(crate) fn add_peer(&self, other: &Self, dial: &str) {
        self.add_peer_with(other, dial, "");
    }

    /// Like [`Self::add_peer`], with additional configuration.
    pub(crate) fn add_peer_with(&self, other: &Self, dial: &str, more: &str) {
        self.add_peers(&[(other, dial)], more);
    }

    /// Like [`Self::add_peer_with`], with several peers and their addresses.
    pub(crate) fn add_peers(&self, others: &[(&Self, &str)], more: &str) {
        let mut peers = String::new();
        for (other, dial) in others {
            let address = if dial.is_empty() { String::new() } else { format!("address: \"{dial}\", ") };
            let identity = other.fingerprint().unwrap();
            peers.push_str(&format!("  - {{name: {}, {address}identity: \"{identity}\"}}\n", other.name));
        }
        let lists = format!(
            "peers:\n{peers}exports:\n  - {{name: incoming, path: \"{}\", access: read-write}}\n{more}",
            self.incoming().display(),
        );
        let generation = || self.config_generation();
        // The generation is 0 until the first runtime configuration has arrived.
        let before = self.until("it has a runtime configuration", || generation().filter(|&now| now > 0));
        write_configuration(&self.home, self.name, &self.listen, &self.pause, self.workers, &lists);
        kill(Pid::from_raw(self.control()), Signal::SIGHUP).unwrap();
        self.until("the new configuration is applied", || generation().filter(|&now| now != before));
    }

    /// The generation of the runtime configuration that the dataplane has applied.
    pub(crate) fn config_generation(&self) -> Option<u64> {
        let stats: Value = serde_json::from_str(&self.get("/api/v1/dwcp/stats")?).ok()?;
        stats["node"]["plan_generation"].as_u64()
    }

    /// Starts `dwcp` against this node.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Child {
        // An earlier command may still be running, and would overwrite this one's output at its own offset.
        let log = File::options().create(true).append(true).open(self.home.join("command.log")).unwrap();
        log.set_len(0).unwrap();
        let mut command = dwcp();
        command.arg("--socket").arg(self.home.join("run/control.sock")).args(arguments);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
    }

    /// The path of control's socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.home.join("run/control.sock")
    }

    /// The shell command that runs `dwcp` against this node.
    pub(crate) fn command_line(&self) -> String {
        format!("{} --socket {}", dwcp().get_program().display(), self.socket().display())
    }

    /// The peer port's address, without a proxy.
    pub(crate) fn listen(&self) -> &str {
        &self.listen
    }

    pub(crate) fn incoming(&self) -> PathBuf {
        self.home.join("incoming")
    }

    fn fingerprint(&self) -> Option<String> {
        let status: Value = serde_json::from_str(&self.get("/api/v1/dwcp/status")?).ok()?;
        status["fingerprint"].as_str().map(str::to_owned).filter(|text| !text.is_empty())
    }

    /// The newest transfer.
    pub(crate) fn transfer(&self) -> Option<Value> {
        let list: Value = serde_json::from_str(&self.get("/api/v1/dwcp/transfers")?).ok()?;
        list["transfers"].get(0).cloned()
    }

    /// The response body, if the status is 200.
    pub(crate) fn get(&self, path: &str) -> Option<String> {
        let mut socket = UnixStream::connect(self.home.join("run/control.sock")).ok()?;
        socket.set_read_timeout(Some(TIMEOUT)).ok()?;
        write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        head.lines().next()?.contains(" 200").then(|| body.to_owned())
    }

    pub(crate) fn is_ok(&self, path: &str) -> bool {
        self.get(path).is_some()
    }

    pub(crate) fn supervisor(&self) -> i32 {
        self.supervisor.id() as i32
    }

    pub(crate) fn control(&self) -> i32 {
        self.until("control runs", || self.find("dwcp-control"))
    }

    pub(crate) fn dataplane(&self) -> i32 {
        self.until("the dataplane runs", || self.find("dwcp-dataplane"))
    }

    /// The supervisor's child that runs this program.
    pub(crate) fn find(&self, program: &str) -> Option<i32> {
        let supervisor = self.supervisor.id().to_string();
        let pids =
            fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        pids.into_iter().find(|pid: &i32| {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            // The format is "pid (name) state parent"; see proc_pid_stat(5). Zombies are ignored.
            let Some((name, rest)) = stat.split_once('(').and_then(|(_, stat)| stat.rsplit_once(')')) else {
                return false;
            };
            let mut rest = rest.split_ascii_whitespace();
            name == program && rest.next() != Some("Z") && rest.next() == Some(&supervisor)
        })
    }

    pub(crate) fn kill(&self, pid: i32) {
        self.signal(pid, Signal::SIGKILL);
    }

    pub(crate) fn signal(&self, pid: i32, signal: Signal) {
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    /// Polls until `poll` returns a value, and panics on timeout.
    pub(crate) fn until<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(found) = poll() {
                return found;
            }
            assert!(
                Instant::now() < deadline,
                "{} timed out waiting until {what}\n{}",
                self.name,
                self.log()
            );
            // Busy polling would take the CPU from the daemons.
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }

    /// The output of the daemons and of the last command.
    pub(crate) fn log(&self) -> String {
        let read = |name| fs::read_to_string(self.home.join(name)).unwrap_or_default();
        format!("{}\n{}", read("log"), read("command.log"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The supervisor stops both daemons.
        let pid = Pid::from_raw(self.supervisor.id() as i32);
        if kill(pid, Signal::SIGTERM).is_err() {
            return;
        }
        drop(self.supervisor.wait());
    }
}

/// The inode numbers of a process's established TCP sockets.
pub(crate) fn connections(pid: i32) -> BTreeSet<u64> {
    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap();
    // Fields of proc_pid_net(5): the fourth is the state, 01 when established, the tenth the inode.
    let established = table.lines().skip(1).filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        (fields.nth(3)? == "01").then(|| fields.nth(5)?.parse().ok()).flatten()
    });
    let established: BTreeSet<u64> = established.collect();
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let links = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    let sockets =
        links.filter_map(|link| link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok());
    sockets.filter(|inode| established.contains(inode)).collect()
}

fn write_configuration(
    home: &Path,
    name: &str,
    listen: &str,
    pause: &str,
    workers: u16,
    lists: &str,
) -> PathBuf {
    // The verifier takes a second of CPU time for each node, so a test must ask for eBPF.
    let ebpf = if lists.contains("ebpf:") { "" } else { "ebpf: {enabled: false}\n" };
    let text = format!(
        "node: {{name: {name}}}\n\
         peer: {{listen: \"{listen}\"}}\n\
         api: {{listen: \"127.0.0.1:0\"}}\n\
         monitoring: {{metrics_port: 0}}\n\
         dataplane: {{workers: {workers}}}\n\
         recovery: {{backoff: [{pause}]}}\n\
         {ebpf}{lists}"
    );
    let path = home.join("dwcp.yaml");
    fs::write(&path, text).unwrap();
    path
}

/// The `dwcp` binary in the target directory, or in `DWCP_CAMPAIGN_BINARIES` if that is set.
pub(crate) fn dwcp() -> Command {
    let test = std::env::current_exe().unwrap();
    let other = std::env::var_os("DWCP_CAMPAIGN_BINARIES").map(PathBuf::from);
    let program = other.as_deref().or(test.ancestors().nth(2)).unwrap().join("dwcp");
    assert!(program.exists(), "{} is missing: run `cargo build` first", program.display());
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DWCP_")) {
        command.env_remove(name);
    }
    command
}
