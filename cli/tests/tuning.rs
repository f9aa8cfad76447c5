//! Tests `dwcp tune` on real kernel parameters, in a separate network namespace so that the host is unaffected.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};

use dwcp_testkit::mount::{Mount, in_private_namespace};
use dwcp_testkit::{Need, require};

use crate::support::{Ran, run};

/// Removed when dropped.
struct Namespace(String);

impl Namespace {
    fn new() -> Self {
        let name = format!("dwcp-tune-{}", std::process::id());
        let made = Command::new("ip").args(["netns", "add", &name]).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        Self(name)
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Output {
        Command::new("ip").args(["netns", "exec", &self.0, program]).args(arguments).output().unwrap()
    }

    /// Parameters that belong to the namespace, as one text.
    fn parameters(&self) -> String {
        let names = ["tcp_rmem", "tcp_wmem", "tcp_slow_start_after_idle", "tcp_congestion_control"];
        let paths = names.map(|name| format!("/proc/sys/net/ipv4/{name}"));
        let output = self.run("cat", &paths.each_ref().map(String::as_str));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(Command::new("ip").args(["netns", "delete", &self.0]).output());
    }
}

#[test]
fn real_parameters_are_set_and_put_back() {
    if !require(&[Need::Mounts, Need::NetworkNamespaces]) {
        return;
    }
    let namespace = Namespace::new();
    // Host-wide parameters are hidden under a private tmpfs.
    let state = tempfile::tempdir().unwrap();
    let state = state.path().to_str().unwrap();
    let script = format!(
        "mount -t tmpfs none /proc/sys/net/core 2>/dev/null; exec '{}' tune --only sysctl --state-dir '{state}' \"$@\"",
        env!("CARGO_BIN_EXE_dwcp")
    );
    let tune = |what: &str| namespace.run("unshare", &["-m", "sh", "-c", &script, "sh", what]);
    // A new namespace inherits its creator's values, which may already be tuned.
    let small = "echo '4096 131072 6291456' > /proc/sys/net/ipv4/tcp_rmem";
    assert!(namespace.run("sh", &["-c", small]).status.success());
    let before = namespace.parameters();
    let planned = String::from_utf8(tune("--plan").stdout).unwrap();
    assert!(planned.contains("net.ipv4.tcp_rmem") && !planned.contains("net.core"), "{planned}");
    assert_eq!(namespace.parameters(), before, "a plan changes nothing");
    let applied = tune("--apply");
    assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stdout));
    let after = namespace.parameters();
    assert!(after != before && after.contains("33554432"), "{after}");
    assert_eq!(String::from_utf8(tune("--plan").stdout).unwrap().lines().last(), Some("nothing to do"));
    let reverted = tune("--revert");
    assert!(reverted.status.success(), "{}", String::from_utf8_lossy(&reverted.stdout));
    assert_eq!(namespace.parameters(), before);
    assert!(!Path::new(state).join("tune.json").exists());
}

/// A fake tc, systemctl and zcat that behave like the real ones: a deleted qdisc is replaced by the current default,
/// and CPU sets are printed as ranges.
const TOOLS: &str = r#"#!/bin/sh
cd "$TOOLS_STATE" || exit 1
case "${0##*/} $*" in
  'tc -j qdisc show dev eth9') cat discipline;;
  'tc qdisc replace dev eth9 root fq') echo '[{"kind":"fq","handle":"8001:","root":true}]' > discipline;;
  'tc qdisc delete dev eth9 root')
    echo "[{\"kind\":\"$(cat /proc/sys/net/core/default_qdisc)\",\"handle\":\"0:\",\"root\":true}]" > discipline;;
  'systemctl show --property=AllowedCPUs --value '*) sed 's/^0 1 2$/0-2/' "cores-$4" 2>/dev/null || echo;;
  'systemctl set-property --runtime '*) echo "${4#AllowedCPUs=}" > "cores-$3";;
  'zcat /proc/config.gz') echo CONFIG_NET_SCH_FQ=m;;
  *) echo "${0##*/} does not know: $*" >&2; exit 1;;
esac
"#;

/// A fake machine with four cores, systemd and the interface `eth9`. The directory holds [`TOOLS`] and their state.
struct Machine(tempfile::TempDir);

/// The settings of a [`Machine`] that `dwcp tune` changes.
#[derive(Debug, PartialEq, Eq)]
struct Settings {
    interface_qdisc: serde_json::Value,
    default_qdisc: String,
    /// The cores of each unit that is restricted to some.
    allowed_cores: Vec<String>,
}

impl Machine {
    /// Covers the host's settings with mounts, so the caller must be in a private mount namespace.
    fn new() -> Self {
        for hidden in ["/proc/sys/net", "/lib/modules", "/run"].map(Path::new) {
            if hidden.exists() {
                Mount::tmpfs(hidden.into(), "").keep();
            }
        }
        fs::create_dir("/proc/sys/net/core").unwrap();
        fs::write(DEFAULT_QDISC, "pfifo_fast\n").unwrap();
        fs::create_dir_all("/run/systemd/system").unwrap();
        fs::write("/run/online", "0-3\n").unwrap();
        Mount::bind(Path::new("/run/online"), "/sys/devices/system/cpu/online".into()).keep();

        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        for tool in ["tc", "systemctl", "zcat"] {
            fs::write(path(tool), TOOLS).unwrap();
            fs::set_permissions(path(tool), fs::Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(path("discipline"), r#"[{"kind":"pfifo_fast","handle":"0:","root":true}]"#).unwrap();
        fs::write(path("config.yaml"), "dataplane:\n  cores: [3]\n").unwrap();
        Self(directory)
    }

    /// Runs `dwcp tune`, asserts that it succeeds, and returns its output.
    fn tune(&self, action: &str) -> String {
        let state = self.0.path();
        let mut command = Command::new(env!("CARGO_BIN_EXE_dwcp"));
        command.args(["tune", action, "--interface", "eth9", "--only", "sysctl,fq,cpus"]);
        command.arg("--config").arg(state.join("config.yaml")).arg("--state-dir").arg(state);
        command.env("PATH", format!("{}:{}", state.display(), std::env::var("PATH").unwrap()));
        let output = command.env("TOOLS_STATE", state).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn settings(&self) -> Settings {
        let read = |path: &Path| fs::read_to_string(path).unwrap().trim().to_owned();
        let files = fs::read_dir(&self.0).unwrap().map(Result::unwrap);
        let units = files.filter(|file| file.file_name().to_string_lossy().starts_with("cores-"));
        Settings {
            interface_qdisc: read(&self.0.path().join("discipline")).parse().unwrap(),
            default_qdisc: read(Path::new(DEFAULT_QDISC)),
            allowed_cores: units.map(|unit| read(&unit.path())).filter(|cores| !cores.is_empty()).collect(),
        }
    }
}

const DEFAULT_QDISC: &str = "/proc/sys/net/core/default_qdisc";

#[test]
fn reverting_restores_the_qdiscs_and_the_allowed_cores() {
    if !require(&[Need::Mounts, Need::NetworkNamespaces]) {
        return;
    }
    in_private_namespace(|| {
        let machine = Machine::new();
        let before = machine.settings();

        machine.tune("--apply");
        let tuned = machine.settings();
        assert_eq!(tuned.interface_qdisc[0]["kind"], "fq");
        assert_eq!(tuned.default_qdisc, "fq");
        assert_eq!(tuned.allowed_cores, ["0 1 2"; 3], "three units leave core 3 to the dataplane");
        let plan = machine.tune("--plan");
        assert!(plan.ends_with("nothing to do\n"), "{plan}");

        let reverted = machine.tune("--revert");
        assert!(reverted.ends_with("5 steps reverted\n") && !reverted.contains("REFUSED"), "{reverted}");
        assert_eq!(machine.settings(), before);
    });
}

#[test]
fn a_plan_needs_no_daemon_and_says_what_it_is() {
    let ran = run(&["tune", "--json", "--only", "xps"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!((&document["schema"], &document["done"]), (&"dwcp.tune/1".into(), &"planned".into()));
}

/// An unprivileged user who can run the command but cannot read the configuration.
struct OtherUser(tempfile::TempDir);

impl OtherUser {
    fn new() -> Option<Self> {
        if !require(&[Need::OtherUsers]) {
            return None;
        }
        // Copy the command, because other users may not be able to access the build directory.
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let copy = directory.path().join("dwcp");
        // Let `cp` make the copy. If this process wrote it, a child forked by another thread could inherit the open
        // file, and executing it would fail with ETXTBSY.
        let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_dwcp")).arg(&copy).status().unwrap();
        assert!(copied.success());
        let etc = directory.path().join("etc");
        fs::create_dir(&etc).unwrap();
        fs::write(etc.join("config.yaml"), "").unwrap();
        for (path, mode) in [(directory.path(), 0o755), (etc.as_path(), 0o700)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        Some(Self(directory))
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        let path = |name: &str| self.0.path().join(name);
        let mut command = Command::new(path("dwcp"));
        command.env("DWCP_CONFIG", path("etc/config.yaml")).env("DWCP_SOCKET", path("none.sock"));
        command.env("DWCP_STATE_DIR", path("state"));
        Ran::of(command.args(arguments).uid(65534).gid(65534))
    }
}

#[test]
fn apply_without_root_suggests_sudo() {
    let Some(user) = OtherUser::new() else { return };
    let ran = user.run(&["tune", "--apply"]);
    assert_eq!(ran.code, 7);
    let output = ran.stderr;
    assert!(output.starts_with("dwcp: only root may tune the host\n") && output.contains("sudo"), "{output}");
}

#[test]
fn planning_works_with_an_unreadable_configuration() {
    let Some(user) = OtherUser::new() else { return };
    let planned = user.run(&["tune", "--plan", "--only", "xps"]);
    assert_eq!(planned.code, 0, "{}", planned.stderr);
    assert!(planned.stdout.contains("note: you may not read the configuration"), "{}", planned.stdout);
    let looked = user.run(&["--json", "doctor"]).stdout;
    let report: serde_json::Value = serde_json::from_str(&looked).unwrap();
    let config = report["checks"].as_array().unwrap().iter().find(|check| check["id"] == "config");
    assert_eq!(config.unwrap()["verdict"], "warn", "{looked}");
    // A user's own node needs its own configuration file.
    let server = user.run(&["server"]);
    assert!(server.code == 78 && server.stderr.contains("--config"), "{}", server.stderr);
}
