//! Finds the commit that is being built, and passes it to the crate as `DWCP_COMMIT`.
use std::{path::Path, process::Command};

fn main() {
    // A packager sets this variable if the source is not a git checkout.
    println!("cargo::rerun-if-env-changed=DWCP_REVISION");
    let given = std::env::var("DWCP_REVISION").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=DWCP_COMMIT={commit}");
}

fn checked_out() -> Option<String> {
    // An unpacked source archive may lie inside an unrelated repository, which does not track this file.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // A commit changes only the reflog, and a repository without a reflog still has HEAD. Cargo would run this script
    // in every build if it were told of a missing file.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
