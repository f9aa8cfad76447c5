//! What `ci` asks cargo-deny of everything that is linked in. The rules are in `deny.toml`.
use std::path::PathBuf;

use anyhow::Result;

use super::{checked, tally::Tally};
use crate::shell;

/// Licences, forbidden crates, and where they come from. All of it is in the sources that cargo has.
///
/// # Errors
/// A rule is broken.
pub(super) fn terms() -> Result<Tally> {
    if shell::find("cargo-deny").is_none() {
        return Ok(Tally::skipped(NOT_INSTALLED));
    }
    checked(&mut shell::cargo(["deny", "--workspace", "check", "licenses", "bans", "sources"]))
}

/// Published flaws (RustSec). Their list is fetched; where that fails, an older one does, and without any there is nothing
/// to compare with.
///
/// # Errors
/// A dependency has one.
pub(super) fn advisories() -> Result<Tally> {
    if shell::find("cargo-deny").is_none() {
        return Ok(Tally::skipped(NOT_INSTALLED));
    }
    if let Err(error) = shell::run_quietly(&mut shell::cargo(["deny", "fetch", "db"])) {
        if !is_list_there() {
            return Ok(Tally::skipped(&format!("the advisory database cannot be fetched: {error:#}")));
        }
        println!("the list of known flaws is that of an earlier run: {error:#}");
    }
    checked(&mut shell::cargo(["deny", "--offline", "--workspace", "check", "advisories"]))
}

const NOT_INSTALLED: &str = "cargo-deny is not installed; `cargo xtask setup --for ci` says why";

/// Whether cargo-deny has one of an earlier run: a directory beside its lock file.
fn is_list_there() -> bool {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let of_user = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cargo");
    let kept = std::fs::read_dir(home.unwrap_or_else(of_user).join("advisory-dbs"));
    kept.is_ok_and(|kept| kept.filter_map(Result::ok).any(|entry| entry.path().is_dir()))
}
