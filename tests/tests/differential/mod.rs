//! Runs `dwcp sync` and rsync on the same generated trees with the same options, and compares the files, the itemized
//! output and the exit code. `DWCP_SEEDS=FIRST..END` selects other seeds, and `DWCP_KEEP=1` keeps failed cases.
//! `DWCP_PROGRAM` names another `dwcp`. The test in [`faults`] crosses the destructive options with routes and faults,
//! and the tests in [`nights`] and [`watches`] run one job through a history of changes.
mod accounts;
mod case;
mod crossing;
mod faults;
mod host;
mod nights;
mod operands;
mod outcome;
mod run;
mod tree;
mod volumes;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Mutex;

use case::Case;
use dwcp_testkit::{Need, Permits, require};
use host::Trouble;
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs};
use nix::unistd::{getegid, geteuid};
use run::{Run, install};
use tempfile::TempDir;

/// The default number of seeds. They start at `DWCP_FIRST_SEED`.
const SEEDS: u64 = 60;
/// Cases mostly wait for processes and for the disk.
const THREADS: usize = 4;
const NOBODY: (u32, u32) = (65534, 65534);

/// Options and messages with which rsync 3.5.0 fails at a valid command.
const RSYNC_FAULTS: &[(&str, &str)] = &[
    // It cannot set the mode of a directory behind a link that it keeps.
    ("-K", "failed to set permissions on"),
    // In a pull, it rejects the excluded parent of a named path.
    ("", "rejecting excluded file-list name"),
    // It takes a file or link that it has kept for the directory that it has not created.
    ("--ignore-existing", "Not a directory"),
    ("--ignore-existing", "falling back on umask"),
    // A dry run opens what it has not created.
    ("-n", "gen_entry_copy_xattrs"),
    // As root, it does not read the rule files behind another user's link.
    ("", "refusing to follow a symlink owned by an untrusted user"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Same,
    Different,
    RsyncFailed,
    Skipped,
}

/// `count` applies unless `DWCP_SEEDS` is set.
fn seeds(count: u64) -> Range<u64> {
    let first: u64 = std::env::var("DWCP_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    std::env::var("DWCP_SEEDS").map_or(first..first + count, |text| {
        let (first, end) = text.split_once("..").expect("DWCP_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    })
}

/// Prints the differences of one seed.
fn compare(seed: u64, programs: &Path, may_mount: bool) -> Verdict {
    let is_privileged = Need::OtherUsers.is_met() && Need::DeviceNodes.is_met();
    let case = Case::generate(
        seed,
        if is_privileged { NOBODY } else { (geteuid().as_raw(), getegid().as_raw()) },
        is_privileged,
        may_mount,
    );
    let mut space = TempDir::new().unwrap();
    // On overlayfs, a move must rule out that both ends show one file. Its probe changes the directory's time, and it
    // keeps a source that has the ctime of its copy. rsync does neither.
    let is_on_overlay = statfs(space.path()).unwrap().filesystem_type() == OVERLAYFS_SUPER_MAGIC;
    if is_on_overlay && case.has("--remove-source-files") {
        println!("skipped: a move on overlayfs differs from rsync's");
        return Verdict::Skipped;
    }
    fs::set_permissions(space.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let observe = |program, name, trouble| {
        Run { case: &case, programs, program, directory: &space.path().join(name) }.observe(trouble)
    };
    // After trouble, a second run must give what rsync gives without any.
    let mut expected = observe(&["rsync"][..], "rsync", None);
    if matches!(case.trouble, Some(Trouble::FullDisk | Trouble::FullMirror)) {
        expected.met_full_disk = observe(&["rsync"], "full", case.trouble).met_full_disk;
    }
    // The order of the names must not change the result.
    let command: &[&str] =
        if seed.is_multiple_of(2) { &["dwcp", "sync"] } else { &["dwcp", "sync", "--in-order"] };
    let found = observe(command, "dwcp", case.trouble);
    let differences = outcome::differences(&case, &expected, &found);
    let rsync_errors = &expected.errors;
    if differences.is_empty() {
        return Verdict::Same;
    }
    if RSYNC_FAULTS.iter().any(|(option, message)| case.has(option) && rsync_errors.contains(message)) {
        return Verdict::RsyncFailed;
    }
    let mut report = format!("seed {seed}: {case}\n");
    if std::env::var_os("DWCP_KEEP").is_some() {
        case.write_files(&space.path().join("before"));
        space.disable_cleanup(true);
        report += &format!("  kept in {}\n", space.path().display());
    }
    report.extend(differences.iter().map(|line| format!("  {line}\n")));
    report.extend(rsync_errors.lines().chain(found.errors.lines()).map(|line| format!("  stderr: {line}\n")));
    let end = seed + 1;
    println!("{report}  replay: DWCP_SEEDS={seed}..{end} cargo test -p dwcp-tests differential::sync_does");
    Verdict::Different
}

#[test]
fn sync_does_what_rsync_does() {
    if !require(&[Need::Program("rsync")]) {
        return;
    }
    let programs = install();
    let seeds = Mutex::new(seeds(SEEDS));
    let verdicts = Mutex::new(BTreeMap::<Verdict, BTreeSet<u64>>::new());
    // Each command runs a dataplane at both ends.
    let _permits = Permits::take(2 * THREADS);
    let next = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let scratch = TempDir::new().unwrap();
                let may_mount = require(&[Need::Mounts, Need::Program("sudo")]);
                if may_mount {
                    host::isolate(scratch.path());
                }
                while let Some(seed) = next() {
                    let verdict = compare(seed, programs.path(), may_mount);
                    verdicts.lock().unwrap().entry(verdict).or_default().insert(seed);
                }
            });
        }
    });
    let verdicts = verdicts.into_inner().unwrap();
    for (verdict, seeds) in &verdicts {
        println!("{verdict:?}: {} seeds", seeds.len());
    }
    assert_eq!(verdicts.get(&Verdict::Different), None, "these seeds differ from rsync");
}
