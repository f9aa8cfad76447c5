//! Tests and the demo leave daemons, mounts and data to `testkit`. The rule finds the usual ingredients of a private
//! copy. It does not read the shell scripts in which a test acts as an operator.
use crate::tidy::{File, holds};

/// A piece of code, and the part of `testkit` that replaces it.
const REPLACED: &[(&str, &str)] = &[
    ("Command::new(env!(\"CARGO_BIN_EXE_dwcp-control", "Daemon"),
    ("Command::new(env!(\"CARGO_BIN_EXE_dwcp-dataplane", "Daemon"),
    ("Command::new(\"mount\")", "mount"),
    ("MsFlags", "mount"),
    ("MntFlags", "mount"),
    ("CLONE_NEWNS", "mount"),
    ("open(\"/dev/urandom\")", "data"),
    ("Hasher::new().finalize_xof()", "data"),
    ("seed | 1", "data"),
];

fn no_private_harnesses(files: &[File]) -> Vec<String> {
    let is_checked = |file: &&File| {
        let is_test = file.path.contains("/tests/") || file.path.ends_with("tests.rs");
        file.is_rust() && file.path != file!() && (is_test || file.path.starts_with("xtask/src/demo/"))
    };
    let mut complaints = Vec::new();
    for file in files.iter().filter(is_checked) {
        let text = file.text().unwrap_or_default();
        for (code, replacement) in REPLACED.iter().filter(|(code, _)| text.contains(code)) {
            complaints.push(format!("{}: has `{code}`: use dwcp_testkit::{replacement}", file.path));
        }
    }
    complaints
}

#[test]
fn only_the_test_kit_starts_daemons_mounts_and_generates_data() {
    holds(no_private_harnesses);
    let code = "use nix::mount::MsFlags;";
    assert_eq!(no_private_harnesses(&[File::new("cli/tests/a.rs", code)]).len(), 1);
    assert!(no_private_harnesses(&[File::new("testkit/src/a.rs", code)]).is_empty());
}
