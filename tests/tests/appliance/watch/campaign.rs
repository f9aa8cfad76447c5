//! A seeded campaign against watches on real daemons. Three watches mirror one source to ext4, tmpfs and exFAT, which
//! folds case and is mounted through FUSE. One of them runs in the foreground. Each round makes random changes, may
//! kill a daemon or take a disk away, and then waits until all mirrors equal the source. The oracle reads only the
//! disks, and periodic comparisons are off.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `DWCP_CAMPAIGN_SEED` | The seed; the default is 1 |
//! | `DWCP_CAMPAIGN_ROUNDS` | The number of rounds |
//! | `DWCP_CAMPAIGN_BINARIES` | A directory with other binaries to test, such as a release |
//! | `DWCP_CAMPAIGN_OMIT` | The starts of edits to skip, such as `overwrite,map`, so that one fault does not hide others |
//!
//! The seed determines the actions and the pauses between them, but not the daemons' timing.
mod disks;
mod edits;
mod oracle;

use std::io::{BufRead as _, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use dwcp_testkit::{Need, OutputInTime as _, Running, dwcp, process, require};

use crate::appliance::pair::Pair;
use disks::{Disk, FileSystem};
use edits::{Editor, Random};

#[test]
fn mirrors_converge_under_random_changes_and_faults() {
    if env::var_os(IS_CONFINED).is_none() {
        return run_confined();
    }
    let seed = number("DWCP_CAMPAIGN_SEED").unwrap_or(1);
    let rounds = number("DWCP_CAMPAIGN_ROUNDS").unwrap_or(ROUNDS);
    let mut replay = Replay { seed, round: 0 };
    let mut campaign = Campaign::start(seed);
    campaign.await_convergence();
    let mut driver_crashes = 0;
    while replay.round < rounds {
        replay.round += 1;
        let began = Instant::now();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            campaign.run_round();
            campaign.await_convergence();
        }));
        match outcome {
            Ok(()) => println!(
                "round {}, {:.1?}: {}",
                replay.round,
                began.elapsed(),
                campaign.editor.take_journal()
            ),
            // exfat-fuse crashes about once in 200 rounds. The mirror is then unreadable, so the round proves nothing,
            // and is replaced by one on new disks. Every other failure ends the campaign.
            Err(_) if campaign.has_lost_a_driver() && driver_crashes <= rounds / ROUNDS_PER_CRASH_MIN => {
                println!("round {}: exfat-fuse has crashed; continuing on new disks", replay.round);
                driver_crashes += 1;
                replay.round -= 1;
                drop(campaign);
                campaign = Campaign::start(seed.wrapping_add(driver_crashes << 32));
                campaign.await_convergence();
            }
            Err(failure) => resume_unwind(failure),
        }
    }
}

/// Runs this test again in a private mount namespace, and without root's right to ignore permissions.
fn run_confined() {
    if !require(&[Need::Fuse, Need::LoopDevices]) || !require(&PROGRAMS.map(Need::Program)) {
        return;
    }
    let mut command = Command::new("unshare");
    command.args(["--mount", "setpriv", "--bounding-set=-dac_override,-dac_read_search"]);
    command.arg(env::current_exe().unwrap()).args(["--exact", NAME, "--nocapture"]).env(IS_CONFINED, "1");
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    // A name that matches no test would also give the exit code 0.
    let mut has_run = false;
    for line in BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok) {
        has_run |= line.contains(" 1 passed");
        println!("{line}");
    }
    assert!(child.wait().unwrap().success() && has_run, "the campaign has failed");
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a whole number, not `{text}`")))
}

/// Prints the command that repeats a failed campaign.
struct Replay {
    seed: u64,
    round: u64,
}

impl Drop for Replay {
    fn drop(&mut self) {
        if thread::panicking() {
            let Self { seed, round } = self;
            let setting = |name: &str| Some(format!("{name}='{}' ", env::var(name).ok()?));
            let others: String =
                ["DWCP_CAMPAIGN_BINARIES", "DWCP_CAMPAIGN_OMIT"].into_iter().filter_map(setting).collect();
            eprintln!(
                "replay: {others}DWCP_CAMPAIGN_SEED={seed} DWCP_CAMPAIGN_ROUNDS={round} cargo test -p dwcp-tests \
                 watch::campaign"
            );
        }
    }
}

/// The fields are dropped in this order: the command, then the disks, and last the nodes with their directory.
struct Campaign {
    foreground: Running,
    editor: Editor,
    source: Disk,
    mirrors: Vec<Mirror>,
    pair: Pair,
    random: Random,
}

struct Mirror {
    file_system: FileSystem,
    disk: Disk,
}

impl Campaign {
    fn start(seed: u64) -> Self {
        let pair = Pair::start();
        let space = pair.space.path();
        let source_point = space.join("source");
        let source = Disk::of_directory(&space.join("source-disk"), &source_point);
        // Changes bypass the mount point, so they continue while the source is unmounted.
        let editor = Editor::new(source.store(), &space.join("outside"), Random::new(!seed));
        let mut random = Random::new(seed);
        let in_foreground = *random.pick(&FileSystem::ALL).unwrap();
        // Release 0.2.0 has neither periodic comparisons nor the option.
        let help = dwcp().args(["sync", "--help"]).output_in_time().stdout;
        let no_rescan =
            String::from_utf8_lossy(&help).contains("--rescan-interval").then_some("--rescan-interval=off");
        let mut mirrors = Vec::new();
        let mut foreground = None;
        for file_system in FileSystem::ALL {
            let name = file_system.name();
            let disk = Disk::format(file_system, &space.join(name), &pair.b.incoming().join(name));
            mirrors.push(Mirror { file_system, disk });
            let from = format!("{}/", source_point.display());
            let to = format!("b:incoming/{name}/{MIRROR}/");
            let preserved = if file_system == FileSystem::Exfat { "-rt" } else { "-a" };
            let mut arguments = vec!["sync", preserved, "--delete", "--watch", &from, &to];
            arguments.extend(no_rescan);
            if file_system == in_foreground {
                foreground = Some(pair.a.spawn(&arguments));
            } else {
                pair.must(&format!("dwcp {} --detach", arguments.join(" ")));
            }
        }
        println!("seed {seed}; the watch to {} runs in the foreground", in_foreground.name());
        let foreground = foreground.unwrap();
        // The command exits if its first transfer fails, so no fault may come before that has ended.
        pair.a.until("the command watches", || foreground.output().contains("watching for changes"));
        Self { foreground, editor, source, mirrors, pair, random }
    }

    fn run_round(&mut self) {
        self.editor.begin_round();
        self.edit();
        match self.random.below(16) {
            0 | 1 => self.kill_daemon(),
            2 => self.unmount_mirror(),
            3 => self.unmount_source(),
            4 => self.remove_mirror(),
            _ => {}
        }
        self.edit();
        self.editor.end_round();
    }

    /// Makes a few changes. The pauses spread them over batches, and let some of them race with a transfer.
    fn edit(&mut self) {
        for _ in 0..=self.random.below(3) {
            self.editor.edit();
            let pause_ms = self.random.pick(&[0, 0, 0, 0, 5, 30, 220, 400]).unwrap();
            thread::sleep(Duration::from_millis(*pause_ms));
        }
    }

    fn kill_daemon(&mut self) {
        let node = if self.random.below(3) == 0 { &self.pair.b } else { &self.pair.a };
        let (name, pid) = match self.random.below(2) {
            0 => ("control", node.control()),
            _ => ("dataplane", node.dataplane()),
        };
        let end = if std::ptr::eq(node, &self.pair.a) { "sender" } else { "receiver" };
        self.editor.note(&format!("kill the {end}'s {name}"));
        process::kill(pid);
    }

    fn unmount_mirror(&mut self) {
        let index = self.random.below(self.mirrors.len());
        let Mirror { file_system, disk } = &self.mirrors[index];
        self.editor.note(&format!("unmount {}", file_system.name()));
        disk.detach();
        self.editor.write_stamps();
        thread::sleep(ABSENCE);
        disk.attach();
    }

    fn unmount_source(&mut self) {
        self.editor.note("unmount the source");
        self.source.detach();
        thread::sleep(ABSENCE);
        self.edit();
        self.source.attach();
    }

    fn remove_mirror(&mut self) {
        let index = self.random.below(self.mirrors.len());
        let Mirror { file_system, disk } = &self.mirrors[index];
        // A watch cannot tell two directories apart on a file system without stable inode numbers.
        let is_replaced = self.random.below(2) == 0 && *file_system != FileSystem::Exfat;
        let verb = if is_replaced { "replace" } else { "remove" };
        self.editor.note(&format!("{verb} the mirror on {}", file_system.name()));
        let mirror = disk.store().join(MIRROR);
        // A rename is atomic, whereas a recursive removal could fail because a transfer adds files.
        let aside = disk.store().join("removed");
        if aside.exists() {
            fs::remove_dir_all(&aside).unwrap();
        }
        fs::rename(&mirror, &aside).unwrap();
        if is_replaced {
            fs::create_dir_all(&mirror).unwrap();
        }
        // exfat-fuse can crash if a tree is removed while a transfer writes to it.
        if *file_system != FileSystem::Exfat {
            // The next removal takes whatever a transfer has added.
            drop(fs::remove_dir_all(aside));
        }
        // A watch examines its destination when it has something to send.
        self.editor.write_stamps();
    }

    fn await_convergence(&mut self) {
        let expected = oracle::read(self.source.store()).unwrap();
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        for Mirror { file_system, disk } in &self.mirrors {
            let mirror = disk.store().join(MIRROR);
            while let Some(difference) = oracle::difference(&expected, &mirror, *file_system) {
                assert!(!disk.has_lost_its_driver(), "the driver of {} has crashed", file_system.name());
                let strays = disk.names_on_bare_mount_point();
                assert!(
                    Instant::now() < deadline,
                    "{}\nthe mirror on {} does not converge: {difference}\nafter: {}\nunder the mount point: {strays:?}",
                    self.report(),
                    file_system.name(),
                    self.editor.journal(),
                );
                thread::sleep(POLL_INTERVAL);
            }
            let strays = disk.names_on_bare_mount_point();
            assert!(strays.is_empty(), "{strays:?} were written while {} was unmounted", file_system.name());
        }
    }

    fn has_lost_a_driver(&self) -> bool {
        self.mirrors.iter().any(|mirror| mirror.disk.has_lost_its_driver())
    }

    /// What the watches say, for the reader of a failure.
    fn report(&self) -> String {
        let log = self.foreground.output();
        let lines: Vec<_> = log.lines().collect();
        format!("{}\n{}", lines[lines.len().saturating_sub(30)..].join("\n"), self.pair.run("dwcp watches").1)
    }
}

const NAME: &str = "appliance::watch::campaign::mirrors_converge_under_random_changes_and_faults";
const IS_CONFINED: &str = "DWCP_CAMPAIGN_IS_CONFINED";
const PROGRAMS: [&str; 7] =
    ["unshare", "setpriv", "losetup", "mkfs.ext4", "mkfs.exfat", "mount.exfat-fuse", "python3"];
const ROUNDS: u64 = 12;
/// More frequent crashes of exfat-fuse fail the campaign, because DWCP might be provoking them.
const ROUNDS_PER_CRASH_MIN: u64 = 25;
/// The name of the mirror on each disk.
const MIRROR: &str = "mirror";
/// This is long enough for a batch, or for a watcher's check of its sources.
const ABSENCE: Duration = Duration::from_millis(1500);
/// A transfer that waits for its file system retries at least once a minute.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
