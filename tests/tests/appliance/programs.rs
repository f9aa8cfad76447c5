//! Runs unmodified applications through `dwcp tunnel add`: a web server, git over HTTP, an rsync daemon, Redis and
//! PostgreSQL. A test is skipped if its application is not installed.
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{Need, Node, OutputInTime as _, Process, address, process, require, until};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Two nodes. The first may open tunnels to any loopback port of the second.
struct Fixture {
    directory: TempDir,
    west: Node,
    east: Node,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        // Servers that drop privileges must still reach their data.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let west = Node::start("west", directory.path());
        let east = Node::start("east", directory.path());
        west.set_peer(&east, east.listen());
        east.set_peer(&west, "");
        east.configure(&json!({"tunnels": {"allow": ["west:127.0.0.1:*"]}}));
        Self { directory, west, east }
    }

    /// Adds a tunnel to a port of the second node, and returns its listening address.
    fn tunnel(&self, target: &str) -> String {
        let listen = address();
        self.west.ok(&["tunnel", "add", &listen, &format!("east:{target}")]);
        self.west.until("the tunnel listens", || {
            let list = self.west.get("/api/v1/dwcp/tunnels")?;
            let is_listening = |tunnel: &Value| tunnel["listen"] == listen && tunnel["state"] == "listening";
            list["tunnels"].as_array()?.iter().any(is_listening).then_some(())
        });
        listen
    }

    fn path(&self, name: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::create_dir_all(&path).unwrap();
        path
    }
}

/// A server process that is stopped on drop.
struct Server(Process);

impl Server {
    /// Starts the server, and waits until it listens.
    fn start(command: &mut Command, address: &str) -> Self {
        let mut server = Self(Process::spawn(command.stdin(Stdio::null())).unwrap());
        until(&format!("{command:?} listens"), || {
            assert_eq!(server.0.try_wait().unwrap(), None, "{command:?} ended");
            TcpStream::connect(address)
        });
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Most servers clean up on SIGTERM. One that does not exit is killed afterwards.
        drop(self.0.stop());
    }
}

/// Runs a command, asserts that it succeeds, and returns its output.
fn run(command: &mut Command) -> String {
    let output = command.output_in_time();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

/// Creates files of several sizes.
fn fill(directory: &Path) {
    for (index, size) in [0, 17, 4000, 300_000, 5_000_000].into_iter().enumerate() {
        fs::write(directory.join(format!("{index}.bin")), random_bytes(size, index as u64)).unwrap();
    }
}

fn assert_same(a: &Path, b: &Path) {
    run(Command::new("diff").arg("-r").args([a, b]));
}

#[test]
fn a_web_server_and_git_over_http() {
    if !require(&["python3", "curl", "git"].map(Need::Program)) {
        return;
    }
    let fixture = Fixture::new();
    let served = fixture.path("served");
    fill(&served);
    let home = fixture.path("home");
    let git = |arguments: &[&str]| {
        let mut command = Command::new("git");
        command.args([
            "-c",
            "user.name=T",
            "-c",
            "user.email=t@example.org",
            "-c",
            "init.defaultBranch=main",
        ]);
        command.args(arguments).current_dir(&home).env("HOME", &home).env("GIT_TERMINAL_PROMPT", "0");
        run(&mut command)
    };
    let repository = fixture.path("repositories").join("r.git");
    git(&["init", "-q", "--bare", repository.to_str().unwrap()]);
    git(&["--git-dir", repository.to_str().unwrap(), "config", "http.receivepack", "true"]);

    let target = address();
    let mut command = Command::new("python3");
    command.args(["-m", "http.server", "--cgi", "--bind", "127.0.0.1", port(&target)]).current_dir(&served);
    command.env("GIT_PROJECT_ROOT", fixture.path("repositories")).env("GIT_HTTP_EXPORT_ALL", "1");
    // The CGI server switches to the user `nobody`, and git refuses another user's repository unless it is marked safe.
    command
        .env("GIT_CONFIG_COUNT", "1")
        .env("GIT_CONFIG_KEY_0", "safe.directory")
        .env("GIT_CONFIG_VALUE_0", "*");
    run(Command::new("chmod").args(["-R", "a+rwX"]).arg(&repository));
    let log = File::create(fixture.path("logs").join("http")).unwrap();
    let _server = Server::start(command.stdout(log.try_clone().unwrap()).stderr(log), &target);
    let entrance = fixture.tunnel(&target);

    let fetched = fixture.path("fetched");
    for name in ["0.bin", "1.bin", "2.bin", "3.bin", "4.bin"] {
        let url = format!("http://{entrance}/{name}");
        run(Command::new("curl").args(["-sSf", "--max-time", "60", "-o"]).arg(fetched.join(name)).arg(url));
    }
    assert_same(&served, &fetched);

    let scripts = served.join("cgi-bin");
    fs::create_dir(&scripts).unwrap();
    let backend = PathBuf::from(git(&["--exec-path"]).trim()).join("git-http-backend");
    std::os::unix::fs::symlink(backend, scripts.join("git")).unwrap();
    let url = format!("http://{entrance}/cgi-bin/git/r.git");
    git(&["clone", "-q", &url, "work"]);
    fs::write(home.join("work/file"), "through the tunnel\n").unwrap();
    git(&["-C", "work", "add", "file"]);
    git(&["-C", "work", "commit", "-qm", "one"]);
    git(&["-C", "work", "push", "-q", "origin", "HEAD:main"]);
    git(&["clone", "-q", "-b", "main", &url, "again"]);
    assert_eq!(fs::read_to_string(home.join("again/file")).unwrap(), "through the tunnel\n");
}

#[test]
fn an_rsync_daemon() {
    if !require(&[Need::RsyncDaemon]) {
        return;
    }
    let fixture = Fixture::new();
    let (served, fetched) = (fixture.path("served"), fixture.path("fetched"));
    fill(&served);
    let (target, configuration) = (address(), fixture.path("rsync").join("conf"));
    let text = format!(
        "use chroot = no\n[data]\npath = {}\nread only = no\nuid = {1}\ngid = {1}\n",
        served.display(),
        nix::unistd::getuid()
    );
    fs::write(&configuration, text).unwrap();
    let mut command = Command::new("rsync");
    command.args(["--daemon", "--no-detach", "--address", "127.0.0.1", "--port", port(&target), "--config"]);
    let _server = Server::start(command.arg(&configuration).stdout(Stdio::null()), &target);
    let entrance = fixture.tunnel(&target);
    let url = format!("rsync://{entrance}/data/");
    let rsync = |from: &str, to: &str| run(Command::new("rsync").args(["-a", "--timeout", "60", from, to]));
    rsync(&url, fetched.to_str().unwrap());
    assert_same(&served, &fetched);
    fs::write(fetched.join("new"), "back").unwrap();
    rsync(&format!("{}/", fetched.display()), &url);
    assert_same(&served, &fetched);
}

#[test]
fn redis() {
    // Debian's redis-tools package contains the server binary under this name, without installing the service.
    if !require(&["redis-check-rdb", "redis-cli", "redis-benchmark"].map(Need::Program)) {
        return;
    }
    let fixture = Fixture::new();
    let target = address();
    let mut command = Command::new("redis-check-rdb");
    command.arg0("redis-server");
    command.args(["--bind", "127.0.0.1", "--port", port(&target), "--save", ""]);
    let _server = Server::start(command.current_dir(fixture.path("redis")).stdout(Stdio::null()), &target);
    let entrance = fixture.tunnel(&target);
    let redis = |arguments: &[&str]| {
        run(Command::new("redis-cli").args(["-h", "127.0.0.1", "-p", port(&entrance)]).args(arguments))
    };
    let value = "0123456789abcdef".repeat(6000);
    assert_eq!(redis(&["set", "key", &value]), "OK\n");
    assert_eq!(redis(&["get", "key"]).trim_end(), value);
    let mut command = Command::new("redis-benchmark");
    command.args(["-h", "127.0.0.1", "-p", port(&entrance), "-q", "-n", "4000", "-c", "40", "-d", "2000"]);
    let text = run(command.args(["-t", "set,get,incr"]));
    assert!(text.matches("requests per second").count() == 3, "{text}");
    // The benchmark runs three tests with 40 connections each.
    fixture.west.until("the connections are counted", || {
        let list = fixture.west.get("/api/v1/dwcp/tunnels")?;
        (list["tunnels"][0]["connections_total"].as_u64()? >= 120).then_some(())
    });
}

#[test]
fn postgresql_with_psql_and_pgbench() {
    let Some(programs) = postgresql() else {
        return println!("skipped: PostgreSQL's server, psql or pgbench is not installed");
    };
    let is_root = nix::unistd::getuid().is_root();
    if is_root && !require(&[Need::OtherUsers]) {
        return;
    }
    let fixture = Fixture::new();
    let data = fixture.path("postgresql");
    let owner = nix::unistd::User::from_name("postgres").ok().flatten();
    let Some(owner) = owner.or_else(|| nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten())
    else {
        return println!("skipped: there is no user to run PostgreSQL as");
    };
    if is_root {
        chown(&data, Some(owner.uid.as_raw()), Some(owner.gid.as_raw())).unwrap();
    }
    // The server refuses to run as root.
    let program = |name: &str| {
        let mut command = Command::new(programs.join(name));
        if is_root {
            command.uid(owner.uid.as_raw()).gid(owner.gid.as_raw());
        }
        command.current_dir(&data).env("PGUSER", "postgres").env("PGDATABASE", "postgres");
        command
    };
    let cluster = data.join("cluster");
    let mut initialize = program("initdb");
    initialize.args(["--auth=trust", "--no-sync", "--username=postgres", "-D"]).arg(&cluster);
    run(&mut initialize);
    let target = address();
    let mut server = program("postgres");
    server.arg("-D").arg(&cluster).args(["-h", "127.0.0.1", "-p", port(&target), "-c", "fsync=off", "-k"]);
    let log = File::create(fixture.path("logs").join("postgresql")).unwrap();
    server.arg(&data).stdout(log.try_clone().unwrap()).stderr(log);
    let _server = Server::start(&mut server, &target);

    let entrance = fixture.tunnel(&target);
    let client = |name: &str, arguments: &[&str]| {
        run(program(name).args(["-h", "127.0.0.1", "-p", port(&entrance)]).args(arguments))
    };
    fixture.west.until("the server accepts queries", || {
        let mut command = program("psql");
        command.args(["-h", "127.0.0.1", "-p", port(&entrance), "-tAc", "select 1"]);
        command.output_in_time().status.success().then_some(())
    });
    client("pgbench", &["-i", "-q", "-s", "1"]);
    assert_eq!(client("psql", &["-tAc", "select count(*) from pgbench_accounts"]), "100000\n");
    let text = client("pgbench", &["-c", "8", "-t", "50"]);
    assert!(text.contains("transactions actually processed: 400/400"), "{text}");
}

/// The directory of PostgreSQL's binaries, if all of them are installed.
fn postgresql() -> Option<PathBuf> {
    let versions =
        fs::read_dir("/usr/lib/postgresql").ok()?.filter_map(|entry| Some(entry.ok()?.path().join("bin")));
    let is_complete = |directory: &PathBuf| {
        ["initdb", "postgres", "psql", "pgbench"].iter().all(|name| directory.join(name).exists())
    };
    versions.filter(is_complete).max()
}

#[test]
fn a_tunnel_survives_restarts_of_both_daemons() {
    if !require(&["python3", "curl"].map(Need::Program)) {
        return;
    }
    let fixture = Fixture::new();
    let (served, target) = (fixture.path("served"), address());
    fill(&served);
    let mut command = Command::new("python3");
    command.args(["-m", "http.server", "--bind", "127.0.0.1", port(&target)]).current_dir(&served);
    let _server = Server::start(command.stdout(Stdio::null()).stderr(Stdio::null()), &target);
    let entrance = fixture.tunnel(&target);
    let works = |node: &Node| {
        node.until("the tunnel works", || {
            let mut command = Command::new("curl");
            command.args([
                "-sSf",
                "--max-time",
                "40",
                "-o",
                "/dev/null",
                &format!("http://{entrance}/3.bin"),
            ]);
            command.stderr(Stdio::null()).status().unwrap().success().then_some(())
        });
    };
    works(&fixture.west);
    for node in [&fixture.west, &fixture.east] {
        let (dataplane, control) = (node.dataplane(), node.control());
        process::kill(dataplane);
        node.until("another dataplane", || node.find("dwcp-dataplane").filter(|&pid| pid != dataplane));
        works(&fixture.west);
        process::kill(control);
        works(&fixture.west);
        node.until("another control", || node.find("dwcp-control").filter(|&pid| pid != control));
        works(&fixture.west);
    }
    let add =
        |target: &str| fixture.west.run(&["tunnel", "add", &entrance, &format!("east:{target}")]).code == 0;
    assert!(add(&target), "it is there already");
    assert!(!add(&address()), "the address is taken by the tunnel itself");
    fixture.west.ok(&["tunnel", "remove", &entrance]);
    fixture.west.until("it listens no more", || TcpStream::connect(&entrance).is_err().then_some(()));
}
