//! One host with libvirt and sshd. It has its own mounts, processes and host name, so dropping it ends all its guests.
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::{Log, Process, Wait, process};

/// A running host.
pub struct Hypervisor {
    /// Its host name.
    pub name: String,
    directory: PathBuf,
    init: u32,
    log: Log,
    _process: Process,
}

/// How libvirt confines QEMU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confinement {
    /// Only by its user.
    User,
    /// Also by Debian's AppArmor profiles. They are loaded into the kernel, so use this only in a virtual machine.
    AppArmor,
}

impl Hypervisor {
    /// The directory of the guests' disks on every host.
    pub const IMAGES: &str = "/var/lib/libvirt/images";

    /// Starts a host in the network namespace of the calling thread. The hosts that share `site` can log in to each other
    /// by the names in `hosts`, and run the `dwcp` in `programs`. A host that is started again keeps its files.
    pub fn start(
        site: &Path,
        name: &str,
        hosts: &[(&str, IpAddr)],
        programs: &Path,
        confinement: Confinement,
    ) -> Result<Self> {
        let directory = site.join(name);
        fs::create_dir_all(&directory)?;
        let key = site.join("key");
        if !key.exists() {
            ensure!(
                Command::new("ssh-keygen")
                    .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                    .arg(&key)
                    .status()?
                    .success()
            );
        }
        let names: String = hosts.iter().map(|(name, address)| format!("{address} {name}\n")).collect();
        fs::write(directory.join("hosts"), format!("127.0.0.1 localhost\n{names}"))?;
        let log = Log::open(name, &directory.join("host.log"))?;
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "--uts",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-ec",
            BOOT,
        ]);
        command.current_dir(&directory).env("name", name).env("key", &key).env("programs", programs);
        command.env("driver", if confinement == Confinement::AppArmor { "apparmor" } else { "none" });
        command.env("tree", super::unpacked("guests")).env("PATH", PATH);
        let running = Process::spawn(log.capture(command.stdin(Stdio::null()))?)?;
        let init =
            crate::try_until("the host has its first process", || process::children(running.id()).pop())?;
        let host = Self { name: name.to_owned(), directory, init, log, _process: running };
        let is_up = || {
            Path::new(&format!("/proc/{init}/root/run/dwcp-test-host")).exists()
                && host.run(&["virsh", "list"]).is_ok()
        };
        Wait::up_to(Duration::from_secs(600))
            .try_until("libvirt answers", || is_up() || !process::is_running(init))?;
        ensure!(process::is_running(init), "{name} has not started: {}", host.log.text());
        Ok(host)
    }

    /// A command that runs on this host. The process is a child of the one that is spawned.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--uts", "--pid", "--net", "--target", &self.init.to_string()]).args(words);
        command
            .env_clear()
            .env("PATH", PATH)
            .env("HOME", "/var/lib/home")
            .env("LIBVIRT_DEFAULT_URI", "qemu:///system");
        command.stdin(Stdio::null());
        command
    }

    /// Runs a command to its end, whatever its exit status.
    pub fn output(&self, words: &[&str]) -> Result<Output> {
        self.command(words).output().with_context(|| format!("cannot run {words:?}"))
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        let output = self.output(words)?;
        ensure!(
            output.status.success(),
            "{}: {words:?}: {}: {}",
            self.name,
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The place of one of the host's paths under `/var`, for the caller.
    pub fn path(&self, path: &str) -> PathBuf {
        self.directory.join(path.trim_start_matches('/'))
    }

    /// The guest's state as `virsh` prints it, or `None` if libvirt does not know it.
    pub fn state(&self, guest: &str) -> Option<String> {
        self.run(&["virsh", "domstate", guest]).ok().map(|state| state.trim().to_owned())
    }

    /// The working files, stage files and sockets of `dwcp vm`, one on each line.
    pub fn leftovers(&self) -> Result<String> {
        self.run(&[
            "find",
            "/var/lib",
            "/run/libvirt",
            "-name",
            "*.dwcp-*",
            "-o",
            "-path",
            "/run/libvirt/dwcp/*",
        ])
    }
}

impl Drop for Hypervisor {
    /// Only QEMU's own log says why a guest has died.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let ends = self.run(&["sh", "-c", "tail -v -n 8 /var/log/libvirt/qemu/*.log"]);
            eprintln!("QEMU on {}:\n{}", self.name, ends.unwrap_or_default());
        }
    }
}

const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The last mounts may hide the directory that contains the others, so all sources are mounted or copied before them.
const BOOT: &str = r#"
hostname $name
mkdir -p var/lib/libvirt/images var/lib/home var/log/libvirt var/cache libvirt/qemu
chmod 755 var var/lib var/lib/libvirt var/lib/libvirt/images var/log var/cache
{ grep -v '^libvirt-qemu:' /etc/passwd; echo libvirt-qemu:x:64055:64055::/:/bin/false; } > passwd
{ grep -v '^libvirt-qemu:' /etc/group; echo libvirt-qemu:x:64055:; } > group
cat > libvirt/qemu.conf <<END
security_driver = "$driver"
stdio_handler = "file"
namespaces = []
cgroup_controllers = []
END
printf 'auth_unix_rw = "none"\nauth_unix_ro = "none"\nunix_sock_rw_perms = "0700"\n' > libvirt/libvirtd.conf
printf 'IdentityFile /run/key\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel error\nBatchMode yes\n' > ssh_config
if [ $driver = apparmor ]; then
    cp -r $tree/etc/apparmor* /etc/
    cp -r $tree/usr/share/apparmor* /usr/share/
    cp $tree/sbin/apparmor_parser /sbin/
    mkdir -p /etc/apparmor.d/local/abstractions
    touch /etc/apparmor.d/local/abstractions/libvirt-qemu /etc/apparmor.d/local/usr.sbin.libvirtd /etc/apparmor.d/local/usr.lib.libvirt.virt-aa-helper
    grep -q securityfs /proc/mounts || mount -t securityfs none /sys/kernel/security
    apparmor_parser -rK /etc/apparmor.d/usr.sbin.libvirtd /etc/apparmor.d/usr.lib.libvirt.virt-aa-helper
fi
mount -t tmpfs -o mode=755 run /run
cp -p $key /run/key
cp $key.pub /run/key.pub
mkdir /run/sshd
# The guests are emulated. If only root may open /dev/kvm, libvirt probes QEMU again for every request.
install -m 0 /dev/null /run/no-kvm
[ ! -e /dev/kvm ] || mount --bind /run/no-kvm /dev/kvm
mount --bind $programs /usr/local/bin
for file in passwd group hosts libvirt; do mount --bind $file /etc/$file; done
mount --bind ssh_config /etc/ssh/ssh_config
for part in log cache lib; do mount --no-canonicalize --bind var/$part /var/$part; done
/usr/sbin/sshd -e -f /dev/null -h /run/key -o AuthorizedKeysFile=/run/key.pub -o StrictModes=no -o PidFile=none \
    -o SetEnv=HOME=/var/lib/home
# libvirt drops its notes on the owners of files if they are from before a reboot, but this kernel keeps its boot time.
find /var/lib -type f -exec setfattr -x trusted.libvirt.security.timestamp_dac {} + 2> /dev/null || true
libvirtd --daemon
touch /run/dwcp-test-host
sleep infinity &
wait
"#;
