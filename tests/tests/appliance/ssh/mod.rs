//! `dwcp sync` with temporary nodes: through a real sshd, and between two local paths.
mod accounts;
mod callers;
mod causes;
mod delivery;
mod diff;
mod environment;
mod file_errors;
mod lanes;
mod local;
mod logins;
mod long_lists;
mod moves;
mod named_paths;
mod obstacles;
mod options;
mod output;
mod packet_loss;
mod passes;
mod paths;
mod previous_run;
mod privilege;
mod resources;
mod restrict;
mod resuming;
mod reuse;
mod rig;
mod room;
mod rule_files;
mod snapshots;
mod storage;
mod storage_concurrency;
mod troubled_hosts;
mod volumes;
mod watches;

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::Child;

use dwcp_testkit::data::write_file;
use dwcp_testkit::{OutputInTime as _, dwcp, until};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use nix::unistd::Pid;
use serde_json::Value;

use crate::appliance::assert_same;
use rig::{Rig, listening_ports, program};

const INSIDE_SSH: &str = "the data travels inside ssh";

/// Creates a directory with two small files and one incompressible file of `bytes`.
fn fill(directory: &Path, bytes: usize) {
    write_file(&directory.join("large.bin"), bytes as u64, 1).unwrap();
    fs::write(directory.join("a.log"), "a").unwrap();
    fs::write(directory.join(OsStr::from_bytes(b"\xff.log")), "b").unwrap();
}

/// Waits for a command that must fail, and returns its standard error.
fn errors_of(command: Child) -> String {
    let output = command.output_in_time();
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_push_and_a_pull_treat_paths_as_data() {
    let Some(rig) = Rig::new() else { return };
    let (source, name) = (rig.path("local/source"), "it's $(touch ran); \"x\"\n");
    fill(&source, 2_000_000);
    chown(source.join("a.log"), Some(1234), Some(5678)).unwrap();
    mknod(&rig.path("local/null"), SFlag::S_IFCHR, Mode::S_IRUSR, makedev(1, 3)).unwrap();
    let (_, errors) = rig.succeed(&["-a", "source", "null", &format!("root@far:{name}/")]);
    let copy = rig.path("home").join(name);
    assert_eq!(errors, "");
    assert_same(&source, &copy.join("source"));
    let log = copy.join("source/a.log").metadata().unwrap();
    assert_eq!((log.uid(), log.gid()), (1234, 5678));
    assert!(copy.join("null").metadata().unwrap().file_type().is_char_device());
    // The far end keeps its records below `.local`.
    let created = fs::read_dir(rig.path("home")).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(
        Vec::from_iter(created.filter(|other| other != ".local")),
        [name],
        "a shell has seen the path"
    );

    // The pull uses IPv6 if the kernel has it.
    let has_ipv6 = [(&rig.near, 1), (&rig.far, 2)]
        .iter()
        .all(|(end, host)| end.ip(&format!("address add fd79::{host}/64 dev wire nodad")).is_ok());
    let host = if has_ipv6 { "[fd79::2]" } else { "far" };
    symlink("nowhere", rig.path("home/link")).unwrap();
    let (_, errors) =
        rig.succeed(&["-a", &format!("{host}:~/it*/source/*.log"), &format!("{host}:link"), "pulled"]);
    assert_eq!(errors, "");
    assert_eq!(fs::read(rig.path("local/pulled").join(OsStr::from_bytes(b"\xff.log"))).unwrap(), b"b");
    assert_eq!(fs::read_link(rig.path("local/pulled/link")).unwrap(), Path::new("nowhere"));
    assert_eq!(fs::read_dir(rig.path("local/pulled")).unwrap().count(), 3);
    rig.await_nothing_left();
}

#[test]
fn data_travels_inside_ssh_if_the_port_is_filtered_or_behind_a_jump_host() {
    let Some(rig) = Rig::new() else { return };
    // Only a transfer that is still running after its first MiB gets the note.
    fill(&rig.path("local/source"), 4_000_000);
    // The far end's answers from unprivileged ports vanish, as behind a firewall that drops packets.
    rig.far.ip("rule add ipproto tcp sport 1024-65534 blackhole").unwrap();
    assert!(rig.succeed(&["-a", "--bwlimit=1500", "source/", "far:copy"]).1.contains(INSIDE_SSH));
    assert_same(&rig.path("local/source"), &rig.path("home/copy"));

    let talkative = format!("echo Welcome; {}", program());
    let arguments = ["-a", "--bwlimit=1500", "--remove-source-files", "hidden:copy/", "pulled"];
    let output = rig.spawn_with(&talkative, &arguments).output_in_time();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.contains(INSIDE_SSH), "{errors}");
    assert!(errors.contains("ignored text that the login printed: \"Welcome\""), "{errors}");
    assert_same(&rig.path("local/source"), &rig.path("local/pulled"));
    assert_eq!(fs::read_dir(rig.path("home/copy")).unwrap().count(), 0);
    rig.await_nothing_left();
}

#[test]
fn a_killed_command_or_a_lost_connection_leaves_only_a_file_that_the_next_run_resumes() {
    let Some(rig) = Rig::new() else { return };
    fill(&rig.path("local/source"), 24 << 20);
    let partial_bytes = || -> u64 {
        let written = |entry: fs::DirEntry| {
            // The file's blocks include preallocated space.
            let content = fs::read(entry.path()).unwrap_or_default();
            content.chunks(4096).filter(|page| *page != [0; 4096]).count() as u64 * 4096
        };
        let entries = fs::read_dir(rig.path("home/copy")).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name().as_bytes().ends_with(b".part")).map(written).sum()
    };
    let await_partial = |bytes: u64| until("data arrives", || partial_bytes() >= bytes);
    let slow = ["-a", "--bwlimit=2000", "source/", "far:copy"];

    let mut command = rig.spawn(&slow);
    await_partial(2 << 20);
    let mut ports = listening_ports(&rig.far);
    ports.retain(|&port| port != 22);
    assert_eq!(
        (listening_ports(&rig.near).len(), ports.len()),
        (0, 1),
        "only the far node's peer port is open"
    );
    command.kill().unwrap();
    command.wait().unwrap();
    // The next run removes the near node's directory.
    until("all processes have ended", || rig.processes().is_empty());

    // On a busy machine, the first run gets further before it is killed.
    let left_bytes = partial_bytes();
    let command = rig.spawn(&slow);
    await_partial(left_bytes + (3 << 20));
    let (ssh, _) = rig.processes().into_iter().find(|(_, line)| line.starts_with("ssh\0")).unwrap();
    kill(Pid::from_raw(ssh), Signal::SIGKILL).unwrap();
    let errors = errors_of(command);
    assert!(errors.contains("lost the connection to far"), "{errors}");
    rig.await_nothing_left();

    let (output, _) = rig.succeed(&["-a", "--delete-before", "--json", "source/", "far:copy"]);
    let result: Value = serde_json::from_str(&output).unwrap();
    assert!(result["transfer"]["counts"]["bytes_resumed"].as_u64() >= Some(2 << 20), "{result}");
    assert_same(&rig.path("local/source"), &rig.path("home/copy"));
}

#[test]
fn failures_to_start_name_their_cause() {
    let Some(rig) = Rig::new() else { return };
    fill(&rig.path("local/source"), 0);
    for (program, host, expected) in [
        (program().as_str(), "closed", "cannot log in to closed"),
        (program().as_str(), "ada@closed", "`ssh ada@closed true`"),
        ("no-such-dwcp", "far", "--dwcp-path"),
        ("echo This account is disabled; exit 1;", "far", "it printed: \"This account is disabled\""),
        (program().as_str(), "-oProxyCommand=false", "'-'"),
    ] {
        let errors = errors_of(rig.spawn_with(program, &["-a", "--", "source/", &format!("{host}:copy")]));
        assert!(errors.contains(expected), "{host}: {errors}");
    }
    rig.await_nothing_left();
}

#[test]
fn the_far_node_has_only_the_rights_of_its_user() {
    let Some(rig) = Rig::new() else { return };
    // The user may be unable to reach the build directory. The far end needs no other file.
    fs::hard_link(program(), rig.path("dwcp"))
        .or_else(|_| fs::copy(program(), rig.path("dwcp")).map(drop))
        .unwrap();
    fs::set_permissions(rig.path(""), Permissions::from_mode(0o755)).unwrap();
    chown(rig.path("tmp"), Some(65534), None).unwrap();
    fill(&rig.path("home/data"), 1_000_000);
    fs::set_permissions(rig.path("home/data/a.log"), Permissions::from_mode(0o600)).unwrap();
    let unprivileged =
        format!("setpriv --reuid 65534 --regid 65534 --clear-groups {}", rig.path("dwcp").display());
    let errors = errors_of(rig.spawn_with(&unprivileged, &["-a", "far:data/", "pulled"]));
    assert!(errors.contains("a.log"), "{errors}");
    assert!(rig.path("local/pulled/large.bin").exists() && !rig.path("local/pulled/a.log").exists());
    rig.await_nothing_left();
}

#[test]
fn two_local_paths_need_no_running_node() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fill(&path("source"), 2_000_000);
    fs::create_dir(path("tmp")).unwrap();
    let mut command = dwcp();
    command.args(["sync", "-a", "source/", "copy"]).current_dir(directory.path()).env("TMPDIR", path("tmp"));
    let output = command.output_in_time();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_same(&path("source"), &path("copy"));
    assert_eq!(fs::read_dir(path("tmp")).unwrap().count(), 0);
}
