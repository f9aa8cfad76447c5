//! One node of a test fleet under `dwcp server`: its files, its processes, commands and HTTP requests.
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dwcp_wan::Namespace;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::node::{address, dwcp};

/// The limit for one command or one wait.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Faster polling would take the CPU from the daemons.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOG_LINES_SHOWN: usize = 25;

pub(super) struct Member {
    pub(super) name: &'static str,
    /// Holds `dwcp.yaml`, `log`, `state`, `run` and the exported directories.
    pub(super) home: PathBuf,
    host: Host,
    supervisor: Mutex<Option<Child>>,
    commands: AtomicUsize,
}

/// Where a node runs. The default is this build on the test's own loopback interface.
#[derive(Default)]
pub(super) struct Host {
    /// The directory of other programs to run, such as a release's.
    pub(super) binaries: Option<PathBuf>,
    /// The network namespace of the daemons. Commands reach them through their Unix socket.
    pub(super) network: Option<Namespace>,
}

/// A `dwcp` command in progress. It is killed on drop.
pub(super) struct Running<'a> {
    member: &'a Member,
    words: String,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

/// The result of a `dwcp` command.
#[derive(Debug)]
pub(super) struct Finished {
    /// The exit code, or -1 after a signal.
    pub(super) code: i32,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Member {
    /// Starts a node in a new subdirectory of `directory`, and does not wait for it.
    pub(super) fn start(name: &'static str, directory: &Path, settings: &Value) -> Self {
        Self::start_on(Host::default(), name, directory, settings)
    }

    /// Like [`Self::start`], on another host.
    pub(super) fn start_on(host: Host, name: &'static str, directory: &Path, settings: &Value) -> Self {
        let home = directory.join(name);
        fs::create_dir(&home).unwrap();
        let mut configuration = json!({
            "node": {"name": name},
            "peer": {"listen": address()},
            "consensus": {"listen": address()},
            "api": {"listen": "127.0.0.1:0"},
            "monitoring": {"metrics_port": 0},
            "dataplane": {"workers": 1},
            // The verifier would take a second of CPU time for each node.
            "ebpf": {"enabled": false},
            "recovery": {"backoff": ["100ms"]},
        });
        merge(&mut configuration, settings);
        // JSON is a subset of YAML.
        fs::write(home.join("dwcp.yaml"), format!("{configuration:#}\n")).unwrap();
        let member = Self { name, home, host, supervisor: Mutex::new(None), commands: AtomicUsize::new(0) };
        member.launch(&[]);
        member
    }

    pub(super) fn wait_until_ready(&self) {
        self.until("it is ready", || self.get("/ready"));
        self.until("it has an identity", || {
            let status = self.get("/api/v1/dwcp/status")?;
            (!status["fingerprint"].as_str()?.is_empty()).then_some(())
        });
    }

    /// Kills the whole node with SIGKILL, as a power failure would. Does nothing if it is not running.
    pub(super) fn kill(&self) {
        let Some(mut supervisor) = self.supervisor.lock().unwrap().take() else { return };
        let daemons = children(supervisor.id());
        supervisor.kill().unwrap();
        supervisor.wait().unwrap();
        // The kernel kills the daemons when their parent dies. Their ports are free once their last thread has exited.
        let deadline = Instant::now() + TIMEOUT;
        while daemons.iter().any(|&pid| is_running(pid)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills the node if it runs, starts it with the same state and ports, and waits until it is ready.
    pub(super) fn restart(&self) {
        self.restart_with(&[]);
    }

    /// Like [`Self::restart`], with additional environment variables for the node's processes.
    pub(super) fn restart_with(&self, environment: &[(&str, OsString)]) {
        self.kill();
        self.launch(environment);
        self.wait_until_ready();
    }

    /// Sends a signal to `dwcp-control` or `dwcp-dataplane`. The supervisor restarts a daemon that dies.
    pub(super) fn signal(&self, program: &str, signal: Signal) {
        kill(Pid::from_raw(self.pid(program).cast_signed()), signal).unwrap();
    }

    /// The process ID of `dwcp-control` or `dwcp-dataplane`.
    pub(super) fn pid(&self, program: &str) -> u32 {
        let supervisor = self.supervisor_pid();
        let is_wanted = |pid: &u32| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            name.trim_end() == program && is_running(*pid)
        };
        self.until(&format!("{program} runs"), || children(supervisor).into_iter().find(is_wanted))
    }

    pub(super) fn supervisor_pid(&self) -> u32 {
        self.supervisor.lock().unwrap().as_ref().expect("the node runs").id()
    }

    /// Creates the directory `home/name`, and exports it with `dwcp exports add` and the given flags.
    pub(super) fn export(&self, name: &str, flags: &str) -> PathBuf {
        let path = self.home.join(name);
        fs::create_dir_all(&path).unwrap();
        self.ok(&format!("exports add {name} {} {flags}", path.display()));
        path
    }

    /// Runs `dwcp WORDS`, asserts that it succeeds, and returns its standard output.
    pub(super) fn ok(&self, words: &str) -> String {
        let Finished { code, stdout, stderr } = self.run(words);
        assert!(
            code == 0,
            "{}$ dwcp {words}: exit code {code}\n{stdout}{stderr}\n{}",
            self.name,
            self.logs()
        );
        stdout
    }

    /// Runs `dwcp --json WORDS`, asserts that it succeeds, and returns the last document that it printed.
    pub(super) fn json(&self, words: &str) -> Value {
        let stdout = self.ok(&format!("--json {words}"));
        let last = serde_json::Deserializer::from_str(&stdout).into_iter().last();
        last.and_then(Result::ok).unwrap_or_else(|| panic!("dwcp {words} printed no JSON: {stdout}"))
    }

    /// Runs `dwcp WORDS`, whatever its result.
    pub(super) fn run(&self, words: &str) -> Finished {
        self.spawn(words).wait()
    }

    /// Starts `dwcp WORDS`. The words are split at whitespace; no shell is involved.
    pub(super) fn spawn(&self, words: &str) -> Running<'_> {
        let number = self.commands.fetch_add(1, Ordering::Relaxed);
        let [stdout, stderr] = ["out", "err"].map(|kind| self.home.join(format!("command-{number}.{kind}")));
        let mut command = self.dwcp();
        command.arg("--socket").arg(self.socket()).args(words.split_whitespace()).stdin(Stdio::null());
        // The node's directory is the user's home too, so that commands store nothing outside the test.
        command.current_dir(&self.home).env("HOME", &self.home).env_remove("XDG_CONFIG_HOME");
        command.stdout(File::create(&stdout).unwrap()).stderr(File::create(&stderr).unwrap());
        Running { member: self, words: words.to_owned(), child: command.spawn().unwrap(), stdout, stderr }
    }

    /// The number of `dwcp` commands that were run at this node.
    pub(super) fn commands(&self) -> usize {
        self.commands.load(Ordering::Relaxed)
    }

    /// The JSON body of a `GET`, if the status is 200. This is much cheaper than a command, so use it for polling.
    pub(super) fn get(&self, route: &str) -> Option<Value> {
        let (status, body) = self.request("GET", route, None)?;
        serde_json::from_str(&body).ok().filter(|_| status == 200)
    }

    /// Sends a request over the node's socket. Returns the status and the body, or `None` if control is not running.
    pub(super) fn request(&self, method: &str, route: &str, body: Option<&Value>) -> Option<(u16, String)> {
        let mut socket = UnixStream::connect(self.socket()).ok()?;
        socket.set_read_timeout(Some(TIMEOUT)).ok()?;
        let rest = body.map(Value::to_string).map_or_else(
            || "\r\n".to_owned(),
            |body| format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
        );
        socket
            .write_all(format!("{method} {route} HTTP/1.0\r\nHost: localhost\r\n{rest}").as_bytes())
            .ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }

    /// Polls until `poll` returns a value. On timeout, panics with the end of every node's log.
    pub(super) fn until<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let (deadline, mut pause) = (Instant::now() + TIMEOUT, Duration::from_millis(5));
        loop {
            if let Some(found) = poll() {
                return found;
            }
            assert!(
                Instant::now() < deadline,
                "{} timed out waiting until {what}\n{}",
                self.name,
                self.logs()
            );
            std::thread::sleep(pause);
            pause = POLL_INTERVAL.min(2 * pause);
        }
    }

    /// The end of the log of every node in the fleet.
    pub(super) fn logs(&self) -> String {
        let mut all = String::new();
        for node in fs::read_dir(self.home.parent().unwrap()).unwrap().flatten() {
            let log = fs::read_to_string(node.path().join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            all.push_str(&format!("--- {}\n{end}\n", node.file_name().display()));
        }
        all
    }

    fn socket(&self) -> PathBuf {
        self.home.join("run/control.sock")
    }

    fn dwcp(&self) -> Command {
        let built = dwcp();
        let Some(binaries) = &self.host.binaries else { return built };
        let mut command = Command::new(binaries.join("dwcp"));
        for (removed, _) in built.get_envs() {
            command.env_remove(removed);
        }
        command
    }

    fn launch(&self, environment: &[(&str, OsString)]) {
        let log = File::options().create(true).append(true).open(self.home.join("log")).unwrap();
        let mut command = self.dwcp();
        command.args(["server", "--config"]).arg(self.home.join("dwcp.yaml"));
        command
            .arg("--state-dir")
            .arg(self.home.join("state"))
            .arg("--runtime-dir")
            .arg(self.home.join("run"));
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        command.envs(environment.iter().cloned());
        let supervisor = match &self.host.network {
            Some(network) => network.run(|| command.spawn()),
            None => command.spawn(),
        };
        *self.supervisor.lock().unwrap() = Some(supervisor.unwrap());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Running<'_> {
    /// Waits until the command exits.
    pub(super) fn wait(mut self) -> Finished {
        let what = format!("`dwcp {}` exits", self.words);
        let status = self.member.until(&what, || self.child.try_wait().unwrap());
        let [stdout, stderr] = [&self.stdout, &self.stderr].map(|path| fs::read_to_string(path).unwrap());
        Finished { code: status.code().unwrap_or(-1), stdout, stderr }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        // The command has usually exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Merges objects recursively. Any other value of `added` replaces the one in `base`.
fn merge(base: &mut Value, added: &Value) {
    match (base, added) {
        (Value::Object(base), Value::Object(added)) => {
            added.iter().for_each(|(key, value)| merge(base.entry(key).or_insert(Value::Null), value));
        }
        (base, added) => *base = added.clone(),
    }
}

/// The fields of `/proc/PID/stat` from the state on; see proc_pid_stat(5).
fn stat(pid: u32) -> Vec<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().map(str::to_owned).collect()
}

fn children(parent: u32) -> Vec<u32> {
    let pids =
        fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|&pid| stat(pid).get(1) == Some(&parent.to_string())).collect()
}

/// Whether the process has a thread that is not a zombie.
fn is_running(pid: u32) -> bool {
    let stat = stat(pid);
    stat.first().zip(stat.get(17)).is_some_and(|(state, threads)| state != "Z" || threads != "1")
}
