//! The commit that the programs were built from.
#![no_std]

/// The first twelve digits of the commit, or `unknown` if the source was not a git checkout.
pub const COMMIT: &str = env!("DWCP_COMMIT");

/// What `--version` prints after the name of the program.
pub const WITH_COMMIT: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("DWCP_COMMIT"), ")");
