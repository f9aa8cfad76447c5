//! Runs a test as an unprivileged user, because root bypasses the permission checks that some tests are about.
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use dwcp_testkit::{NOBODY, Need, require};

/// If this process bypasses permission checks, runs the named test in a child process as `nobody`, asserts that it passes
/// and returns true. It also returns true if the test must be skipped.
#[track_caller]
pub(crate) fn ran_as_nobody(test: &str) -> bool {
    if Need::PermissionChecks.is_met() {
        return false;
    }
    if !require(&[Need::OtherUsers]) {
        return true;
    }
    // This path works even if the user cannot enter the build directory.
    let mut child = Command::new("/proc/self/exe");
    child.args(["--exact", test]).current_dir("/").env_remove("TMPDIR").uid(NOBODY).gid(NOBODY);
    let output = child.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("test result: ok. 1 passed"), "{report}");
    true
}
