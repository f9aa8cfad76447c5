//! Runs the real control binary as a child process, with fakes for its counterparts. Shared by the behaviour tests.
pub(crate) mod byzantine;
pub(crate) mod dataplane;
pub(crate) mod https;
pub(crate) mod incoming;
pub(crate) mod member;
pub(crate) mod nodes;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_testkit::{Daemon, Need, Process, process, require, until};
use serde_json::Value;

pub(crate) const IDENTITY: &str = "sha256:00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// A directory with everything that a control needs.
pub(crate) struct Site {
    directory: tempfile::TempDir,
    daemon: Daemon,
}

impl Site {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let daemon = Daemon::create("control", env!("CARGO_BIN_EXE_dwcp-control"), directory.path());
        let site = Self { directory, daemon };
        site.configure("");
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a configuration with one peer, followed by `more`.
    pub(crate) fn configure(&self, more: &str) {
        self.configure_with("log_level: info", more);
    }

    /// Like [`Self::configure`], with an extra key under `monitoring:`.
    pub(crate) fn configure_with(&self, monitoring: &str, more: &str) {
        let peers = format!("peers: [{{name: paris, identity: '{IDENTITY}'}}]\n");
        let text = format!("{peers}monitoring: {{metrics_port: 0, {monitoring}}}\n{more}");
        std::fs::write(self.path("dwcp.yaml"), text).unwrap();
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = self.daemon.command();
        command.env_clear().arg("--config").arg(self.path("dwcp.yaml"));
        command.args(["--listen", "127.0.0.1:0", "--tls-listen", "127.0.0.1:0"]);
        command
    }

    pub(crate) fn start(&self) -> Control {
        self.start_with(&[])
    }

    /// Starts control with extra arguments, which override the defaults.
    pub(crate) fn start_with(&self, arguments: &[&str]) -> Control {
        let mut command = self.command();
        command.args(arguments);
        self.launch(&mut command)
    }

    /// Starts the command from [`Self::command`], or a wrapper that execs it.
    pub(crate) fn launch(&self, command: &mut Command) -> Control {
        let earlier_bytes = self.daemon.log().len();
        let mut child = self.daemon.spawn(command);
        let logged_address = |message: &str| {
            let log = self.daemon.log();
            let lines = log[earlier_bytes..].split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let mut events = lines.map(|line| serde_json::from_str::<Value>(line).expect(line));
            events.find(|event| event["message"] == message)?["address"].as_str().map(str::to_owned)
        };
        let address = until("control listens", || {
            assert_eq!(child.try_wait().unwrap(), None, "control ended before it listened");
            logged_address("listening")
        });
        let tls_address = logged_address("HTTPS listening");
        Control { child, socket: self.path("run/control.sock"), address, tls_address }
    }

    /// Starts control in its own mount namespace, after the `mount` script has run on `$state`. Returns `None` without
    /// the privilege to do so.
    pub(crate) fn start_behind(&self, mount: &str) -> Option<Control> {
        let state = self.path("state");
        std::fs::create_dir_all(&state).unwrap();
        if !require(&[Need::Mounts]) {
            return None;
        }
        let control = self.command();
        let mut command = Command::new("unshare");
        let script = format!("state=$0; {mount} && exec \"$@\"");
        command.args(["--mount", "sh", "-c", &script]).arg(&state);
        command.arg(control.get_program()).args(control.get_args());
        Some(self.launch(&mut command))
    }

    pub(crate) fn dataplane_socket(&self) -> PathBuf {
        self.path("run/dataplane.sock")
    }
}

/// A running control. Killed when dropped.
pub(crate) struct Control {
    pub(crate) child: Process,
    socket: PathBuf,
    pub(crate) address: String,
    /// The HTTPS address, if a certificate is configured.
    pub(crate) tls_address: Option<String>,
}

/// An HTTP response.
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn header(&self, name: &str) -> Option<String> {
        let wanted = format!("{}: ", name.to_ascii_lowercase());
        let line = self.head.lines().find(|line| line.to_ascii_lowercase().starts_with(&wanted))?;
        Some(line[wanted.len()..].to_owned())
    }
}

impl Control {
    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        self.child.kill();
    }

    pub(crate) fn signal(&self, signal: nix::sys::signal::Signal) {
        process::signal(self.child.id(), signal);
    }

    /// A request over the unix socket.
    pub(crate) fn request(&self, method: &str, path: &str, body: &str) -> Response {
        let head = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{}", body_headers(body));
        exchange(UnixStream::connect(&self.socket).unwrap(), &head, body)
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.request("GET", path, "")
    }

    /// A request over TCP with these header lines.
    pub(crate) fn request_tcp(&self, method: &str, path: &str, headers: &[&str], body: &str) -> Response {
        let lines: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let head = format!("{method} {path} HTTP/1.1\r\n{lines}{}", body_headers(body));
        exchange(TcpStream::connect(&self.address).unwrap(), &head, body)
    }

    /// Resolves a path in this control's mount namespace.
    pub(crate) fn sees(&self, path: &Path) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.child.id())).join(path.strip_prefix("/").unwrap())
    }

    /// The health status and detail of one component.
    pub(crate) fn part(&self, name: &str) -> (String, String) {
        // The component is absent until the first health check.
        let part = until(name, || {
            let health = self.get("/health?verbose=true").json();
            health["parts"].as_array()?.iter().find(|part| part["name"] == name).cloned()
        });
        let text = |key: &str| part[key].as_str().unwrap_or_default().to_owned();
        (text("status"), text("detail"))
    }

    /// Submits a transfer and returns its ID.
    pub(crate) fn submit(&self) -> u64 {
        let response = self.request("POST", "/api/v1/dwcp/transfers", TRANSFER);
        assert_eq!(response.status, 201, "{}", response.text());
        let id = response.json()["id"].as_u64().unwrap();
        assert_eq!(response.header("location").unwrap(), format!("/api/v1/dwcp/transfers/{id}"));
        id
    }

    pub(crate) fn transfer(&self, id: u64) -> Value {
        self.get(&format!("/api/v1/dwcp/transfers/{id}")).json()
    }

    /// Waits for the transfer to reach `state`, and returns it.
    pub(crate) fn wait_for_state(&self, id: u64, state: &str) -> Value {
        until(&format!("transfer {id} to be {state}"), || {
            Some(self.transfer(id)).filter(|transfer| transfer["state"] == state)
        })
    }
}

pub(crate) const TRANSFER: &str =
    r#"{"direction":"send","peer":"paris","sources":["/srv/a","/srv/b"],"destination":"in/x"}"#;

fn body_headers(body: &str) -> String {
    if body.is_empty() {
        return "connection: close\r\n".into();
    }
    format!("connection: close\r\ncontent-type: application/json\r\ncontent-length: {}\r\n", body.len())
}

fn exchange(mut stream: impl Read + Write, head: &str, body: &str) -> Response {
    // A server that refuses a large body may close before it has read it.
    let _ = stream.write_all(format!("{head}\r\n{body}").as_bytes());
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").expect("an HTTP answer");
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Response { status, head, body: bytes[end + 4..].to_vec() }
}
