//! The commands, flags, configuration keys, routes, JSON fields, metrics and exit codes of the release still exist.
//!
//! The fixture lists them, one per line. This build may offer more.
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use dwcp_abi::wire::hello::OLDEST_PEER;
use serde_json::Value;

use crate::compat::current_binaries;
use crate::compat::node::{Node, dwcp, path, sandboxed, write};
use crate::compat::releases::Release;

pub(crate) const FIXTURE: &str = "surface.txt";

type Surface = BTreeSet<String>;

#[test]
fn everything_that_a_release_offered_is_still_there() {
    sandboxed(|| {
        let binaries = current_binaries();
        let current = surface(&binaries);
        let is_kept = |line: &str| current.contains(line) || is_hidden_alias(&binaries, line);
        assert!(!is_kept("command send --no-such-flag") && !is_kept("key no.such.key"), "the check can fail");
        for release in Release::since(OLDEST_PEER) {
            let released = release.read(FIXTURE);
            let lost: Vec<_> = released.lines().filter(|line| !is_kept(line)).collect();
            assert!(
                lost.is_empty(),
                "offered by {}, but not any more:\n{}",
                release.version,
                lost.join("\n")
            );
        }
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    let lines: String = surface(binaries).into_iter().map(|line| line + "\n").collect();
    fs::write(release.fixture(FIXTURE), lines).unwrap();
}

/// A renamed command, flag or key may be absent from the listings as long as it is still accepted.
fn is_hidden_alias(binaries: &Path, line: &str) -> bool {
    match line.split_once(' ') {
        Some(("command", words)) => {
            let output = dwcp(binaries).args(words.split(' ')).arg("--help").output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            output.status.success() || error.contains("a value is required")
        }
        Some(("key", key)) => {
            dwcp(binaries).args(["config", "explain", key]).output().unwrap().status.success()
        }
        _ => false,
    }
}

fn surface(binaries: &Path) -> Surface {
    let mut surface = Surface::new();
    add_commands(binaries, &[], &BTreeSet::new(), &mut surface);
    let [a, _b] = Node::pair(binaries);
    // Some commands and metrics exist only in a cluster.
    Node::form_cluster(&[&a]);
    write("file", "content");
    write("invalid.yaml", "transport: {max_streams: many}");
    fs::create_dir(path("with-fifo")).unwrap();
    nix::unistd::mkfifo(path("with-fifo/fifo").as_str(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for arguments in [
        "send file b:data/",
        "send file b:not-exported/",
        "send with-fifo b:data/",
        "send --no-such-flag",
        "config validate invalid.yaml",
        "wait drained --timeout 100ms",
        "sync file b:data/",
        "sync -a missing b:data/",
        "sync --no-such-flag file b:data/",
        "copy a:shared/ unknown:shared/",
        "orders show 99",
        "datasets show missing",
        "store file --name file",
        "cluster get missing",
    ] {
        surface.insert(format!("exit {} {arguments}", a.output(arguments).status.code().unwrap()));
    }
    // The command builds these documents itself, so the OpenAPI description does not have them.
    for arguments in [
        "version",
        "identity",
        "exports",
        "config get mode",
        "config explain mode",
        "config validate invalid.yaml",
        "cluster status",
        "cluster token",
        "backup state --output backup",
        "sync -a file b:data/copy",
        "ls b:data/",
        "check invalid.yaml b:data/",
    ] {
        let document = a.try_json(arguments).unwrap_or_else(|| panic!("`{arguments}` prints no JSON"));
        add_fields(&format!("json {arguments}: "), &document, &mut surface);
    }
    let keys = a.json("config show");
    surface.extend(keys["config"].as_object().unwrap().keys().map(|key| format!("key {key}")));
    add_routes(&serde_json::from_str(&a.get("/openapi.json")).unwrap(), &mut surface);
    add_metrics(&a.get("/metrics"), &mut surface);
    surface
}

/// Adds the command `words`, its flags except the `global` ones, and its subcommands.
fn add_commands(binaries: &Path, words: &[&str], global: &BTreeSet<String>, surface: &mut Surface) {
    let help = dwcp(binaries).args(words).arg("--help").output().unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    // Entries are indented by two or six spaces, and their descriptions by more.
    let entries = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let flags: BTreeSet<String> = entries
        .flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')).take(2))
        .map(|flag| flag.split([',', '.', '[', '=']).next().unwrap().to_owned())
        .collect();
    for flag in flags.difference(global) {
        surface.insert([&["command"], words, &[flag]].concat().join(" "));
    }
    let global = if words.is_empty() { &flags } else { global };
    // The top level has one section for each group of commands.
    let listed = help.split("\n\n").filter(|section| section.starts_with("Commands")).flat_map(str::lines);
    for name in listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()) {
        if !name.is_empty() && name != "help" {
            let words = [words, &[name]].concat();
            surface.insert(format!("command {}", words.join(" ")));
            add_commands(binaries, &words, global, surface);
        }
    }
}

/// Adds the path of every field in `value` after `prefix`.
fn add_fields(prefix: &str, value: &Value, surface: &mut Surface) {
    for entry in value.as_array().into_iter().flatten() {
        add_fields(&format!("{prefix}[]"), entry, surface);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let path = format!("{prefix}.{name}");
        add_fields(&path, field, surface);
        surface.insert(path);
    }
}

fn add_routes(openapi: &Value, surface: &mut Surface) {
    let members = |value: &Value| value.as_object().cloned().unwrap_or_default();
    let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
    for (route, methods) in members(&openapi["paths"]) {
        for (method, operation) in members(&methods) {
            surface.insert(format!("route {method} {route}"));
            for parameter in items(&operation["parameters"]) {
                surface.insert(format!("route {method} {route} {}", parameter["name"].as_str().unwrap()));
            }
        }
    }
    for (name, schema) in members(&openapi["components"]["schemas"]) {
        // A schema with a flattened struct has its fields in the parts of `allOf`.
        let parts = [vec![schema.clone()], items(&schema["allOf"])].concat();
        for (field, kind) in parts.iter().flat_map(|part| members(&part["properties"])) {
            let kind = [&kind["type"], &kind["$ref"]].into_iter().find(|kind| !kind.is_null());
            let kind = kind.map_or("any".to_owned(), |kind| kind.to_string().replace('"', ""));
            surface
                .insert(format!("field {name}.{field} {}", kind.trim_start_matches("#/components/schemas/")));
        }
        surface.extend(items(&schema["enum"]).iter().map(|value| format!("value {name} {value}")));
    }
}

fn add_metrics(exposition: &str, surface: &mut Surface) {
    for line in exposition.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            surface.insert(format!("metric {name_and_type}"));
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split("\",").filter_map(|pair| Some(pair.split_once("=\"")?.0));
            surface.extend(labels.map(|label| format!("label {name} {label}")));
        }
    }
}
