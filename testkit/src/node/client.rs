//! Talks to one node through its Unix socket, with the `dwcp` command or with HTTP.
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Arguments, Finished, Host, Running};
use crate::wait::{TIMEOUT, or_panic};

/// The operator's side of a node.
pub struct Client {
    /// The node's name, which its peers also use for it.
    pub name: &'static str,
    /// The directory with `dwcp.yaml`, `log`, `state`, `run` and the exports.
    pub home: PathBuf,
    /// Where the node runs.
    pub host: Host,
    pub(super) commands: AtomicUsize,
}

impl Client {
    /// Runs `dwcp`, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn ok(&self, arguments: &(impl Arguments + ?Sized)) -> String {
        or_panic(self.try_ok(arguments))
    }

    /// Like [`Self::ok`], but a failure is an error.
    pub fn try_ok(&self, arguments: &(impl Arguments + ?Sized)) -> Result<String> {
        Ok(self.succeed(&arguments.words())?.stdout)
    }

    /// Runs `dwcp --json`, asserts that it succeeds, and returns the last document that it printed.
    #[track_caller]
    pub fn json(&self, arguments: &(impl Arguments + ?Sized)) -> Value {
        or_panic(self.try_json(arguments))
    }

    /// Like [`Self::json`], but a failure is an error.
    pub fn try_json(&self, arguments: &(impl Arguments + ?Sized)) -> Result<Value> {
        let words = [vec!["--json"], arguments.words()].concat();
        let finished = self.succeed(&words)?;
        finished.json().with_context(|| format!("dwcp {} printed no JSON: {finished:?}", words.join(" ")))
    }

    /// Runs `dwcp`, whatever its result.
    #[track_caller]
    pub fn run(&self, arguments: &(impl Arguments + ?Sized)) -> Finished {
        self.spawn(arguments).wait()
    }

    /// Starts `dwcp` in the node's directory.
    #[track_caller]
    pub fn spawn(&self, arguments: &(impl Arguments + ?Sized)) -> Running {
        self.spawn_with(&[], arguments)
    }

    /// Like [`Self::spawn`], with these environment variables.
    #[track_caller]
    pub fn spawn_with(&self, variables: &[(&str, &str)], arguments: &(impl Arguments + ?Sized)) -> Running {
        or_panic(self.start(variables, &arguments.words()))
    }

    /// The number of commands that the methods above have run.
    pub fn commands(&self) -> usize {
        self.commands.load(Ordering::Relaxed)
    }

    /// A `dwcp` command that connects to this node.
    pub fn dwcp(&self) -> Command {
        let mut command = self.host.command("dwcp");
        // The node's directory is the user's home too, so that commands store nothing elsewhere.
        command.arg("--socket").arg(self.socket()).env("HOME", &self.home).env_remove("XDG_CONFIG_HOME");
        command
    }

    /// The shell command that runs `dwcp` against this node.
    pub fn command_line(&self) -> String {
        format!("{} --socket {}", self.dwcp().get_program().display(), self.socket().display())
    }

    /// The path of control's socket.
    pub fn socket(&self) -> PathBuf {
        self.home.join("run/control.sock")
    }

    /// The JSON body of a `GET`, if the status is 200. This is much cheaper than a command, so use it for polling.
    pub fn get(&self, route: &str) -> Option<Value> {
        serde_json::from_str(&self.text(route)?).ok()
    }

    /// The body of a `GET`, if the status is 200.
    pub fn text(&self, route: &str) -> Option<String> {
        let (status, body) = self.request("GET", route, None)?;
        (status == 200).then_some(body)
    }

    /// Whether a `GET` has the status 200.
    pub fn is_ok(&self, route: &str) -> bool {
        self.text(route).is_some()
    }

    /// Sends a request. Returns the status and the body, or `None` if control does not answer.
    pub fn request(&self, method: &str, route: &str, body: Option<&Value>) -> Option<(u16, String)> {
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

    /// The fingerprint by which peers identify the node, once its dataplane has reported it.
    pub fn fingerprint(&self) -> Option<String> {
        let status = self.get("/api/v1/dwcp/status")?;
        status["fingerprint"].as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    /// The generation of the configuration that the dataplane has applied, once it has applied one.
    pub fn config_generation(&self) -> Option<u64> {
        self.get("/api/v1/dwcp/stats")?["node"]["plan_generation"]
            .as_u64()
            .filter(|&generation| generation > 0)
    }

    /// The newest transfer.
    pub fn transfer(&self) -> Option<Value> {
        self.get("/api/v1/dwcp/transfers")?["transfers"].get(0).cloned()
    }

    /// Creates the directory `home/name`, and exports it with `dwcp exports add` and the given flags.
    #[track_caller]
    pub fn export(&self, name: &str, flags: &str) -> PathBuf {
        let path = self.home.join(name);
        std::fs::create_dir_all(&path).unwrap();
        self.ok(&format!("exports add {name} {} {flags}", path.display()));
        path
    }

    fn succeed(&self, words: &[&str]) -> Result<Finished> {
        let finished = self.start(&[], words)?.finish()?;
        let code = finished.code;
        ensure!(
            code == 0,
            "{}$ dwcp {}: exit code {code}\n{}",
            self.name,
            words.join(" "),
            finished.output()
        );
        Ok(finished)
    }

    fn start(&self, variables: &[(&str, &str)], words: &[&str]) -> Result<Running> {
        self.commands.fetch_add(1, Ordering::Relaxed);
        Running::start(self.dwcp().envs(variables.iter().copied()).args(words).current_dir(&self.home))
    }
}
