//! A private instance of Debian's PostgreSQL in a temporary directory, which a test can start and stop.
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::unistd::{User, getuid};

use crate::{Need, ports, require, until};

/// The server. Dropping it stops it and removes its files.
pub struct Server {
    directory: tempfile::TempDir,
    programs: PathBuf,
    owner: User,
    /// Its port on 127.0.0.1.
    pub port: u16,
    running: Option<Child>,
}

impl Server {
    /// Creates and starts a server. Prints a message and returns `None` if PostgreSQL cannot run here.
    pub fn new() -> Option<Self> {
        let versions = fs::read_dir("/usr/lib/postgresql").ok();
        let places = versions.into_iter().flatten().flatten().map(|version| version.path().join("bin"));
        let Some(programs) = places.filter(|place| place.join("initdb").exists()).max() else {
            println!("skipped: PostgreSQL's server is not installed; `cargo xtask setup` installs it");
            return None;
        };
        // The server refuses to run as root.
        if getuid().is_root() && !require(&[Need::OtherUsers]) {
            return None;
        }
        let name = if getuid().is_root() { User::from_name("postgres") } else { User::from_uid(getuid()) };
        let Some(owner) = name.ok().flatten() else {
            println!("skipped: there is no user to run PostgreSQL as");
            return None;
        };
        let directory = tempfile::tempdir().unwrap();
        if getuid().is_root() {
            chown(directory.path(), Some(owner.uid.as_raw()), Some(owner.gid.as_raw())).unwrap();
        }
        // Control must be able to enter the directory too, because it holds the certificate.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let mut server = Self { directory, programs, owner, port: ports::free_port(), running: None };
        server.run("initdb", &["--auth=trust", "--no-sync", "--username=dwcp", "-D", "cluster"]);
        server.start();
        Some(server)
    }

    /// A path in the server's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file that only the server's user can read.
    pub fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        if getuid().is_root() {
            chown(&path, Some(self.owner.uid.as_raw()), Some(self.owner.gid.as_raw())).unwrap();
        }
    }

    /// Starts the server, and waits until it accepts connections.
    pub fn start(&mut self) {
        let port = self.port.to_string();
        let mut command = self.program("postgres");
        // Without fsync, commits reach the page cache, which survives a killed server.
        command.args(["-D", "cluster", "-h", "127.0.0.1", "-p", &port, "-c", "fsync=off", "-k"]);
        command.arg(self.directory.path()).stdout(Stdio::null()).stderr(Stdio::null());
        self.running = Some(command.spawn().unwrap());
        until("PostgreSQL is ready", || {
            let mut ready = self.program("pg_isready");
            ready.args(["-q", "-h", "127.0.0.1", "-p", &port]).status().unwrap().success()
        });
    }

    /// Stops the server without a clean shutdown.
    pub fn crash(&mut self) {
        self.run("pg_ctl", &["stop", "-m", "immediate", "-D", "cluster"]);
        if let Some(mut child) = self.running.take() {
            child.wait().unwrap();
        }
    }

    /// Creates an empty database.
    pub fn create_database(&self, name: &str) {
        self.run("createdb", &["-h", "127.0.0.1", "-p", &self.port.to_string(), "-U", "dwcp", name]);
    }

    /// Runs a statement, and returns its rows.
    pub fn sql(&self, database: &str, statement: &str) -> String {
        let port = self.port.to_string();
        let place = ["-h", "127.0.0.1", "-p", &port, "-U", "dwcp", "-d", database];
        let rest = ["-v", "ON_ERROR_STOP=1", "-tAc", statement];
        self.run("psql", &[&place[..], &rest[..]].concat())
    }

    fn run(&self, name: &str, arguments: &[&str]) -> String {
        let output = self.program(name).args(arguments).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        if getuid().is_root() {
            command.uid(self.owner.uid.as_raw()).gid(self.owner.gid.as_raw());
        }
        command.current_dir(self.directory.path()).env_remove("PGPASSWORD");
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.running.is_some() && Path::new(&self.path("cluster")).exists() {
            self.crash();
        }
    }
}
