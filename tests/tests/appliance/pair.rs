//! Two nodes that are each other's peers, and shell scripts that use them.
use std::process::Command;

use dwcp_testkit::{Need, Node, OutputInTime as _, require};
use tempfile::TempDir;

/// The peers `a` and `b`. Commands go to `a`.
pub(crate) struct Pair {
    pub(crate) a: Node,
    pub(crate) b: Node,
    pub(crate) space: TempDir,
}

impl Pair {
    pub(crate) fn start() -> Self {
        let space = TempDir::new().unwrap();
        let [a, b] = ["a", "b"].map(|name| Node::start(name, space.path()));
        a.set_peer(&b, b.listen());
        b.set_peer(&a, a.listen());
        Self { a, b, space }
    }

    /// Starts the pair for a test that mounts file systems. Returns `None` if the test must be skipped.
    pub(crate) fn start_for_mounts() -> Option<Self> {
        if !require(&[Need::Mounts]) {
            return None;
        }
        Some(Self::start())
    }

    /// Runs a shell script in the test's directory, with `dwcp` connected to `a`. Returns its exit code and output.
    pub(crate) fn run(&self, script: &str) -> (i32, String) {
        let script = format!("exec 2>&1; {}", script.replace("dwcp", &self.a.command_line()));
        let output =
            Command::new("sh").args(["-ec", &script]).current_dir(self.space.path()).output_in_time();
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    pub(crate) fn must(&self, script: &str) -> String {
        let (code, output) = self.run(script);
        assert_eq!(code, 0, "{script}: {output}");
        output
    }

    #[track_caller]
    pub(crate) fn fails(&self, script: &str, words: &str) {
        let (code, output) = self.run(script);
        assert!(code != 0 && output.contains(words), "{script}: exit {code}: {output}");
    }
}
