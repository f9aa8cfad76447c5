//! Runs the commands of one history: the job on its route, and `dwcp confirm`. Each end has its own home and state
//! directory, so no history sees the records of another. Only the nodes are shared, and their paths differ.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dwcp_testkit::{OutputInTime as _, until};
use serde_json::json;

use super::caches::End;
use super::history::History;
use super::job::Kind;
use super::machine::{Machine, OTHER, REAL, Slot, create_directory};
use super::model::{Tree, add_foreign_files};
use crate::differential::NOBODY;
use crate::differential::case::Case;
use crate::differential::crossing::moment::{Moment, Operations};
use crate::differential::crossing::peers::{Peers, restart};
use crate::differential::crossing::running::{Running, Victim};
use crate::differential::crossing::{RSYNC_MODE, Route, Worker};
use crate::differential::run::Run;

/// A remote shell that logs in to the far end's home.
const SHELL: &str =
    r#"sh -c 'shift; export HOME=$FAR_HOME XDG_STATE_HOME=$FAR_STATE; cd; eval "exec $*"' shell"#;
/// A node's first attempts after a restart of its peer may fail, and the test does not wait for their backoff.
const RESUMES_MAX: usize = 5;

pub(super) struct Launcher<'a> {
    history: &'a History,
    worker: Worker<'a>,
    root: PathBuf,
    /// Whether the host name is that of a peer.
    is_paired: bool,
}

/// One run of the job.
pub(super) struct Outcome {
    pub(super) output: Output,
    pub(super) was_killed: bool,
}

impl<'a> Launcher<'a> {
    pub(super) fn new(history: &'a History, worker: Worker<'a>, machine: &Machine<'_>) -> Self {
        let root = machine.root().to_owned();
        let launcher = Self { history, worker, root, is_paired: history.job.route.has_peer() };
        for name in ["near", "far-state"] {
            let home = launcher.root.join(name);
            create_directory(&home);
            if history.job.is_privileged {
                std::os::unix::fs::chown(&home, Some(0), Some(0)).unwrap();
            }
            fs::set_permissions(home, fs::Permissions::from_mode(0o700)).unwrap();
        }
        if let Some(peers) = worker.peers {
            let other = launcher.root.join(OTHER);
            add_foreign_files(&other.join(machine.operand(Slot::Source)));
            add_foreign_files(&other.join(machine.operand(Slot::Destination)).join(history.job.target(0)));
            launcher.export(peers);
        }
        launcher
    }

    pub(super) fn has_other_route(&self) -> bool {
        self.is_paired != self.history.job.route.has_peer()
    }

    pub(super) fn change_route(&mut self) {
        self.is_paired = !self.history.job.route.has_peer();
    }

    pub(super) fn restore_route(&mut self) {
        self.is_paired = self.history.job.route.has_peer();
    }

    pub(super) fn stop_nodes(&self) {
        self.worker
            .peers
            .iter()
            .for_each(|peers| [&peers.near, &peers.far].iter().for_each(|node| node.kill()));
    }

    pub(super) fn start_nodes(&self) {
        self.worker.peers.iter().for_each(|peers| [&peers.far, &peers.near].into_iter().for_each(restart));
    }

    /// The directory in which one end of the present route remembers its runs.
    pub(super) fn records(&self, end: End) -> PathBuf {
        match (self.carriers(), end) {
            (Some(peers), End::Near) => peers.near.home.join("state/runs"),
            (Some(peers), End::Far) => peers.far.home.join("state/runs"),
            (None, End::Near) => self.root.join("near/state"),
            (None, End::Far) => self.root.join("far-state"),
        }
    }

    /// The job's command for this date. `destination` has the earlier snapshots.
    pub(super) fn job(&self, machine: &Machine<'_>, date: u32, destination: &Tree) -> Command {
        let job = &self.history.job;
        let link = self.worker.programs.join(RSYNC_MODE);
        let mut command = self.command(&if job.is_rsync_mode {
            vec![link.to_str().unwrap()]
        } else {
            vec!["dwcp", "sync"]
        });
        command.args(&job.options);
        if let Some(directory) = job.backup_directory(date) {
            command.arg("-b").arg(format!("--backup-dir=../{}", directory.display()));
        }
        if job.kind == Kind::Snapshots {
            let mut earlier = (0..date).rev().map(|date| job.target(date));
            let basis = earlier.find(|snapshot| destination.keys().any(|path| path.starts_with(snapshot)));
            command.args(basis.map(|snapshot| format!("--link-dest=../{}", snapshot.display())));
        }
        let local = format!("{}/", self.root.join(REAL).display());
        let remote = if self.history.layout.exports_parent { "far:data/" } else { "far:" };
        let (from, to) = match job.route {
            Route::Local => (local.as_str(), local.as_str()),
            Route::ShellPush | Route::PeerPush => (local.as_str(), remote),
            Route::ShellPull | Route::PeerPull => (remote, local.as_str()),
        };
        // Joining an empty path adds the final slash.
        let source = machine.operand(Slot::Source).join("");
        let target = machine.operand(Slot::Destination).join(job.target(date)).join("");
        command.args([format!("{from}{}", source.display()), format!("{to}{}", target.display())]);
        if let Some(peers) = self.carriers() {
            command.env("DWCP_SOCKET", peers.near.socket());
        }
        command
    }

    /// When this returns, no program changes the trees any more.
    pub(super) fn run(&self, mut command: Command, kill: Option<(Moment, Victim)>) -> Outcome {
        let kill = kill.map(|kill| (kill, Operations::watch(&self.root.join(REAL))));
        let mut running = Running::start(&mut command, self.carriers());
        let mut was_killed = false;
        if let Some(((moment, victim), mut operations)) = kill {
            running.interrupt(&mut operations, moment, |running| {
                running.kill(victim);
                was_killed = true;
            });
        }
        if let Some(peers) = self.carriers() {
            for _ in 0..RESUMES_MAX {
                until("the command ends or waits", || running.is_idle());
                if running.is_finished() {
                    break;
                }
                peers.resume();
            }
            // The service would wait a day for space or for a disk, so the operator cancels the transfer.
            let points = ["src", "dst"].map(|name| self.root.join(REAL).join(name));
            peers.release(points.into_iter());
        }
        Outcome { output: running.finish(), was_killed }
    }

    /// Runs the `dwcp confirm` command that a refusal has printed. Returns whether one of the ends has accepted it.
    pub(super) fn confirm(&self, refusal: &Output) -> bool {
        let errors = String::from_utf8_lossy(&refusal.stderr);
        let Some((_, rest)) = errors.split_once("dwcp confirm ") else { return false };
        let token =
            rest.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-').next().unwrap();
        let confirmation = || self.command(&["dwcp", "confirm", token]);
        let mut ends = [confirmation(), confirmation()];
        if let Some(peers) = self.carriers() {
            ends[0].env("DWCP_SOCKET", peers.near.socket());
            ends[1].env("DWCP_SOCKET", peers.far.socket());
        } else {
            ends[1].env("HOME", self.far_home()).env("XDG_STATE_HOME", self.root.join("far-state"));
        }
        ends.iter_mut().any(|command| command.output_in_time().status.success())
    }

    fn command(&self, program: &[&str]) -> Command {
        let case = Case { user: (!self.history.job.is_privileged).then_some(NOBODY), ..Case::default() };
        let home = self.root.join("near");
        let mut command =
            Run { case: &case, programs: self.worker.programs, program, directory: &home }.command(&[]);
        command.env("XDG_STATE_HOME", home.join("state"));
        command
            .env("RSYNC_RSH", SHELL)
            .env("FAR_HOME", self.far_home())
            .env("FAR_STATE", self.root.join("far-state"));
        command.env("TMPDIR", self.worker.space.join("tmp")).env("DWCP_RSYNC_FALLBACK", "0");
        command
    }

    /// The nodes, if they carry the job at present.
    fn carriers(&self) -> Option<&'a Peers> {
        self.worker.peers.filter(|_| self.is_paired)
    }

    /// The job's own route leads to the real directories, and the other route does not.
    fn far_home(&self) -> PathBuf {
        let data = self.root.join(if self.history.job.route.has_peer() { OTHER } else { REAL });
        if self.history.layout.exports_parent { data.parent().unwrap().to_owned() } else { data }
    }

    fn export(&self, peers: &Peers) {
        let data = self.root.join(if self.history.job.route.has_peer() { REAL } else { OTHER });
        let export = |name: &str, path: &Path| json!({"name": name, "path": path, "access": "read-write"});
        let exports = if self.history.layout.exports_parent {
            vec![export("data", &data)]
        } else {
            vec![export("src", &data.join("src")), export("dst", &data.join("dst"))]
        };
        peers.far.configure(&json!({"exports": exports}));
    }
}
