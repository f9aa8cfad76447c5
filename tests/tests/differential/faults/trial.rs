//! The steps of one seed: rsync's run, the run with faults, a restore, and a rerun after a failure.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::UNIX_EPOCH;

use dwcp_testkit::OutputInTime as _;

use super::execution::Execution;
use super::fault::Fault;
use super::oracle::{Oracle, Snapshot};
use super::scenario::Scenario;
use crate::differential::case::HOST;
use crate::differential::crossing::peers::Peers;
use crate::differential::crossing::{RSYNC_MODE, Report, Route};
use crate::differential::host::Mounts;
use crate::differential::outcome::{entries, is_partial};
use crate::differential::run::Run;

/// The end of a file whose overwriting was interrupted.
const INCOMPLETE: &[u8] = b"DWCP: this file is incomplete.\n";

pub(super) struct Trial<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) programs: &'a Path,
    /// The thread's directory.
    pub(super) space: &'a Path,
    pub(super) peers: Option<&'a Peers>,
}

impl Trial<'_> {
    pub(super) fn run(&self, report: &mut Report) {
        let scenario = self.scenario;
        let _disks = scenario.case.write(&self.directory());
        let oracle = self.ask_rsync();
        report.events.push(format!("route {:?}", scenario.route));
        let output = Execution::new(self, &oracle, report).run(&scenario.faults);
        self.check("first run", &oracle, &output, report);
        if let Some((_, fault @ Fault::Restore { loses_state })) = scenario.faults.last()
            && report.events.iter().any(|event| event == fault.name())
        {
            let peers = self.peers.unwrap();
            if *loses_state {
                peers.lose_state();
            }
            self.restore(peers, &oracle, report);
        } else if !output.status.success() && report.violations.is_empty() {
            self.rerun(oracle, report);
        }
    }

    /// Without a fault, the command must succeed. A program that always fails would otherwise pass this test.
    fn rerun(&self, first: Oracle<'_>, report: &mut Report) {
        let oracle = if first.is_repeatable() {
            Oracle { before: self.snapshot(), ..first }
        } else {
            self.ask_rsync()
        };
        let output = Execution::new(self, &oracle, report).run(&[]);
        self.check("rerun", &oracle, &output, report);
        if !output.status.success() && !oracle.allows_failure(&output) {
            report.violations.push("rerun: it fails without a fault".to_owned());
        }
    }

    /// The node returns before its data, so its sources are empty. The operator resumes once they are back.
    fn restore(&self, peers: &Peers, first: &Oracle<'_>, report: &mut Report) {
        let mut oracle = self.ask_rsync();
        let empty = Mounts::new(self.scenario.sources.iter().map(|source| self.directory().join(source)));
        peers.restore();
        peers.wait_until_idle();
        drop(empty);
        let changes = oracle.before.differences(&self.snapshot());
        report.violations.extend(changes.iter().map(|change| format!("restore: {change}")));
        oracle.allow_removals_of(first);
        peers.resume();
        self.release();
        report
            .violations
            .extend(oracle.losses(&self.snapshot()).iter().map(|loss| format!("resume: {loss}")));
    }

    fn check(&self, step: &str, oracle: &Oracle<'_>, output: &Output, report: &mut Report) {
        let found = self.snapshot();
        let mut violations = oracle.losses(&found);
        if output.status.success() {
            violations.extend(oracle.differences(&found));
        }
        report.violations.extend(violations.iter().map(|violation| format!("{step}: {violation}")));
        report.events.push(format!("{step}: {}", output.status));
        report.add_errors(step, output);
    }

    /// Runs rsync on a copy of the present trees.
    fn ask_rsync(&self) -> Oracle<'_> {
        let copy = self.space.join("rsync");
        let _disk = Mounts::new([copy.clone()].into_iter());
        assert!(Command::new("cp").arg("-aT").arg(self.directory()).arg(&copy).status().unwrap().success());
        let case = &self.scenario.case;
        for (path, status) in entries(&copy, Path::new("")) {
            let path = copy.join(path);
            if is_partial(&path) {
                fs::remove_file(path).unwrap();
            } else if case.has("-u") && status.is_file() && fs::read(&path).unwrap().ends_with(INCOMPLETE) {
                // rsync does not know this mark, and would keep the half-written file as the newer one.
                fs::File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
            }
        }
        let run = Run { case, programs: self.programs, program: &["rsync"], directory: &copy };
        // With incremental recursion, rsync applies the rule files of one source to the others.
        let mut options = vec!["--no-inc-recursive"];
        // rsync protects older backups with its last rule, so it deletes those that an include rule matches.
        if case.has("-b") && !case.has("--backup-dir") && !case.has("--delete-excluded") {
            options.push("--filter=P *~");
        }
        let output = run.command(&options).args(&self.scenario.sources).arg("dst/").output_in_time();
        Oracle {
            scenario: self.scenario,
            before: self.snapshot(),
            expected: Snapshot::take(case, &copy),
            has_succeeded: output.status.success(),
        }
    }

    pub(super) fn dwcp(&self) -> Command {
        let scenario = self.scenario;
        let link = self.programs.join(RSYNC_MODE);
        let program: &[&str] =
            if scenario.is_rsync_mode { &[link.to_str().unwrap()] } else { &["dwcp", "sync"] };
        let mut command =
            Run { case: &scenario.case, programs: self.programs, program, directory: &self.directory() }
                .command(&[]);
        command.env("TMPDIR", self.space.join("tmp")).env("DWCP_RSYNC_FALLBACK", "0");
        if let Some(peers) = self.peers {
            command.env("DWCP_SOCKET", peers.near.socket());
        }
        let export = format!("far:cases/{}/", scenario.seed);
        let (from, to) = match scenario.route {
            Route::Local => ("", ""),
            Route::ShellPush => ("", HOST),
            Route::ShellPull => (HOST, ""),
            Route::PeerPush => ("", export.as_str()),
            Route::PeerPull => (export.as_str(), ""),
        };
        command.args(scenario.max_delete.map(|limit| format!("--max-delete={limit}")));
        command
            .args(scenario.sources.iter().map(|source| format!("{from}{source}")))
            .arg(format!("{to}dst/"));
        command
    }

    /// Waits until the nodes no longer use the trees.
    pub(super) fn release(&self) {
        if let Some(peers) = self.peers {
            peers.release(self.scenario.case.mounts.iter().map(|disk| self.directory().join(disk)));
        }
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.space.join(format!("cases/{}", self.scenario.seed))
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::take(&self.scenario.case, &self.directory())
    }
}
