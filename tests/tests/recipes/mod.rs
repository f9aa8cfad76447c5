//! Runs the pages in `docs/recipes`, the tutorial, the filter guide and the installation without root, with the commands that they
//! print. Each recipe has a module of its name, which prepares the hosts, injects faults and checks the results.
mod btrfs_send;
mod container;
mod databases;
mod filters;
mod hourly_standby;
mod lvm_snapshot;
mod migration;
mod nightly_backup;
mod page;
mod service_pairing;
mod shop_releases;
mod stuck_or_slow;
mod tutorial;
mod two_uplinks;
mod user_install;
mod vm_disk;

use std::fs;
use std::path::{Path, PathBuf};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Prints a skip message if the program is missing.
fn is_installed(program: &str) -> bool {
    let is_found = std::env::split_paths(container::PATH).any(|directory| directory.join(program).exists());
    if !is_found {
        println!("skipped: {program} is not installed");
    }
    is_found
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "'{part}' is missing from:\n{text}");
}

#[test]
fn every_recipe_has_a_test() {
    for entry in fs::read_dir(repository().join("docs/recipes")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let module = name.trim_end_matches(".md").replace('-', "_");
        assert!(include_str!("mod.rs").contains(&format!("\nmod {module};")), "{name} has no test");
        let test = read(&format!("tests/tests/recipes/{module}.rs"));
        assert_contains(&test, &format!("Recipe::open(\"{name}\""));
    }
}
