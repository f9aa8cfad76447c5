//! Starts, kills and queries the watch of one history, in the foreground or in a node.
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};

use dwcp_testkit::OutputInTime as _;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::History;
use crate::differential::NOBODY;
use crate::differential::case::Case;
use crate::differential::crossing::peers::restart;
use crate::differential::crossing::{Route, Worker};
use crate::differential::run::Run;

const WATCHES: &str = "/api/v1/dwcp/watches";

/// The watch ends when this is dropped.
pub(super) struct RunningWatch<'a> {
    history: &'a History,
    worker: Worker<'a>,
    root: &'a Path,
    foreground: Option<Child>,
}

impl<'a> RunningWatch<'a> {
    pub(super) fn start(history: &'a History, worker: Worker<'a>, root: &'a Path) -> Self {
        let mut watch = Self { history, worker, root, foreground: None };
        watch.repeat_command();
        watch
    }

    /// Runs the command again, in place of the one that runs.
    pub(super) fn repeat_command(&mut self) {
        self.kill_foreground();
        let History { seed, route, has_backups, max_delete, .. } = *self.history;
        let mut command = self.dwcp(&["sync", "-a", "--delete", "--exclude-from=rules", "--watch", "src/"]);
        command.args(has_backups.then_some("--backup-dir=../saved"));
        command.args(max_delete.map(|limit| format!("--max-delete={limit}")));
        if route.has_peer() {
            let output = command.args(["--detach", &format!("far:cases/{seed}/mirror/")]).output_in_time();
            assert!(output.status.success(), "{output:?}");
        } else {
            command.arg(if route == Route::Local { "mirror/" } else { "host:mirror/" });
            let log = File::create(self.root.join("log")).unwrap();
            self.foreground = Some(command.process_group(0).stderr(log).spawn().unwrap());
        }
    }

    pub(super) fn restart(&mut self) {
        match self.worker.peers {
            Some(peers) => restart(&peers.near),
            None => self.repeat_command(),
        }
    }

    /// The latest messages of the watch.
    pub(super) fn errors(&self) -> String {
        match self.worker.peers {
            Some(peers) => peers
                .near
                .get(WATCHES)
                .map(|list| list["watches"][0]["last_error"].to_string())
                .unwrap_or_default(),
            None => fs::read_to_string(self.root.join("log")).unwrap(),
        }
    }

    /// Runs the `dwcp confirm` command that the watch has last shown. Returns whether that has accepted anything.
    pub(super) fn confirm(&self) -> bool {
        let errors = self.errors();
        let token = errors.rsplit_once("dwcp confirm ").and_then(|(_, rest)| rest.split_once('`'));
        token.is_some_and(|(token, _)| self.dwcp(&["confirm", token]).output_in_time().status.success())
    }

    fn dwcp(&self, arguments: &[&str]) -> Command {
        let case = Case { user: Some(NOBODY), ..Case::default() };
        let run =
            Run { case: &case, programs: self.worker.programs, program: &["dwcp"], directory: self.root };
        let mut command = run.command(arguments);
        command.env("TMPDIR", self.worker.space.join("tmp"));
        command.envs(self.worker.peers.map(|peers| ("DWCP_SOCKET", peers.near.socket())));
        command
    }

    fn kill_foreground(&mut self) {
        if let Some(mut child) = self.foreground.take() {
            // A watch that has ended by itself fails its history at the next marker.
            killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL).unwrap_or_default();
            child.wait().unwrap();
        }
    }
}

impl Drop for RunningWatch<'_> {
    fn drop(&mut self) {
        self.kill_foreground();
        if let Some(peers) = self.worker.peers {
            // The watch of the previous history is gone, so this one has the first ID.
            peers.near.request("DELETE", &format!("{WATCHES}/1"), None);
        }
    }
}
