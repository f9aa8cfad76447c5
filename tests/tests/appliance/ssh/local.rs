//! A directory in which scripts run `dwcp sync` with a remote shell that stays on this host.
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use dwcp_testkit::OutputInTime as _;
use tempfile::TempDir;

use super::rig::program;

/// The directory is the working directory and the home directory of both ends.
pub(super) struct Host(TempDir);

impl Host {
    pub(super) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("shell"), "shift; exec sh -c \"$*\"\n").unwrap();
        Self(directory)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn command(&self, script: &str) -> Command {
        let program = program();
        let programs = Path::new(&program).parent().unwrap().display();
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.path()).stdin(Stdio::null()).env_clear();
        command.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
        command.env("HOME", self.path()).env("RSYNC_RSH", "sh shell").env("DWCP_SYNC_PORTS", "none");
        command.env("DWCP_SOCKET", self.path().join("none.sock"));
        command
    }

    pub(super) fn must(&self, script: &str) {
        let output = self.command(script).output_in_time();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// As [`Host::must`], in a private mount namespace.
    pub(super) fn must_with_mounts(&self, script: &str) {
        fs::write(self.path().join("script"), script).unwrap();
        self.must("unshare --mount sh -ex script");
    }

    /// Runs a script that must fail, and returns its standard error.
    pub(super) fn fail(&self, script: &str) -> String {
        let output = self.command(script).output_in_time();
        assert!(!output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }
}
