//! Runs `dwcp sync` and rsync on the same generated trees with the same options, and compares the files, the itemized
//! output and the exit code. `DWCP_SEEDS=FIRST..END` selects other seeds, and `DWCP_KEEP=1` keeps failed cases.
mod case;
mod outcome;
mod tree;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use case::Case;
use dwcp_testkit::{OutputInTime as _, Permits};
use nix::unistd::{getegid, geteuid};
use tempfile::TempDir;

/// The default number of seeds. They start at `DWCP_FIRST_SEED`.
const SEEDS: u64 = 60;
/// Cases mostly wait for processes and for the disk.
const THREADS: usize = 4;
const NOBODY: (u32, u32) = (65534, 65534);

/// A directory that every user may enter, with the programs and a remote shell that runs its command on this host.
fn install() -> TempDir {
    let (space, test) = (TempDir::new().unwrap(), std::env::current_exe().unwrap());
    for name in ["dwcp", "dwcp-control", "dwcp-dataplane"] {
        let (from, to) = (test.ancestors().nth(2).unwrap().join(name), space.path().join(name));
        assert!(from.exists(), "{} is missing: run `cargo build` first", from.display());
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop)).unwrap();
    }
    fs::write(space.path().join("shell"), "#!/bin/sh\nshift\nexec sh -c \"$*\"\n").unwrap();
    for path in [space.path(), &space.path().join("shell")] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    space
}

/// Runs a program on a fresh copy of the case. Returns the outcome and the error messages.
fn run(case: &Case, programs: &Path, program: &[&str], directory: &Path) -> (BTreeSet<String>, String) {
    case.write(directory);
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).args(&case.arguments).current_dir(directory).stdin(Stdio::null()).env_clear();
    command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
    command.env("RSYNC_RSH", programs.join("shell")).env("LC_ALL", "C.UTF-8");
    // The command must not ask a node that is installed on this host for its peers.
    command.env("DWCP_SOCKET", programs.join("no-node")).env("TMPDIR", std::env::temp_dir());
    if let Some((user, group)) = case.user.filter(|_| geteuid().is_root()) {
        command.uid(user).gid(group);
    }
    let output = command.output_in_time();
    (outcome::lines(case, &output, directory), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Prints the differences of one seed. Returns whether there are none.
fn agrees(seed: u64, programs: &Path) -> bool {
    let is_root = geteuid().is_root();
    let case = Case::generate(
        seed,
        if is_root { NOBODY } else { (geteuid().as_raw(), getegid().as_raw()) },
        is_root,
    );
    let mut space = TempDir::new().unwrap();
    fs::set_permissions(space.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let (expected, rsync_errors) = run(&case, programs, &["rsync"], &space.path().join("rsync"));
    let (found, errors) = run(&case, programs, &["dwcp", "sync"], &space.path().join("dwcp"));
    // rsync 3.5.0 cannot set the mode of a directory behind a link that -K keeps.
    let fails_behind_link = case.has("-K") && rsync_errors.contains("failed to set permissions on");
    // In a push, rsync 3.5.0 cannot create files in a temporary directory whose path begins with `..`.
    let fails_in_temp_dir = case.has("--temp-dir") && rsync_errors.contains("mkstemp");
    if expected == found || fails_behind_link || fails_in_temp_dir {
        return true;
    }
    let mut report = format!("seed {seed}, user {:?}: {:?}\n", case.user, case.arguments);
    if std::env::var_os("DWCP_KEEP").is_some() {
        case.write(&space.path().join("before"));
        space.disable_cleanup(true);
        report += &format!("  kept in {}\n", space.path().display());
    }
    report.extend(expected.difference(&found).map(|line| format!("  rsync: {line}\n")));
    report.extend(found.difference(&expected).map(|line| format!("  dwcp:  {line}\n")));
    report.extend(rsync_errors.lines().chain(errors.lines()).map(|line| format!("  stderr: {line}\n")));
    let end = seed + 1;
    println!("{report}  replay: DWCP_SEEDS={seed}..{end} cargo test -p dwcp-tests --test differential");
    false
}

#[test]
fn sync_does_what_rsync_does() {
    if Command::new("rsync").arg("--version").output().is_err() {
        return println!("skipped: rsync is not installed");
    }
    let first: u64 = std::env::var("DWCP_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let seeds = std::env::var("DWCP_SEEDS").map_or(first..first + SEEDS, |text| {
        let (first, end) = text.split_once("..").expect("DWCP_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let (programs, seeds, failed) = (install(), Mutex::new(seeds), Mutex::new(BTreeSet::new()));
    // Each command runs a dataplane at both ends.
    let _permits = Permits::take(2 * THREADS);
    let next = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let different: Vec<_> =
                    std::iter::from_fn(next).filter(|seed| !agrees(*seed, programs.path())).collect();
                failed.lock().unwrap().extend(different);
            });
        }
    });
    assert_eq!(failed.into_inner().unwrap(), BTreeSet::new(), "these seeds differ from rsync");
}
