//! Configures systemd to run one command as a service and then to shut down, and starts it as PID 1 of the virtual
//! machine.

/// The end of the virtual machine's init script, which switches to the overlay root and executes systemd.
pub(super) fn first() -> String {
    let own_folders = super::image::private_mounts();
    let units = units("/new", &SERIAL_PORTS);
    // `/.dockerenv` is removed because systemd would otherwise not mount /proc, /sys and cgroups.
    format!(
        "mount --move /dev /new/dev\n\
         {own_folders}\
         {units}\
         rm -f /new/.dockerenv\n\
         cp /command /new/command\n\
         /bin/busybox stty -F /new/dev/ttyS0 raw\n\
         exec switch_root /new /lib/systemd/systemd --unit=xtask.target --log-target=kmsg --show-status=no\n"
    )
}

/// How the command's service reports to the host.
pub(super) struct Output {
    /// Receives what the command prints.
    pub(super) file: &'static str,
    /// Shell commands that run before the command.
    pub(super) before: &'static str,
    /// Shell commands that report `$EXIT_STATUS` and shut the system down.
    pub(super) after: &'static str,
}

/// Reports the command's status on the status port, as the plain init script does.
const SERIAL_PORTS: Output = Output {
    file: "/dev/ttyS0",
    before: "echo booted > /dev/ttyS1",
    after: "echo \"exit $EXIT_STATUS\" > /dev/ttyS1; sync; systemctl poweroff -ff",
};

/// Script lines that make `xtask.target` run `/command` in the overlay at `root`, and start none of the host's services.
pub(super) fn units(root: &str, output: &Output) -> String {
    let masks: String = MASKED.iter().map(|unit| format!("ln -sf /dev/null $units/{unit}\n")).collect();
    let service = service(output);
    // Generators are disabled so that the host's fstab, init.d scripts and database clusters produce no units. A machine
    // ID tells systemd that this is not the first boot, so it does not enable units from presets.
    format!(
        "units={root}/etc/systemd/system\n\
         {masks}\
         rm -rf $units/multi-user.target.wants $units/sysinit.target.wants $units/timers.target.wants\n\
         generators={root}/etc/systemd/system-generators; mkdir -p $generators\n\
         for name in {root}/lib/systemd/system-generators/*; do ln -sf /dev/null $generators/${{name##*/}}; done\n\
         : > {root}/etc/fstab; echo 0123456789abcdef0123456789abcdef > {root}/etc/machine-id\n\
         cat > $units/xtask.service <<'END'\n{service}END\n\
         cat > $units/xtask.target <<'END'\n{TARGET_UNIT}END\n"
    )
}

fn service(Output { file, before, after }: &Output) -> String {
    format!(
        "[Unit]\n\
         Description=The command of this machine\n\
         After=basic.target\n\
         Requires=basic.target\n\
         [Service]\n\
         Type=oneshot\n\
         ExecStartPre=/bin/sh -c '{before}'\n\
         ExecStart=/bin/sh /command\n\
         StandardInput=null\n\
         StandardOutput=file:{file}\n\
         StandardError=inherit\n\
         TimeoutStartSec=infinity\n\
         LimitMEMLOCK=infinity\n\
         ExecStopPost=/bin/sh -c '{after}'\n"
    )
}

const TARGET_UNIT: &str = "\
[Unit]
Description=The command and what it needs
Requires=xtask.service
AllowIsolate=yes
";

/// Units that are slow under emulation or useless without devices, disks and a real-time clock.
const MASKED: &[&str] = &[
    "apparmor.service",
    "binfmt-support.service",
    "console-setup.service",
    "dev-hugepages.mount",
    "dev-mqueue.mount",
    "getty.target",
    "keyboard-setup.service",
    "kmod-static-nodes.service",
    "ldconfig.service",
    "modprobe@.service",
    "networking.service",
    "proc-sys-fs-binfmt_misc.automount",
    "sys-fs-fuse-connections.mount",
    "sys-kernel-config.mount",
    "sys-kernel-debug.mount",
    "sys-kernel-tracing.mount",
    "systemd-ask-password-console.path",
    "systemd-ask-password-wall.path",
    "systemd-binfmt.service",
    "systemd-boot-system-token.service",
    "systemd-firstboot.service",
    "systemd-hwdb-update.service",
    "systemd-journal-catalog-update.service",
    "systemd-journal-flush.service",
    "systemd-machine-id-commit.service",
    "systemd-modules-load.service",
    "systemd-pstore.service",
    "systemd-random-seed.service",
    "systemd-remount-fs.service",
    "systemd-sysctl.service",
    "systemd-sysusers.service",
    "systemd-timesyncd.service",
    "systemd-tmpfiles-setup-dev.service",
    "systemd-tmpfiles-setup.service",
    "systemd-udev-trigger.service",
    "systemd-udevd-control.socket",
    "systemd-udevd-kernel.socket",
    "systemd-udevd.service",
    "systemd-update-done.service",
    "systemd-update-utmp.service",
];
