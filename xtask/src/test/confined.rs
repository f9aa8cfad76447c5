//! Runs a command in the restricted settings in which people run the tests: a container, or an ordinary user's account.
//!
//! The command gets a private mount namespace from bubblewrap, and its identity from `setpriv`. Only `target/confined`
//! changes on the host; the logs of failed tests stay there. The settings reproduce missing rights, and are not sandboxes.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use dwcp_testkit::{NOBODY, Need, seccomp};

use super::suites::Suite;
use crate::shell;

/// A restricted setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    /// Root on one core, with Docker's default capabilities, devices, seccomp filter and 64 MiB of `/dev/shm`. Temporary
    /// files are on overlayfs.
    Container,
    /// The same without any capability, as with `docker run --cap-drop ALL`.
    NoCapabilities,
    /// The user `nobody`, with Debian's `PATH` for ordinary users.
    OrdinaryUser,
}

impl Setting {
    pub(super) const ALL: [Self; 3] = [Self::Container, Self::NoCapabilities, Self::OrdinaryUser];

    /// The reason why this machine cannot create the settings, if there is one.
    pub(super) fn unavailable() -> Option<String> {
        [Need::Mounts, Need::OtherUsers, Need::Program("bwrap")].into_iter().find_map(Need::unmet_reason)
    }

    /// A name for steps and files.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::NoCapabilities => "no-capabilities",
            Self::OrdinaryUser => "ordinary-user",
        }
    }

    /// A command that runs `command` in this setting, with its arguments, directory and variables. It first checks the
    /// confinement from inside, and fails if a restriction is missing. The result also works as a bare program with
    /// arguments, because the setting adds no variable or descriptor to it.
    ///
    /// # Errors
    /// The setting's files cannot be created.
    pub(super) fn wrap(self, command: &Command) -> Result<Command> {
        let directory = self.prepare().context("prepare target/confined")?;
        let mut wrapped = Command::new("unshare");
        wrapped.args(["--mount", "sh", "-ec", WITH_SCRATCH, "sh"]).arg(&directory);
        wrapped.arg(if self.is_container() { "overlay" } else { "bind" });
        if self.is_container() {
            wrapped.args(["taskset", "--cpu-list", &last_allowed_core()?]);
        }
        self.add_bubblewrap(&mut wrapped, &directory)?;
        self.add_identity(&mut wrapped);
        wrapped
            .args(["sh", "-c", &self.check_script(), "sh"])
            .arg(command.get_program())
            .args(command.get_args());
        if let Some(directory) = command.get_current_dir() {
            wrapped.current_dir(directory);
        }
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(name, value),
                None => wrapped.env_remove(name),
            };
        }
        Ok(wrapped)
    }

    /// Makes each suite run in this setting.
    ///
    /// # Errors
    /// As for [`Self::wrap`].
    pub(super) fn confine(self, mut suites: Vec<Suite>) -> Result<Vec<Suite>> {
        for suite in &mut suites {
            let wrapped = self.wrap(Command::new(&suite.program).args(&suite.arguments))?;
            suite.program = wrapped.get_program().into();
            suite.arguments = wrapped.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
        }
        Ok(suites)
    }

    fn is_container(self) -> bool {
        self != Self::OrdinaryUser
    }

    /// Creates the mount points and the setting's directory, and returns that directory.
    fn prepare(self) -> Result<PathBuf> {
        let target = shell::target();
        let directory = target.join("confined").join(self.name());
        let logs = directory.join("test-logs");
        let permits = directory.join("permits");
        for path in
            [&logs, &permits, &directory.join("scratch"), &target.join("tmp"), &target.join("test-logs")]
        {
            fs::create_dir_all(path)?;
        }
        fs::set_permissions(logs, Permissions::from_mode(0o1777))?;
        // Another command may be reading the filter, so it is replaced atomically.
        let filter = tempfile::NamedTempFile::new_in(&directory)?;
        fs::write(&filter, seccomp::container_filter())?;
        filter.persist(directory.join("filter"))?;
        Ok(directory)
    }

    fn add_bubblewrap(self, command: &mut Command, directory: &Path) -> Result<()> {
        let target = shell::target().canonicalize()?;
        let checkout = shell::root().canonicalize()?;
        command.args([
            "bwrap",
            "--dev-bind",
            "/",
            "/",
            "--unsetenv",
            "TMPDIR",
            "--unsetenv",
            "XDG_RUNTIME_DIR",
        ]);
        if self.is_container() {
            command.args(CONTAINER_OPTIONS.split_whitespace());
            command.arg("--bind").arg(directory.join("scratch/tmp")).arg("/tmp");
            // Each command has its own `/tmp`, but all share one core, so they must share the budget of daemons too.
            command.arg("--bind").arg(directory.join("permits")).arg("/tmp/dwcp-test-permits-0");
        } else {
            command.args(["--setenv", "PATH", "/usr/local/bin:/usr/bin:/bin"]);
            command.args(["--setenv", "HOME"]).arg(target.join("tmp"));
            // Git would otherwise refuse a checkout that belongs to another user.
            command.args([
                "--setenv",
                "GIT_CONFIG_COUNT",
                "1",
                "--setenv",
                "GIT_CONFIG_KEY_0",
                "safe.directory",
            ]);
            command.args(["--setenv", "GIT_CONFIG_VALUE_0"]).arg(&checkout);
        }
        keep_reachable(command, &[&checkout, &target])?;
        command.arg("--bind").arg(directory.join("scratch/target-tmp")).arg(target.join("tmp"));
        command.arg("--bind").arg(directory.join("test-logs")).arg(target.join("test-logs"));
        Ok(())
    }

    fn add_identity(self, command: &mut Command) {
        command.args(["setpriv", "--inh-caps=-all", "--ambient-caps=-all"]);
        match self {
            Self::Container => command.arg(format!("--bounding-set=-all,{DOCKER_CAPABILITIES}")),
            Self::NoCapabilities => command.arg("--bounding-set=-all"),
            Self::OrdinaryUser => {
                command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]).arg("--clear-groups")
            }
        };
    }

    /// A script that runs its arguments only if it finds itself in this setting.
    fn check_script(self) -> String {
        let user = if self.is_container() { 0 } else { NOBODY };
        let capabilities = if self == Self::Container { DOCKER_CAPABILITY_MASK } else { 0 };
        let container_checks = if self.is_container() { CONTAINER_CHECKS } else { "" };
        format!(
            r#"fail() {{ echo "the confinement is incomplete: $1" >&2; exit 1; }}
               test $(id -u) = {user} || fail 'the user differs'
               grep -q '^CapEff:.{capabilities:016x}' /proc/self/status || fail 'the capabilities differ'
               {container_checks}
               exec "$@""#
        )
    }
}

/// Keeps directories at their paths, which are compiled into the test binaries. They may be below the replaced `/tmp`, or
/// below a directory that only its owner may enter, such as `/root`. An empty tmpfs covers such a directory.
fn keep_reachable(bubblewrap: &mut Command, directories: &[&Path]) -> Result<()> {
    let is_closed = |path: &Path| path.metadata().is_ok_and(|found| found.permissions().mode() & 0o001 == 0);
    for closed in
        directories.iter().flat_map(|directory| directory.ancestors()).filter(|path| is_closed(path))
    {
        bubblewrap.arg("--tmpfs").arg(closed);
    }
    for &directory in directories {
        // Unlike `--bind`, this creates missing parents that every user may enter.
        bubblewrap.arg("--dir").arg(directory);
        if !is_closed(directory) {
            bubblewrap.arg("--bind").args([directory, directory]);
            continue;
        }
        // A bind mount of the directory itself would bring its mode back.
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            bubblewrap.arg("--bind-try").args([&path, &path]);
        }
    }
    Ok(())
}

/// A container's core need not be core 0, so the last one finds more faults than the first.
fn last_allowed_core() -> Result<String> {
    let status = fs::read_to_string("/proc/self/status").context("/proc/self/status")?;
    let cores = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let last = cores.and_then(|cores| cores.trim().rsplit([',', '-']).next());
    Ok(last.context("/proc/self/status lists no allowed cores")?.to_owned())
}

/// Runs a command with empty directories in `scratch`, and with the seccomp filter on descriptor 3.
const WITH_SCRATCH: &str = r#"
    directory=$1 kind=$2; shift 2
    layers=$(mktemp -d "$directory/layers.XXXXXX")
    trap 'rm -rf --one-file-system "$layers"' EXIT
    trap 'exit 1' INT TERM
    (
        cd "$layers"; mkdir lower upper work; mkdir -m 1777 upper/tmp upper/target-tmp
        case $kind in
            overlay) mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay ../scratch;;
            bind) mount --bind upper ../scratch;;
        esac
    )
    "$@" 3< "$directory/filter"
"#;

const CONTAINER_OPTIONS: &str = "--seccomp 3 --dev /dev --perms 1777 --size 67108864 --tmpfs /dev/shm
    --ro-bind /sys /sys --ro-bind /proc/sys /proc/sys";

/// A new user namespace needs no capability, so its refusal shows that the filter works.
const CONTAINER_CHECKS: &str = r#"
    grep -q '^Cpus_allowed_list:.[0-9]*$' /proc/self/status || fail 'several cores are allowed'
    for device in /dev/fuse /dev/net/tun /dev/loop-control; do test ! -e $device || fail "$device exists"; done
    grep -q '^Seccomp:.2' /proc/self/status || fail 'there is no seccomp filter'
    ! unshare --user true 2> /dev/null || fail 'unshare is permitted'
"#;

/// From moby, oci/caps/defaults.go.
const DOCKER_CAPABILITIES: &str = "+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,\
    +net_bind_service,+net_raw,+sys_chroot,+mknod,+audit_write,+setfcap";
const DOCKER_CAPABILITY_MASK: u64 = 0xa804_25fb;

#[cfg(test)]
mod tests {
    use super::*;

    const IS_INSIDE: &str = "DWCP_TEST_IS_CONFINED";

    /// The test runs itself in each setting, and there prints the needs that are met.
    #[test]
    fn probes_find_the_restrictions_of_each_setting() {
        if std::env::var_os(IS_INSIDE).is_some() {
            let mut needs = vec![Need::Mounts, Need::NetworkNamespaces, Need::Ebpf, Need::OtherUsers];
            needs.extend([Need::DeviceNodes, Need::PermissionChecks]);
            // For an ordinary user, these two depend on the machine.
            if shell::is_root() {
                needs.extend([Need::IoUring, Need::TwoCores]);
            }
            needs.retain(|need| need.is_met());
            for name in ["tmp", "test-logs"] {
                tempfile::tempfile_in(shell::target().join(name)).unwrap();
            }
            return println!("met: {needs:?}");
        }
        if let Some(reason) = Setting::unavailable() {
            return println!("skipped: {reason}");
        }
        let mut inner = Command::new(std::env::current_exe().unwrap());
        inner.args(["probes_find_the_restrictions_of_each_setting", "--show-output"]).env(IS_INSIDE, "1");
        for setting in Setting::ALL {
            let output = shell::run_quietly(&mut setting.wrap(&inner).unwrap()).unwrap();
            let expected = match setting {
                Setting::Container => "met: [OtherUsers, DeviceNodes]",
                Setting::NoCapabilities | Setting::OrdinaryUser => "met: [PermissionChecks]",
            };
            assert!(output.contains(expected), "{setting:?}: {output}");
        }
    }

    /// The test runs itself in a container, and there takes a permit that must be locked in the setting's directory.
    #[test]
    fn commands_in_a_container_share_the_budget_of_daemons() {
        if let Some(permits) = std::env::var_os(IS_INSIDE) {
            let _permit = dwcp_testkit::Permits::take(1);
            let mut files =
                fs::read_dir(permits).unwrap().map(|entry| fs::File::open(entry.unwrap().path()).unwrap());
            return println!("is locked: {}", files.any(|file| file.try_lock().is_err()));
        }
        if let Some(reason) = Setting::unavailable() {
            return println!("skipped: {reason}");
        }
        let permits = Setting::Container.prepare().unwrap().join("permits").canonicalize().unwrap();
        let mut inner = Command::new(std::env::current_exe().unwrap());
        inner
            .args(["commands_in_a_container_share_the_budget_of_daemons", "--show-output"])
            .env(IS_INSIDE, permits);
        let output = shell::run_quietly(&mut Setting::Container.wrap(&inner).unwrap()).unwrap();
        assert!(output.contains("is locked: true"), "{output}");
    }

    #[test]
    fn a_command_does_not_run_outside_its_setting() {
        // This process can be in at most one of the settings.
        let runs = |setting: &Setting| {
            shell::try_output(Command::new("sh").args(["-c", &setting.check_script(), "sh", "true"]))
                .is_some()
        };
        assert!(Setting::ALL.into_iter().filter(runs).count() <= 1);
    }
}
