//! The part of the init script that starts systemd as PID 1 of the virtual machine. The command runs as a service, and
//! the machine powers off when it exits.

/// Switches to the overlay root and executes systemd.
pub(super) fn first() -> String {
    let own_folders = super::image::private_mounts();
    let masks: String = MASKED.iter().map(|unit| format!("ln -sf /dev/null $units/{unit}\n")).collect();
    // `/.dockerenv` is removed because systemd would otherwise not mount /proc, /sys and cgroups. Generators are
    // disabled so that the host's fstab, init.d scripts and database clusters produce no units. A machine ID tells
    // systemd that this is not the first boot, so it does not enable units from presets.
    format!(
        "mount --move /dev /new/dev\n\
         {own_folders}\
         units=/new/etc/systemd/system\n\
         {masks}\
         rm -rf $units/multi-user.target.wants $units/sysinit.target.wants $units/timers.target.wants\n\
         generators=/new/etc/systemd/system-generators; mkdir -p $generators\n\
         for name in /new/lib/systemd/system-generators/*; do ln -sf /dev/null $generators/${{name##*/}}; done\n\
         rm -f /new/.dockerenv\n\
         : > /new/etc/fstab; echo 0123456789abcdef0123456789abcdef > /new/etc/machine-id\n\
         cp /command /new/command\n\
         cat > $units/xtask.service <<'END'\n{COMMAND_UNIT}END\n\
         cat > $units/xtask.target <<'END'\n{TARGET_UNIT}END\n\
         /bin/busybox stty -F /new/dev/ttyS0 raw\n\
         exec switch_root /new /lib/systemd/systemd --unit=xtask.target --log-target=kmsg --show-status=no\n"
    )
}

/// Reports the command's status on the status port, as the plain init script does.
const COMMAND_UNIT: &str = "\
[Unit]
Description=The command of this machine
After=basic.target
Requires=basic.target
[Service]
Type=oneshot
ExecStartPre=/bin/sh -c 'echo booted > /dev/ttyS1'
ExecStart=/bin/sh /command
StandardInput=null
StandardOutput=file:/dev/ttyS0
StandardError=inherit
TimeoutStartSec=infinity
LimitMEMLOCK=infinity
ExecStopPost=/bin/sh -c 'echo \"exit $EXIT_STATUS\" > /dev/ttyS1; sync; systemctl poweroff -ff'
";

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
