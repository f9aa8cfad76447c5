//! The cargo-deny checks of `test --all`. The rules are in `deny.toml`.
use std::path::PathBuf;

use anyhow::Result;

use super::{checked, tally::Tally};
use crate::shell;

/// Checks licences, banned crates and sources, using only data that cargo already has.
///
/// # Errors
/// A rule is violated.
pub(super) fn terms() -> Result<Tally> {
    if shell::find("cargo-deny").is_none() {
        return Ok(Tally::skipped(NOT_INSTALLED));
    }
    checked(&mut shell::cargo(["deny", "--workspace", "check", "licenses", "bans", "sources"]))
}

/// Checks RustSec advisories. If the database cannot be fetched, a cached copy is used; without one, the step is
/// skipped.
///
/// # Errors
/// A dependency has an advisory.
pub(super) fn advisories() -> Result<Tally> {
    if shell::find("cargo-deny").is_none() {
        return Ok(Tally::skipped(NOT_INSTALLED));
    }
    if let Err(error) = shell::run_quietly(&mut shell::cargo(["deny", "fetch", "db"])) {
        if !has_cached_database() {
            return Ok(Tally::skipped(&format!("the advisory database cannot be fetched: {error:#}")));
        }
        println!("using the cached advisory database: {error:#}");
    }
    checked(&mut shell::cargo(["deny", "--offline", "--workspace", "check", "advisories"]))
}

const NOT_INSTALLED: &str = "cargo-deny is not installed; `cargo xtask setup --for all` says why";

/// Whether cargo-deny has a cached advisory database, which is a directory next to its lock file.
fn has_cached_database() -> bool {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let of_user = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cargo");
    let cached = std::fs::read_dir(home.unwrap_or_else(of_user).join("advisory-dbs"));
    cached.is_ok_and(|cached| cached.filter_map(Result::ok).any(|entry| entry.path().is_dir()))
}
