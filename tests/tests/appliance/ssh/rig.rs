//! Two network namespaces, of which the far one runs a real sshd, and a private directory for everything else.
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use dwcp_testkit::{Need, OutputInTime as _, Permits, Process, dwcp, require, until};
use dwcp_wan::Namespace;
use tempfile::TempDir;

use crate::appliance::classes::wire;

pub(super) struct Rig {
    pub(super) near: Namespace,
    pub(super) far: Namespace,
    _server: Process,
    directory: TempDir,
    _permits: Permits,
}

impl Rig {
    /// Returns `None`, after printing the reason, if this machine cannot run the test.
    pub(super) fn new() -> Option<Self> {
        if !require(&[Need::NetworkNamespaces]) {
            return None;
        }
        let [near, far] = wire().inspect_err(|reason| println!("skipped: {reason}")).ok()?;
        Self::between(near, far)
    }

    /// Like [`Self::new`], for namespaces that are already connected.
    pub(super) fn between(near: Namespace, far: Namespace) -> Option<Self> {
        if !require(&[Need::Program(SERVER)]) {
            return None;
        }
        // Each command runs a dataplane at both ends.
        let permits = Permits::take(2);
        let directory = TempDir::new().unwrap();
        for name in ["home", "local", "tmp"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        // One key serves as the host's and as the user's.
        let key = directory.path().join("key");
        let mut keygen = Command::new("ssh-keygen");
        assert!(keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key).status().unwrap().success());
        let config = format!("{CLIENT_CONFIG}IdentityFile {}\n", key.display());
        fs::write(directory.path().join("ssh_config"), config).unwrap();
        // The system's sshd service would create this directory.
        fs::create_dir_all("/run/sshd").unwrap();
        let mut server = Command::new(SERVER);
        server.args(["-D", "-f", "/dev/null", "-oStrictModes=no", "-oPidFile=none", "-h"]).arg(&key);
        server.arg(format!("-oAuthorizedKeysFile={}.pub", key.display())).stderr(Stdio::null());
        let server = far.run(|| Process::spawn(&mut server)).unwrap();
        let rig = Self { near, far, _server: server, directory, _permits: permits };
        until("sshd listens", || listening_ports(&rig.far).contains(&22));
        Some(rig)
    }

    /// A path below the test's directory. The command runs in `local`, and the far end in `home`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts `dwcp sync`. The remote shell runs `program` in the far end's directory.
    pub(super) fn spawn_with(&self, program: &str, arguments: &[&str]) -> Child {
        let [home, temporary] = ["home", "tmp"].map(|name| self.path(name).display().to_string());
        let mut command = dwcp();
        command.arg("sync").arg("-e").arg(format!("ssh -F {}", self.path("ssh_config").display()));
        command.arg(format!("--dwcp-path=cd {home}; export HOME={home} TMPDIR={temporary}; {program}"));
        command.args(arguments).current_dir(self.path("local")).env("TMPDIR", temporary);
        // No configured node is asked, and a temporary node would refuse to start with this setting.
        command.env("DWCP_SOCKET", self.path("none.sock")).env("DWCP__MODE", "invalid");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.near.run(|| command.spawn()).unwrap()
    }

    pub(super) fn spawn(&self, arguments: &[&str]) -> Child {
        self.spawn_with(&program(), arguments)
    }

    /// Runs a command that must succeed, and returns its standard output and standard error.
    pub(super) fn succeed(&self, arguments: &[&str]) -> (String, String) {
        let Output { status, stdout, stderr } = self.spawn(arguments).output_in_time();
        let errors = String::from_utf8_lossy(&stderr).into_owned();
        assert!(status.success(), "{arguments:?}: {status}: {errors}");
        (String::from_utf8_lossy(&stdout).into_owned(), errors)
    }

    /// The command lines of the processes that the commands have started at either end, by process ID.
    pub(super) fn processes(&self) -> Vec<(i32, String)> {
        processes_with("TMPDIR", &self.path("tmp"))
    }

    pub(super) fn await_nothing_left(&self) {
        until("all processes have ended", || self.processes().is_empty());
        assert_eq!(fs::read_dir(self.path("tmp")).unwrap().count(), 0, "a node's directory remains");
    }
}

/// The IDs and command lines of the processes whose environment has this variable and value.
pub(super) fn processes_with(variable: &str, value: &Path) -> Vec<(i32, String)> {
    let marker = format!("{variable}={}\0", value.display());
    let of = |entry: fs::DirEntry| {
        let read =
            |name| Some(String::from_utf8_lossy(&fs::read(entry.path().join(name)).ok()?).into_owned());
        let pid = entry.file_name().to_str()?.parse().ok()?;
        read("environ")?.contains(&marker).then_some((pid, read("cmdline")?))
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(of).collect()
}

/// The path of the `dwcp` under test.
pub(super) fn program() -> String {
    dwcp().get_program().to_str().unwrap().to_owned()
}

pub(super) fn listening_ports(namespace: &Namespace) -> Vec<u16> {
    let read = |name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    let tables = namespace.run(|| io::Result::Ok(read("tcp") + &read("tcp6"))).unwrap();
    // The columns are `sl local_address rem_address st`, and state 0A is LISTEN.
    let port = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, "0A", ..] => u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok(),
        _ => None,
    };
    tables.lines().filter_map(port).collect()
}

const SERVER: &str = "/usr/sbin/sshd";
/// All names are aliases, which DNS does not know. `hidden` can be reached only through the jump host.
const CLIENT_CONFIG: &str = "\
Host far
HostName 10.79.0.2
Host hidden
HostName 127.0.0.1
ProxyJump far
Host closed
HostName 10.79.0.2
Port 23
Host *
BatchMode yes
IdentitiesOnly yes
KexAlgorithms curve25519-sha256
LogLevel error
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
";
