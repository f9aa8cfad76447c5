//! CAP_BPF, CAP_NET_ADMIN and CAP_PERFMON are enough for an ordinary user to run the eBPF programs. Without them, a
//! one-line error lists all three.
use std::{env, fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use dwcp_abi::bpf::Class;
use dwcp_dataplane::bpf::{GuardMode, GuardPolicy, Programs};

use crate::bpf::{
    pacing::policy,
    support::{Pair, object_or_skip, options},
};

/// Passes the expected result to the child test below, which does nothing without it.
const EXPECTED: &str = "DWCP_TEST_RIGHTS";
const OBJECT: &str = "DWCP_TEST_OBJECT";

#[test]
fn three_capabilities_are_enough_and_needed() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("caps") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    // Use a directory that another user can read.
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let [program, copy] = ["tests", "object"].map(|name| folder.path().join(name));
    // Copy in a separate process. Otherwise another thread's child could inherit the write descriptor, and exec would
    // fail with ETXTBSY.
    for (from, to) in [(env::current_exe().unwrap(), &program), (object, &copy)] {
        assert!(Command::new("cp").arg(from).arg(to).status().unwrap().success());
    }
    for (expected, capabilities) in [("all", "-all,+bpf,+net_admin,+perfmon"), ("none", "-all")] {
        // `ip netns exec` would remount /sys and hide the cgroups.
        let ran = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", pair.near))
            .args(["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"])
            .args([format!("--inh-caps={capabilities}"), format!("--ambient-caps={capabilities}")])
            .arg(format!("--bounding-set={capabilities}"))
            .arg(&program)
            .args(["--exact", "bpf::capabilities::as_unprivileged_user", "--nocapture"])
            .env(EXPECTED, expected)
            .env(OBJECT, &copy)
            .output()
            .unwrap();
        let (output, errors) = (String::from_utf8_lossy(&ran.stdout), String::from_utf8_lossy(&ran.stderr));
        assert!(ran.status.success() && output.contains("1 passed"), "{capabilities}: {output}{errors}");
    }
}

#[test]
fn as_unprivileged_user() {
    let (Ok(expected), Some(object)) = (env::var(EXPECTED), env::var_os(OBJECT)) else { return };
    assert!(!nix::unistd::geteuid().is_root());
    let loaded = Programs::load(options(PathBuf::from(object), vec![(9000, Class::Bulk)]));
    if expected == "none" {
        let output = loaded.map(|_| ()).unwrap_err().to_string();
        assert!(
            output.contains("CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN") && output.lines().count() == 1,
            "{output}"
        );
        return;
    }
    let mut programs = loaded.unwrap();
    let mut wanted = policy(9001, 1_000_000);
    wanted.guard = GuardPolicy { mode: GuardMode::Forced, source_per_s: 8, total_per_s: 100 };
    programs.apply(&wanted).unwrap();
    let report = programs.report();
    assert!(programs.paces() && programs.guards(), "{}", report.text());
    assert_eq!(programs.interfaces().collect::<Vec<_>>(), ["v0"]);
    programs.flows(std::time::Instant::now()).unwrap();
}
