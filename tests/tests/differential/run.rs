//! Runs rsync or `dwcp sync` on a fresh copy of a case.
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use dwcp_testkit::{Need, OutputInTime as _};
use nix::sys::signal::killpg;
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::differential::case::Case;
use crate::differential::host::{self, Trouble};
use crate::differential::{accounts, outcome};

/// A directory that every user may enter, with `dwcp` and a remote shell that runs its command on this host.
pub(crate) fn install() -> TempDir {
    let space = TempDir::new().unwrap();
    install_program(&tested_program(), &space.path().join("dwcp"));
    fs::write(space.path().join("shell"), "#!/bin/sh\nshift\nexec sh -c \"$*\"\n").unwrap();
    accounts::install(space.path());
    for path in [space.path(), &space.path().join("shell"), &space.path().join(accounts::SHELL)] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    space
}

pub(crate) fn tested_program() -> PathBuf {
    let built = dwcp_testkit::process::build_directory().join("dwcp");
    std::env::var_os("DWCP_PROGRAM").map_or(built, Into::into)
}

pub(crate) fn install_program(from: &Path, to: &Path) {
    assert!(from.exists(), "{} is missing: run `cargo build` first", from.display());
    fs::hard_link(from, to).or_else(|_| fs::copy(from, to).map(drop)).unwrap();
}

pub(crate) struct Run<'a> {
    pub(crate) case: &'a Case,
    pub(crate) programs: &'a Path,
    pub(crate) program: &'a [&'a str],
    pub(crate) directory: &'a Path,
}

#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) lines: BTreeSet<String>,
    /// The lines in which the dry run and the real run differ.
    pub(crate) surprises: BTreeSet<String>,
    /// The files that the run with trouble has left in neither their old nor their new version.
    pub(crate) damaged: BTreeSet<String>,
    pub(crate) met_full_disk: bool,
    pub(crate) errors: String,
}

impl Run<'_> {
    /// With trouble, the command runs twice, and only the first run meets it.
    pub(crate) fn observe(&self, trouble: Option<Trouble>) -> Observed {
        let _mounts = self.case.write(self.directory);
        let _volumes: Vec<_> =
            self.case.volumes.iter().map(|volume| volume.attach(self.directory, self.program[0])).collect();
        let mut observed = Observed::default();
        let before = outcome::contents(self.directory);
        let dry_run = self.case.has_dry_run.then(|| self.command(&["-n"]).output_in_time());
        let troubled = trouble.map(|trouble| self.meet(trouble));
        let between = outcome::contents(self.directory);
        let output = self.command(&[]).output_in_time();
        observed.lines = outcome::lines(self.case, &output, self.directory);
        observed.errors = String::from_utf8_lossy(&output.stderr).into_owned();
        if let Some(dry_run) = dry_run {
            observed.surprises = outcome::surprises(self.case, &dry_run, &output);
            observed
                .surprises
                .extend((before != between).then(|| "the dry run has changed files".to_owned()));
        }
        if let Some(first) = troubled {
            let errors = String::from_utf8_lossy(&first.stderr);
            observed.met_full_disk = !first.status.success() && errors.contains("space");
            observed.damaged =
                outcome::damaged(self.case, &before, &between, &outcome::contents(self.directory));
            observed.errors += &errors;
        }
        observed
    }

    fn meet(&self, trouble: Trouble) -> Output {
        match trouble {
            Trouble::FullDisk | Trouble::FullMirror => {
                host::while_full(&self.directory.join("dst"), || self.command(&[]).output_in_time())
            }
            Trouble::Interruption(signal, delay) => {
                let mut command = self.command(&["--bwlimit=10M"]);
                let child =
                    command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
                // The result must be the same whichever step the signal interrupts.
                std::thread::sleep(delay);
                killpg(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
                child.output_in_time()
            }
        }
    }

    pub(crate) fn command(&self, options: &[&str]) -> Command {
        let mut command = Command::new(self.program[0]);
        command.args(&self.program[1..]).args(options);
        for argument in &self.case.arguments {
            command.arg(argument);
            // In a push, rsync 3.5.0 fails or hangs if this path is relative.
            command.args((argument == "--temp-dir").then(|| self.directory.join("tmp")));
        }
        command.current_dir(self.directory).stdin(Stdio::null()).env_clear();
        command.env("PATH", format!("{}:{}", self.programs.display(), std::env::var("PATH").unwrap()));
        command
            .env(
                "RSYNC_RSH",
                self.programs.join(if self.case.has_other_accounts { accounts::SHELL } else { "shell" }),
            )
            .env("LC_ALL", "C.UTF-8")
            .env("HOME", self.directory);
        // The command must not ask a node that is installed on this host for its peers.
        command.env("DWCP_SOCKET", self.programs.join("no-node")).env("TMPDIR", std::env::temp_dir());
        if let Some((user, group)) = self.case.user.filter(|_| Need::OtherUsers.is_met()) {
            command.uid(user).gid(group);
        }
        command
    }
}
