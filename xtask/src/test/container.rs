//! Builds the container image from the binaries of the tests, and runs two pods' commands from its root file system:
//! as its user, without capabilities, on a read-only root and under the default seccomp profile. The nodes form a
//! cluster as the StatefulSet's do, and transfer a file.
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::tally::Tally;
use crate::{shell, tarball};

/// Runs the test.
///
/// # Errors
/// The image cannot be built, or its nodes do not work.
pub(super) fn image() -> Result<Tally> {
    if !shell::is_root() || shell::find("buildah").is_none() {
        return Ok(Tally::skipped("the container image needs root and buildah"));
    }
    let name = format!("dwcp-image-{}", std::process::id());
    let mut lab = Lab { directory: std::env::temp_dir().join(&name), namespace: name, servers: Vec::new() };
    lab.build()?;
    shell::run_quietly(Command::new("ip").args(["netns", "add", &lab.namespace]))?;
    shell::run_quietly(Command::new("ip").args(["-n", &lab.namespace, "link", "set", "lo", "up"]))?;
    shell::run_quietly(Command::new("ip").args([
        "-n",
        &lab.namespace,
        "address",
        "add",
        ADDRESS,
        "dev",
        "lo",
    ]))?;
    // The StatefulSet's Secret is any 32 random bytes.
    let key = lab.directory.join("etc/owner.key");
    fs::create_dir_all(lab.directory.join("etc"))?;
    shell::run_quietly(Command::new("openssl").args(["rand", "-hex", "-out"]).arg(key).arg("32"))?;
    let configuration = shell::root().join("deployments/kubernetes/base/config.yaml");
    fs::copy(configuration, lab.directory.join("etc/config.yaml"))?;
    for pod in 0..2 {
        lab.start(pod)?;
    }
    // A pod bootstraps at every start, so it must be repeatable.
    for pod in [0, 1, 0] {
        let key = "--owner-key=/etc/dwcp/owner.key";
        lab.dwcp(
            pod,
            &["cluster", "bootstrap", key, &format!("{ADDRESS}:6000"), &format!("{ADDRESS}:6001")],
        )?;
    }
    lab.dwcp(0, &["wait", "ready"])?;
    let log = fs::read_to_string(lab.volume(0, "log"))?;
    let uses_epoll = |line: &str| line.contains("io backend") && line.contains("epoll");
    ensure!(log.lines().any(uses_epoll), "the seccomp profile did not select epoll: {log}");
    lab.dwcp(1, &["wait", "ready"])?;
    lab.dwcp(0, &["send", "/usr/local/bin/dwcp", "dwcp-1:data/"])?;
    let sent = fs::read(lab.root()?.join("usr/local/bin/dwcp"))?;
    ensure!(fs::read(lab.directory.join("1/srv/dwcp"))? == sent, "the received file differs");
    Ok(Tally::passed())
}

struct Lab {
    directory: PathBuf,
    namespace: String,
    servers: Vec<Child>,
}

impl Lab {
    fn storage(&self) -> [String; 3] {
        let at = |option, name| format!("--{option}={}", self.directory.join(name).display());
        [at("root", "storage"), at("runroot", "runroot"), "--storage-driver=vfs".to_owned()]
    }

    fn buildah(&self, arguments: &[&str]) -> Command {
        let mut buildah = shell::command("buildah");
        buildah.args(self.storage()).args(arguments);
        buildah
    }

    /// The base image has only the programs' shared libraries, so no registry is needed.
    fn build(&self) -> Result<()> {
        let context = tarball::stage(&shell::target().join("debug"), &self.directory)?;
        let base = self.directory.join("base");
        fs::create_dir_all(&base)?;
        let programs = ["dwcp", "dwcp-control", "dwcp-dataplane"].map(|name| context.join("bin").join(name));
        let libraries = shell::run_quietly(Command::new("ldd").args(programs))?;
        for library in
            libraries.split_whitespace().filter(|word| word.starts_with('/') && word.contains(".so"))
        {
            shell::run_quietly(Command::new("cp").args(["--parents", "--dereference", library]).arg(&base))?;
        }
        fs::write(base.join("Dockerfile"), "FROM scratch\nCOPY . /\n")?;
        let build = ["build", "--quiet", "--pull-never", "--isolation=chroot", "--format=docker"];
        shell::run_quietly(self.buildah(&build).arg("--tag=dwcp-base").arg(base))?;
        let options = ["--build-arg=PROGRAMS=prebuilt", "--build-arg=BASE=dwcp-base", "--tag=dwcp", "--file"];
        let file = shell::root().join("deployments/docker/dwcp-manager.Dockerfile");
        shell::run_quietly(self.buildah(&build).args(options).arg(file).arg(context))?;
        shell::run_quietly(&mut self.buildah(&[
            "from",
            "--pull-never",
            "--cap-drop=all",
            "--name=pod",
            "dwcp",
        ]))?;
        let user = ["inspect", "--format={{.Docker.Config.User}}", "pod"];
        ensure!(
            shell::run_quietly(&mut self.buildah(&user))?.trim() == format!("{USER}:{USER}"),
            "wrong user"
        );
        // buildah may mount the image's own volumes, which both pods would share, in place of each pod's.
        shell::run_quietly(&mut self.buildah(&[
            "config",
            "--volume=/var/lib/dwcp-",
            "--volume=/srv/dwcp-",
            "pod",
        ]))?;
        // A container runtime creates the mount points before it makes the root read-only.
        let root = self.root()?;
        for directory in ["dev", "proc", "sys", "run", "etc/dwcp"] {
            fs::create_dir_all(root.join(directory))?;
        }
        for file in ["etc/hosts", "etc/hostname", "etc/resolv.conf"] {
            fs::write(root.join(file), "")?;
        }
        Ok(())
    }

    fn root(&self) -> Result<PathBuf> {
        Ok(shell::run_quietly(&mut self.buildah(&["mount", "pod"]))?.trim().into())
    }

    /// `dwcp` in a pod. The pods share a network namespace, so each has its own ports.
    fn command(&self, pod: u16, arguments: &[&str]) -> Result<Command> {
        let mut command = shell::command("ip");
        command.args(["netns", "exec", &self.namespace]);
        // buildah cannot clean up on a read-only root and then fails, so only the servers, which are killed, get one.
        if arguments == ["server"] {
            command.args(["sh", "-c", READ_ONLY]).arg(self.root()?);
        }
        command.arg("buildah").args(self.storage()).args(["run", "--isolation=chroot"]);
        for (name, target) in VOLUMES {
            command.arg(format!("--volume={}:{target}", self.volume(pod, name).display()));
        }
        command.arg(format!("--volume={}:/etc/dwcp:ro", self.directory.join("etc").display()));
        for variable in [
            format!("NODE__NAME=dwcp-{pod}"),
            format!("CONSENSUS__ADDRESS={ADDRESS}:{}", 6000 + pod),
            format!("CONSENSUS__LISTEN=[::]:{}", 6000 + pod),
            format!("API__LISTEN=[::]:{}", 8080 + pod),
            format!("PEER__LISTEN=[::]:{}", 9000 + pod),
            format!("MONITORING__METRICS_PORT={}", 9090 + pod),
        ] {
            command.arg(format!("--env=DWCP__{variable}"));
        }
        command.args(["pod", "/usr/local/bin/dwcp"]).args(arguments);
        Ok(command)
    }

    fn volume(&self, pod: u16, name: &str) -> PathBuf {
        self.directory.join(pod.to_string()).join(name)
    }

    fn start(&mut self, pod: u16) -> Result<()> {
        for (name, _) in VOLUMES {
            fs::create_dir_all(self.volume(pod, name))?;
            chown(self.volume(pod, name), Some(USER), Some(USER))?;
        }
        let log = fs::File::create(self.volume(pod, "log"))?;
        let mut server = self.command(pod, &["server"])?;
        let server = server.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.servers.push(server.context("start a container")?);
        Ok(())
    }

    fn dwcp(&self, pod: u16, arguments: &[&str]) -> Result<String> {
        let output = shell::run_quietly(&mut shell::bounded(&self.command(pod, arguments)?, LIMIT));
        output.with_context(|| log(&self.volume(pod, "log")))
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let pids = shell::try_output(Command::new("ip").args(["netns", "pids", &self.namespace]));
        shell::try_output(
            Command::new("kill").arg("-KILL").args(pids.unwrap_or_default().split_whitespace()),
        );
        for server in &mut self.servers {
            drop(server.kill().and_then(|()| server.wait()));
        }
        shell::try_output(Command::new("ip").args(["netns", "delete", &self.namespace]));
        drop(fs::remove_dir_all(&self.directory));
    }
}

fn log(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    format!("the node's log ends with:\n{}", Vec::from_iter(text.lines().rev().take(15)).join("\n"))
}

const USER: u32 = 10001;
/// The address of both pods in their private network namespace.
const ADDRESS: &str = "192.0.2.1";
const VOLUMES: [(&str, &str); 3] = [("run", "/run"), ("state", "/var/lib/dwcp"), ("srv", "/srv/dwcp")];
/// `ip netns exec` has made a private mount namespace.
const READ_ONLY: &str = "mount --bind -o ro \"$0\" \"$0\" && exec \"$@\"";
const LIMIT: Duration = Duration::from_secs(60);
