//! Rule: crates may have only the dependencies that are listed here.
use crate::tidy::{File, holds};

/// Each crate's directory and its allowed dependencies. `tests` and `benches` may use the libraries in `ALL`.
const MAP: &[(&str, &[&str])] = &[
    (
        "cli",
        &[
            "abi",
            "common-features",
            "api",
            "config",
            "evaluate",
            "fstree",
            "compression",
            "job-adapter",
            "inference",
            "log",
            "models",
            "outcome",
            "proof",
            "rsync",
            "sys",
            "sync-node",
            "terminal",
            "version",
            "vm",
            "watch",
        ],
    ),
    (
        "control",
        &[
            "abi",
            "common-features",
            "api",
            "cluster",
            "config",
            "consensus",
            "crdt",
            "orchestration",
            "compression",
            "job-adapter",
            "inference",
            "log",
            "member",
            "models",
            "outcome",
            "proof",
            "resilience",
            // A schedule has the options of `dwcp sync`. Only the simulation of a year uses `fstree` directly.
            "rsync",
            "fstree",
            "scheduler",
            "sys",
            "version",
        ],
    ),
    (
        "dataplane",
        &[
            "abi",
            "common-features",
            "baselines",
            "engine",
            "fstree",
            "compression",
            "log",
            "outcome",
            "proof",
            "order-storage",
            "swarm",
            "sys",
            "uplinks",
            "version",
            "watch",
        ],
    ),
    ("ebpf", &["abi"]),
    ("train", &["abi", "evaluate", "compression", "inference", "scheduler"]),
    ("xtask", &["testkit"]),
    ("testkit", &[]),
    ("tests", ALL),
    ("benches", ALL),
    ("fuzz", &["abi", "consensus", "crdt", "evaluate", "compression", "inference", "rule-file"]),
    ("crates/base/abi", &[]),
    // Clients validate filter patterns with the parser that the dataplane uses.
    ("crates/base/api", &["abi", "outcome"]),
    ("crates/files/baselines", &["abi", "engine", "fstree", "compression", "sys"]),
    // The cluster's connections run the engine's path table.
    // Only the simulation of a voter's traffic uses `crdt` and `orchestration`.
    (
        "crates/fleet/cluster",
        &["abi", "config", "consensus", "crdt", "engine", "orchestration", "sys", "uplinks"],
    ),
    ("crates/base/common-features", &[]),
    ("crates/base/config", &[]),
    // The crate depends on itself, so that its tests get the feature that enables Byzantine replicas.
    ("crates/fleet/consensus", &["consensus"]),
    // The crate depends on itself, so that its tests get the feature that injects bugs.
    ("crates/fleet/crdt", &["abi", "crdt"]),
    ("crates/transport/engine", &["abi", "outcome"]),
    ("crates/learning/evaluate", &["abi", "compression", "inference", "scheduler"]),
    (
        "crates/fleet/member",
        &["abi", "api", "cluster", "config", "consensus", "crdt", "job-adapter", "orchestration", "outcome"],
    ),
    ("crates/fleet/orchestration", &["inference", "scheduler"]),
    (
        "sim/fleetsim",
        &[
            "abi",
            "api",
            "cluster",
            "config",
            "consensus",
            "crdt",
            "member",
            "evaluate",
            "orchestration",
            "inference",
            "scheduler",
            "swarm",
        ],
    ),
    ("crates/files/fstree", &["abi", "engine", "compression", "outcome", "proof", "rule-file", "sys"]),
    ("crates/files/proof", &["sys"]),
    ("crates/transport/compression", &["abi"]),
    ("crates/base/job-adapter", &["abi", "api", "config", "outcome", "sys"]),
    ("crates/learning/inference", &["compression"]),
    ("crates/base/log", &[]),
    ("crates/learning/models", &["api", "inference", "sys"]),
    ("crates/base/outcome", &["abi"]),
    (
        "crates/fleet/order-storage",
        &["abi", "baselines", "engine", "fstree", "compression", "outcome", "swarm", "sys"],
    ),
    ("crates/base/resilience", &[]),
    (
        "crates/files/rsync",
        &["abi", "api", "fstree", "job-adapter", "outcome", "rule-file", "terminal", "version"],
    ),
    ("crates/files/rule-file", &["abi"]),
    ("crates/transport/scheduler", &["abi", "inference"]),
    ("crates/fleet/swarm", &["abi"]),
    ("crates/base/sys", &["abi"]),
    ("crates/base/terminal", &["api", "config", "outcome"]),
    ("sync-node", &["abi", "api", "config", "dataplane", "job-adapter", "sys", "version", "vm"]),
    ("crates/fleet/vm", &[]),
    ("sim/ratesim", &["abi", "engine", "wan"]),
    (
        "sim/transfersim",
        &["abi", "consensus", "crdt", "engine", "evaluate", "compression", "inference", "rule-file"],
    ),
    ("crates/transport/uplinks", &["abi", "engine", "sys"]),
    ("crates/base/version", &[]),
    ("sim/wan", &["sys"]),
    ("crates/files/watch", &["abi", "fstree", "sys"]),
];

const ALL: &[&str] = &[
    "abi",
    "api",
    "baselines",
    "cluster",
    "config",
    "consensus",
    "crdt",
    "dataplane",
    "ebpf",
    "engine",
    "evaluate",
    "fleetsim",
    "fstree",
    "compression",
    "inference",
    "outcome",
    "order-storage",
    "resilience",
    "ratesim",
    "scheduler",
    "swarm",
    "sys",
    "testkit",
    "transfersim",
    "wan",
];

fn check(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files {
        let Some(directory) = file.path.strip_suffix("/Cargo.toml") else { continue };
        let Some((_, allowed)) = MAP.iter().find(|(known, _)| *known == directory) else {
            complaints
                .push(format!("{}: this crate is not on the map in tests/tests/tidy/edges.rs", file.path));
            continue;
        };
        for used in dependencies(&without_test_support(file.text().unwrap_or_default())) {
            if !allowed.contains(&used.as_str()) {
                complaints.push(format!("{}: must not use dwcp-{used}: the map has no such edge", file.path));
            }
        }
    }
    complaints
}

/// Any crate's tests may use the test-support crate, as the first entry of their table.
fn without_test_support(manifest: &str) -> String {
    manifest.replace("[dev-dependencies]\ndwcp-testkit.workspace = true\n", "[dev-dependencies]\n")
}

/// The workspace crates that a manifest depends on, in any dependency table and under any alias.
fn dependencies(manifest: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut in_dependencies = false;
    for line in manifest.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        if let Some(table) = line.strip_prefix('[') {
            let table = table.trim_end_matches(']');
            in_dependencies = table.ends_with("dependencies");
            // `[dependencies.dwcp-abi]` is a separate table.
            if let Some((before, name)) = table.rsplit_once('.')
                && before.ends_with("dependencies")
            {
                in_dependencies = true;
                found.extend(own(name));
            }
        } else if in_dependencies {
            let key = line.split(['=', '.']).next().unwrap_or_default();
            let renamed =
                line.split_once("package").map(|(_, value)| value.split('"').nth(1).unwrap_or_default());
            found.extend(own(key));
            found.extend(renamed.and_then(own));
        }
    }
    found
}

fn own(name: &str) -> Option<String> {
    name.trim().trim_matches('"').strip_prefix("dwcp-").map(String::from)
}

#[test]
fn crates_have_only_allowed_dependencies() {
    holds(check);
}

#[test]
fn libraries_depend_only_on_libraries() {
    let libraries = || MAP.iter().filter(|row| row.0.starts_with("crates/"));
    for (library, dependencies) in libraries() {
        for used in *dependencies {
            assert!(libraries().any(|row| row.0.ends_with(&format!("/{used}"))), "{library} may use {used}");
        }
    }
}

#[test]
fn a_forbidden_dependency_is_detected() {
    let spellings = [
        "[dependencies]\ndwcp-testkit.workspace = true\n",
        "[dependencies]\ndwcp-control.workspace = true\n",
        "[dependencies]\ndwcp-control = { path = \"../control\" }\n",
        "[dev-dependencies]\n\"dwcp-control\" = \"1\"\n",
        "[target.'cfg(unix)'.dependencies]\ndwcp-control.workspace = true\n",
        "[dependencies.dwcp-control]\npath = \"../control\"\n",
        "[dependencies]\nother = { package = \"dwcp-control\", path = \"../control\" }\n",
    ];
    for manifest in spellings {
        let complaints = check(&[File::new("dataplane/Cargo.toml", manifest)]);
        assert_eq!(complaints.len(), 1, "{manifest}");
    }
    assert_eq!(check(&[File::new("crates/new/Cargo.toml", "[package]\n")]).len(), 1);
    let fine =
        "[package]\nname = \"dwcp-dataplane\"\n[dependencies]\ndwcp-abi.workspace = true\n# dwcp-control\n";
    assert!(check(&[File::new("dataplane/Cargo.toml", fine)]).is_empty());
}
