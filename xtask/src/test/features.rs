//! Checks that the three programs select the same features of the libraries that they share, so that one `cargo install`
//! compiles each library once.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::tally::Tally;
use crate::{build, shell};

pub(super) fn check() -> Result<Tally> {
    let trees: Vec<String> = build::PACKAGES.into_iter().map(tree).collect::<Result<_>>()?;
    let libraries = differing(&trees);
    ensure!(
        libraries.is_empty(),
        "the programs select different features of {}; enable them in crates/base/common-features/Cargo.toml",
        libraries.join(", ")
    );
    Ok(Tally::passed())
}

/// One line for each dependency, in the form `NAME VERSION|FEATURES|`.
fn tree(package: &str) -> Result<String> {
    let mut cargo = shell::cargo(["tree", "--package", package, "--edges", "no-dev"]);
    shell::run_quietly(cargo.args(["--prefix", "none", "--format", "{p}|{f}|"]))
}

fn differing(trees: &[String]) -> Vec<&str> {
    let mut selections: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
    for (library, features) in trees.iter().flat_map(|tree| features_by_library(tree)) {
        selections.entry(library).or_default().insert(features);
    }
    selections.retain(|_, selections| selections.len() > 1);
    let may_differ = |library: &str| MAY_DIFFER.iter().any(|prefix| library.starts_with(prefix));
    selections.into_keys().filter(|library| !may_differ(library)).collect()
}

/// A library has two lines if both a build script and the program use it. Their features are merged.
fn features_by_library(tree: &str) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut libraries: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for line in tree.lines() {
        if let [library, features, ..] = line.split('|').collect::<Vec<_>>()[..] {
            libraries.entry(library).or_default().extend(features.split_terminator(','));
        }
    }
    libraries
}

/// The command would otherwise compile the eBPF loader, the HTTP server and the PostgreSQL client's digests, even if it is
/// installed alone.
const MAY_DIFFER: [&str; 7] =
    ["dwcp-dataplane ", "hashbrown ", "indexmap ", "dwcp-api ", "hyper ", "hyper-util ", "digest v0.11"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shared_library_with_other_features_is_reported() {
        let first = "syn v2|full|\nlibc v1|std|\nlibc v1|| (*)\nhyper v1|client|\nclap v4|env|\n";
        let second = "syn v2||\nlibc v1|std|\nhyper v1|server|\n";
        assert_eq!(differing(&[first.into(), second.into()]), ["syn v2"]);
    }
}
