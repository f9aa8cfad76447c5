//! Hosts on which a page's commands run unchanged. Each has its own namespaces, systemd, sshd and the packaged units.
//! Its root is an overlay of this machine's files that keeps changes in memory, and its network reaches only the test's
//! other hosts.
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use dwcp_testkit::{
    Finished, Host, Need, Node, OutputInTime as _, Permits, Process, TIMEOUT, Wait, process, require,
};
use tempfile::TempDir;

use crate::recipes::{is_installed, repository};

pub(crate) struct Container {
    pub(crate) name: &'static str,
    /// The process ID of its systemd.
    init: u32,
    supervisor: Process,
    _directory: TempDir,
    _permits: Permits,
}

impl Container {
    /// Boots hosts that know each other as `NAME` and `NAME.example.net`, and accept each other's ssh logins. Returns
    /// `None`, after printing the reason, if this machine cannot run them.
    pub(crate) fn boot<const N: usize>(names: [&'static str; N]) -> Option<[Self; N]> {
        if !require(&[Need::Mounts, Need::NetworkNamespaces]) {
            return None;
        }
        if !["systemctl", "sshd", "curl", "python3"].into_iter().all(is_installed) {
            return None;
        }
        let _reserved = Permits::reserve(N * Node::DAEMONS);
        let hosts = names.map(Self::start);
        let first = &hosts[0];
        first.ok("ip link add lan type bridge");
        for host in &hosts[1..] {
            first.connect(host.name, host, "lan");
            first.ok(&format!("ip link set {} master lan", host.name));
        }
        // One key serves for all hosts and users.
        let key = first.ok("ssh-keygen -q -t ed25519 -N '' -f key; cat key");
        let entry = |(name, number)| format!("10.0.0.{number} {name} {name}.example.net\n");
        let entries: String = names.iter().zip(1..).map(entry).collect();
        for (host, number) in hosts.iter().zip(1..) {
            host.wait_for("test -S /run/systemd/private");
            host.ok(&format!("key='{key}' entries='{entries}' address=10.0.0.{number}\n{JOIN_NETWORK}"));
        }
        Some(hosts)
    }

    fn start(name: &'static str) -> Self {
        let permits = Permits::take(Node::DAEMONS);
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("boot"), [MOUNT_ROOT, INSTALL, START_SYSTEMD].concat()).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", SUPERVISE]).current_dir(directory.path());
        command.env_clear().env("PATH", PATH).env("name", name);
        command.env("programs", Host::default().programs).env("repository", repository());
        let mut supervisor = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        let line = BufReader::new(supervisor.stdout.take().unwrap()).lines().next();
        assert!(line.is_some(), "{name} does not boot");
        // The supervisor's child is unshare(1), whose child becomes systemd.
        let init = process::family(supervisor.id())[2];
        Self { name, init, supervisor, _directory: directory, _permits: permits }
    }

    /// Runs a script as root, until its first failure.
    pub(crate) fn run(&self, script: &str) -> Finished {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init.to_string(), "bash", "-ec", &format!("cd\n{script}")]);
        let output = command.env_clear().env("PATH", PATH).env("HOME", "/root").output_in_time();
        Finished {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a script that must succeed, and returns its standard output without the final newline.
    #[track_caller]
    pub(crate) fn ok(&self, script: &str) -> String {
        let finished = self.run(&format!("set -x\n{script}"));
        assert_eq!(finished.code, 0, "{}: {}", self.name, finished.output());
        finished.stdout.trim_end().to_owned()
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(crate) fn wait_for(&self, script: &str) {
        POLL.until(&format!("{}: {script}", self.name), || {
            let finished = self.run(script);
            (finished.code == 0).then_some(()).ok_or(finished.output())
        });
    }

    /// The names, metadata and checksums of a tree, to compare trees without DWCP.
    pub(crate) fn listing(&self, directory: &str) -> String {
        self.ok(&format!(
            r"cd {directory}; find . -printf '%p %M %U:%G %Ts %l\n' -type f -exec cksum {{}} + | sort"
        ))
    }

    /// Joins two hosts with a veth pair.
    pub(crate) fn connect(&self, interface: &str, other: &Self, other_interface: &str) {
        let arguments = format!(
            "link add name {interface} netns {} type veth peer name {other_interface} netns {}",
            self.init, other.init
        );
        let output = Command::new("ip").args(arguments.split(' ')).output_in_time();
        assert!(output.status.success(), "{output:?}");
        self.ok(&format!("ip link set dev {interface} up"));
        other.ok(&format!("ip link set dev {other_interface} up"));
    }

    /// Starts the service on both hosts, and lets this one dial `other` and use its export `backups`.
    pub(crate) fn add_peer(&self, other: &Self) {
        let start = "systemctl start dwcp; dwcp identity";
        let identity = self.ok(start);
        let other_identity = other.ok(start);
        other.ok(&format!(
            "dwcp peers add {0} {identity}
             install -d -o dwcp /srv/backups
             dwcp exports add backups /srv/backups --access read-write --peer {0}",
            self.name
        ));
        self.ok(&format!("dwcp peers add {0} {0}.example.net:9000 {other_identity}", other.name));
    }

    /// Mounts a new btrfs file system. Check [`has_btrfs`] first.
    pub(crate) fn mount_btrfs(&self, directory: &str) {
        // The host's own `/dev` has no loop devices. The kernel frees the device with the mount namespace.
        self.ok(&format!(
            "image=$(mktemp); truncate -s 256M $image; mkfs.btrfs -q $image
             mount -t devtmpfs dev /dev; mount --mkdir -o loop $image {directory}; umount --lazy /dev"
        ));
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("The journal of {}:\n{}", self.name, self.run("journalctl -n 25 -o cat").output());
        }
        drop(self.supervisor.stdin.take());
        if let Err(error) = self.supervisor.exit_status() {
            eprintln!("{}: {error:#}", self.name);
        }
    }
}

/// Prints a skip message if the kernel or the tools lack btrfs.
pub(crate) fn has_btrfs() -> bool {
    dwcp_testkit::require(&[dwcp_testkit::Need::Btrfs])
}

/// Each poll starts processes, so the interval is longer than the default.
pub(crate) const POLL: Wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(200));
pub(crate) const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs the host in a new cgroup until standard input closes, so that even a killed test leaves no process behind.
const SUPERVISE: &str = r#"
mkdir cgroups; mount -t cgroup2 none cgroups
cgroup=$(mktemp -d cgroups/dwcp-recipe-XXXXXX); chmod 755 $cgroup
trap : INT TERM
(
    echo 0 > $cgroup/cgroup.procs
    exec unshare --cgroup --ipc --mount --net --pid --uts --fork --kill-child sh -e boot
) &
exec > /dev/null
read -r line || true
kill -KILL $! || true
until grep -q 'populated 0' $cgroup/cgroup.events; do sleep 0.05; done
find $cgroup -depth -type d -delete
"#;

/// The kernel's settings are read-only, and empty directories hide this machine's own data, keys and services.
const MOUNT_ROOT: &str = r#"
umask 022
mkdir layers new; mount -t tmpfs layers layers; mkdir layers/upper layers/work
mount -t overlay -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root new
cd new
mount -t proc proc proc; mount -o bind,ro proc/sys proc/sys
mount -t sysfs -o ro sys sys; mount -t cgroup2 none sys/fs/cgroup
for path in dev run tmp srv mnt root home usr/local/bin etc/ssh etc/systemd etc/dwcp var/lib var/log; do
    mount --mkdir -t tmpfs -o mode=755 empty $path
done
chmod 1777 tmp
cp -a /dev/full /dev/null /dev/random /dev/tty /dev/urandom /dev/zero dev
mount --mkdir -t devpts -o newinstance,ptmxmode=666 pts dev/pts; ln -s pts/ptmx dev/ptmx
"#;

/// Installs the programs under test and their units. The targets are empty, so nothing else starts. The watchdogs are
/// off because the machine may be busy.
const INSTALL: &str = r#"
for program in dwcp dwcp-control dwcp-dataplane; do
    touch usr/local/bin/$program; mount -o bind,ro "$programs/$program" usr/local/bin/$program
done
units=etc/systemd/system; mkdir $units
cp "$repository"/systemd/*.service "$repository"/systemd/*.socket /lib/systemd/system/systemd-journald.socket $units
sed -Ei 's,@(bin|libexec)@,/usr/local/bin,; /^WatchdogSec=/d' $units/*
printf '[Unit]\nDefaultDependencies=no\n[Service]\nExecStart=/lib/systemd/systemd-journald\nStandardOutput=null\n' \
    > $units/systemd-journald.service
printf '[Journal]\nReadKMsg=no\nAudit=\n' > etc/systemd/journald.conf
for target in sysinit basic sockets timers network-online; do
    printf '[Unit]\nWants=systemd-journald.socket\n' > $units/$target.target
done
systemd-sysusers --root="$PWD" - < "$repository/systemd/dwcp.sysusers" 2> /dev/null
echo '{dataplane: {workers: 1}, ebpf: {enabled: false}}' > etc/dwcp/config.yaml
"#;

/// The dropped capabilities would affect the whole machine. The line of output tells the test that the root is in place.
const START_SYSTEMD: &str = r#"
pivot_root . mnt; umount --lazy /mnt; mount --make-rshared /
echo $name > /etc/hostname; systemd-id128 new > /etc/machine-id
echo ready
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system:/run/systemd/transient SYSTEMD_GENERATOR_PATH=/none \
    setpriv --bounding-set=-sys_boot,-sys_module,-sys_rawio,-sys_time,-syslog,-audit_control,-audit_read \
    /lib/systemd/systemd --unit=basic.target --show-status=no > /dev/null
"#;

const JOIN_NETWORK: &str = r#"
ip address add $address/24 dev lan; ip link set lan up
printf '127.0.0.1 localhost\n%s' "$entries" > /etc/hosts
mkdir .ssh /run/sshd; echo "$key" > .ssh/id_ed25519; chmod 600 .ssh/id_ed25519
ssh-keygen -y -f .ssh/id_ed25519 > .ssh/authorized_keys
echo "* $(cat .ssh/authorized_keys)" > .ssh/known_hosts
printf 'HostKey /root/.ssh/id_ed25519\nKexAlgorithms curve25519-sha256\n' > /etc/ssh/sshd_config
systemd-run --unit=ssh --service-type=notify /usr/sbin/sshd -D
"#;
