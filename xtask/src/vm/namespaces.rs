//! Boots systemd on the host's kernel, as PID 1 of new namespaces, and runs a command as a service. The root is an overlay
//! of the host's files that keeps its changes in memory. It is a faster replacement for `vm --systemd`, and needs root.
use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};

use super::{
    image::{self, RunDirectory, quoted},
    systemd,
};
use crate::shell;

/// Runs the command and prints its output.
///
/// # Errors
/// The system does not boot, or the command fails.
pub(crate) fn run(command: &[String]) -> Result<()> {
    let directory = RunDirectory::new()?;
    let file = |name: &str| directory.path().join(name);
    let scripts =
        [("command", image::script(command, "")), ("enter", enter_script()), ("boot", boot_script())];
    for (name, text) in scripts {
        fs::write(file(name), text).with_context(|| file(name).display().to_string())?;
    }
    let mut unshare = shell::command("unshare");
    unshare.args(["--mount", "sh", "-e", "enter"]).current_dir(directory.path());
    let booted = shell::capture(&mut shell::bounded(&unshare, LIMIT))?;
    let read = |name| fs::read_to_string(file(name)).unwrap_or_default();
    print!("{}", read("output"));
    let status = read("status");
    ensure!(!status.is_empty(), "systemd did not start the command: {}", booted.text);
    ensure!(status.trim() == "exit 0", "the command ended with '{}' {}", status.trim(), booted.text);
    Ok(())
}

/// Runs the boot script in a new cgroup, which becomes the root of systemd's hierarchy, and removes that cgroup
/// afterwards. The trap keeps the shell alive for the removal if the timeout or the user ends the run.
fn enter_script() -> String {
    format!(
        "mkdir cgroups; mount -t cgroup2 none cgroups\n\
         cgroup=cgroups/dwcp-test-{}; mkdir $cgroup\n\
         trap : INT TERM\n\
         sh -ec 'echo $$ > \"$0/cgroup.procs\"; exec unshare {NAMESPACES} sh -e boot' $cgroup || true\n\
         echo 1 > $cgroup/cgroup.kill || true\n\
         until grep -q 'populated 0' $cgroup/cgroup.events; do sleep 0.1; done\n\
         find $cgroup -depth -type d -delete\n",
        std::process::id()
    )
}

/// Builds the root and executes systemd. As systemd's container interface asks, the kernel's settings are read-only and
/// `/dev` has no real devices, so the guest cannot reconfigure the host.
fn boot_script() -> String {
    let workspace = quoted(&shell::root().to_string_lossy());
    let target = quoted(&shell::target().to_string_lossy());
    let units = systemd::units("new", &COMMAND_OUTPUT);
    format!(
        "mkdir layers new; mount -t tmpfs layers layers; mkdir layers/upper layers/work\n\
         mount -t overlay -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root new\n\
         mount -t proc proc new/proc; mount -o bind,ro new/proc/sys new/proc/sys\n\
         mount -t sysfs -o ro sys new/sys; mount -t cgroup2 none new/sys/fs/cgroup\n\
         mount -t bpf bpf new/sys/fs/bpf\n\
         for name in dev run; do mount -t tmpfs -o mode=755 $name new/$name; done\n\
         mount -t tmpfs -o mode=1777 tmp new/tmp\n\
         for name in full null random tty urandom zero; do cp -a /dev/$name new/dev; done\n\
         mkdir new/dev/pts; mount -t devpts -o newinstance,ptmxmode=666 pts new/dev/pts; ln -s pts/ptmx new/dev/ptmx\n\
         for tree in {workspace} {target}; do mkdir -p \"new$tree\"; mount -o bind,ro \"$tree\" \"new$tree\"; done\n\
         for name in command output status; do touch $name new/$name; mount -o bind $name new/$name; done\n\
         {units}\
         cd new; mkdir host; pivot_root . host; umount --lazy /host; mount --make-rshared /\n\
         exec env -i container=xtask setpriv --bounding-set={DENIED} \
         /lib/systemd/systemd --unit=xtask.target --show-status=no\n"
    )
}

const COMMAND_OUTPUT: systemd::Output = systemd::Output {
    file: "/output",
    before: "true",
    after: "echo \"exit $EXIT_STATUS\" > /status; systemctl --force exit",
};
const NAMESPACES: &str = "--cgroup --ipc --mount --net --pid --uts --fork --kill-child";
/// These capabilities affect the whole host, whatever the namespace.
const DENIED: &str = "-sys_boot,-sys_module,-sys_rawio,-sys_time,-syslog,-audit_control,-audit_read";
const LIMIT: Duration = Duration::from_secs(900);
