//! Builds the image with buildah, and runs its commands as its user, under the default seccomp profile and in a private
//! network namespace.
use std::fs;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::{shell, tarball};

/// The image and its running containers. Dropping it removes them.
pub(super) struct Lab {
    directory: PathBuf,
    namespace: String,
    servers: Vec<Child>,
}

/// The mounts, variables and restrictions of one container.
#[derive(Default)]
pub(super) struct Container {
    pub(super) name: String,
    /// Options of `buildah run`.
    pub(super) options: Vec<String>,
    /// Options of setpriv(1).
    pub(super) restrictions: Vec<&'static str>,
    /// The group, if it is not the image's.
    pub(super) group: Option<u32>,
    /// A directory that replaces `/sys/fs/cgroup`.
    pub(super) cgroup: Option<PathBuf>,
    pub(super) is_read_only: bool,
}

impl Lab {
    pub(super) fn create() -> Result<Self> {
        let name = format!("dwcp-image-{}", std::process::id());
        let lab = Self { directory: std::env::temp_dir().join(&name), namespace: name, servers: Vec::new() };
        lab.build()?;
        let ip = |arguments: &[&str]| shell::run_quietly(Command::new("ip").args(arguments));
        ip(&["netns", "add", &lab.namespace])?;
        ip(&["-n", &lab.namespace, "link", "set", "lo", "up"])?;
        ip(&["-n", &lab.namespace, "address", "add", ADDRESS, "dev", "lo"])?;
        Ok(lab)
    }

    fn storage(&self) -> [String; 3] {
        let at = |option, name| format!("--{option}={}", self.directory.join(name).display());
        [at("root", "storage"), at("runroot", "runroot"), "--storage-driver=vfs".to_owned()]
    }

    fn buildah(&self, arguments: &[&str]) -> Command {
        let mut buildah = shell::command("buildah");
        buildah.args(self.storage()).args(arguments);
        buildah
    }

    /// The base image has only setpriv and the programs' shared libraries, so no registry is needed.
    fn build(&self) -> Result<()> {
        let context = tarball::stage(&shell::target().join("debug"), &self.directory)?;
        let base = self.directory.join("base");
        fs::create_dir_all(&base)?;
        let programs = ["dwcp", "dwcp-control", "dwcp-dataplane"].map(|name| context.join("bin").join(name));
        let listing = shell::run_quietly(Command::new("ldd").args(programs).arg(SETPRIV))?;
        let libraries =
            listing.split_whitespace().filter(|word| word.starts_with('/') && word.contains(".so"));
        for file in libraries.chain([SETPRIV]) {
            shell::run_quietly(Command::new("cp").args(["--parents", "--dereference", file]).arg(&base))?;
        }
        fs::write(base.join("Dockerfile"), "FROM scratch\nCOPY . /\n")?;
        let build = ["build", "--quiet", "--pull-never", "--isolation=chroot", "--format=docker"];
        shell::run_quietly(self.buildah(&build).arg("--tag=dwcp-base").arg(base))?;
        let options = ["--build-arg=PROGRAMS=prebuilt", "--build-arg=BASE=dwcp-base", "--tag=dwcp", "--file"];
        let file = shell::root().join("deployments/docker/dwcp-manager.Dockerfile");
        shell::run_quietly(self.buildah(&build).args(options).arg(file).arg(context))?;
        shell::run_quietly(&mut self.buildah(&["from", "--pull-never", "--name=pod", "dwcp"]))?;
        let user = ["inspect", "--format={{.Docker.Config.User}}", "pod"];
        ensure!(
            shell::run_quietly(&mut self.buildah(&user))?.trim() == format!("{USER}:{USER}"),
            "wrong user"
        );
        // buildah may mount the image's own volumes, which all containers would share, in place of each one's.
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

    /// The root file system of the containers.
    pub(super) fn root(&self) -> Result<PathBuf> {
        Ok(shell::run_quietly(&mut self.buildah(&["mount", "pod"]))?.trim().into())
    }

    /// The directory of a named volume, which is created for the image's user if it is missing.
    pub(super) fn volume(&self, name: &str) -> Result<PathBuf> {
        let path = self.directory.join("volumes").join(name);
        fs::create_dir_all(&path)?;
        chown(&path, Some(USER), Some(USER))?;
        Ok(path)
    }

    /// Starts `dwcp` as the container's main process.
    pub(super) fn start(&mut self, container: &Container, arguments: &[&str]) -> Result<()> {
        let mut command = self.in_network();
        // buildah cannot clean up on a read-only root and then fails, so only the servers, which are killed, get one.
        if container.is_read_only {
            command.args(["sh", "-c", READ_ONLY]).arg(self.root()?);
        }
        self.add_dwcp(&mut command, container);
        let log = fs::File::create(self.log_path(container))?;
        let server =
            command.args(arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.servers.push(server.context("start a container")?);
        Ok(())
    }

    /// The equivalent of `docker exec CONTAINER dwcp`.
    pub(super) fn exec(&self, container: &Container, arguments: &[&str]) -> Command {
        let mut command = self.in_network();
        self.add_dwcp(&mut command, container);
        shell::bounded(command.args(arguments), LIMIT)
    }

    /// Runs a command that must succeed.
    pub(super) fn dwcp(&self, container: &Container, arguments: &[&str]) -> Result<String> {
        shell::run_quietly(&mut self.exec(container, arguments)).with_context(|| {
            let log = self.log(container);
            format!("the node's log ends with:\n{}", Vec::from_iter(log.lines().rev().take(15)).join("\n"))
        })
    }

    /// The output of the container's main process.
    pub(super) fn log(&self, container: &Container) -> String {
        fs::read_to_string(self.log_path(container)).unwrap_or_default()
    }

    fn log_path(&self, container: &Container) -> PathBuf {
        self.directory.join(format!("{}.log", container.name))
    }

    fn in_network(&self) -> Command {
        let mut command = shell::command("ip");
        command.args(["netns", "exec", &self.namespace]);
        command
    }

    fn add_dwcp(&self, command: &mut Command, container: &Container) {
        // buildah ignores a volume below /sys, but passes on its own mounts there.
        if let Some(cgroup) = &container.cgroup {
            command.args(["sh", "-c", CGROUP]).arg(cgroup);
        }
        command
            .arg("buildah")
            .args(self.storage())
            .args(["run", "--isolation=chroot"])
            .args(&container.options);
        // If buildah changed the user, it would leave CAP_SETUID in the bounding set, which Docker does not.
        command.args(["--user=0:0", "pod", SETPRIV, "--clear-groups"]);
        command.arg(format!("--reuid={USER}")).arg(format!("--regid={}", container.group.unwrap_or(USER)));
        command.args(&container.restrictions).arg("/usr/local/bin/dwcp");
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

const USER: u32 = 10001;
/// The address of all containers in their private network namespace.
pub(super) const ADDRESS: &str = "192.0.2.1";
/// `ip netns exec` has made a private mount namespace.
const READ_ONLY: &str = "mount --bind -o ro \"$0\" \"$0\" && exec \"$@\"";
const CGROUP: &str = "mount --bind \"$0\" /sys/fs/cgroup && exec \"$@\"";
const SETPRIV: &str = "/usr/bin/setpriv";
pub(super) const NO_CAPABILITIES: &str = "--bounding-set=-all";
pub(super) const NO_NEW_PRIVILEGES: &str = "--no-new-privs";
const LIMIT: Duration = Duration::from_secs(150);
