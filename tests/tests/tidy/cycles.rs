//! Rule: the top-level modules of a crate do not depend on each other in a cycle.
//!
//! A dependency is a path that leads through the crate root with `crate` or `super`. A name that the root imports
//! counts as a use of the module that it comes from. Test code and the root's own items are ignored.
//!
//! Control must also follow its table of layers in ARCHITECTURE.md.
use std::collections::{BTreeMap, VecDeque};

use crate::tidy::tokens::{Token, skip_group, text_at, tokens};
use crate::tidy::{File, holds};

/// For each module, the modules that it uses and the location of the first use.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

/// A source file without its test code.
struct Source<'a> {
    path: &'a str,
    /// The module path below the crate root.
    module: Vec<&'a str>,
    tokens: Vec<Token<'a>>,
}

fn check(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for directory in files.iter().filter_map(|file| file.path.strip_suffix("Cargo.toml")) {
        let sources = sources(files, &format!("{directory}src/"));
        let graph = graph(&sources);
        for module in graph.keys() {
            let Some(cycle) = shortest_cycle(&graph, module) else { continue };
            let uses =
                cycle.windows(2).map(|pair| format!("\n    {} uses {}", graph[pair[0]][pair[1]], pair[1]));
            complaints.push(format!(
                "{directory}src: module cycle {}: move the shared definitions below their users{}",
                cycle.join(" -> "),
                uses.collect::<String>()
            ));
        }
    }
    complaints
}

/// The files of one crate, without its extra binaries and its test modules.
fn sources<'a>(files: &'a [File], directory: &str) -> Vec<Source<'a>> {
    let (mut sources, mut test_modules) = (Vec::new(), vec![vec!["bin"]]);
    for file in files {
        let Some(name) = file.path.strip_prefix(directory).and_then(|name| name.strip_suffix(".rs")) else {
            continue;
        };
        let is_root = matches!(name, "lib" | "main");
        let module: Vec<&str> = name.split('/').filter(|part| !is_root && *part != "mod").collect();
        let (tokens, declared) = without_tests(&tokens(file.text().unwrap_or_default()));
        test_modules.extend(declared.into_iter().map(|name| [&module[..], &[name]].concat()));
        sources.push(Source { path: &file.path, module, tokens });
    }
    sources.retain(|source| !test_modules.iter().any(|module| source.module.starts_with(module)));
    sources
}

/// Removes the items that have `#[cfg(test)]`. Also returns the names of the modules among them.
fn without_tests<'a>(tokens: &[Token<'a>]) -> (Vec<Token<'a>>, Vec<&'a str>) {
    const ATTRIBUTE: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let (mut remaining, mut modules, mut at) = (Vec::new(), Vec::new(), 0);
    while at < tokens.len() {
        if !ATTRIBUTE.iter().zip(at..).all(|(text, index)| text_at(tokens, index) == *text) {
            remaining.push(tokens[at]);
            at += 1;
            continue;
        }
        // A comma or a closing brace ends a field or a variant.
        while !matches!(text_at(tokens, at), "{" | ";" | "," | "}" | "") {
            if text_at(tokens, at) == "mod" {
                modules.push(text_at(tokens, at + 1));
            }
            at = skip_group(tokens, at);
        }
        if text_at(tokens, at) != "}" {
            at = skip_group(tokens, at);
        }
    }
    (remaining, modules)
}

fn graph<'a>(sources: &[Source<'a>]) -> Graph<'a> {
    let mut owners: BTreeMap<&str, &str> =
        sources.iter().filter_map(|source| source.module.first()).map(|&module| (module, module)).collect();
    for root in sources.iter().filter(|source| source.module.is_empty()) {
        add_imports(&root.tokens, &mut owners);
    }
    let mut graph = Graph::new();
    for source in sources {
        let Some(&module) = source.module.first() else { continue };
        for name in names_in_root(source) {
            let used = owners.get(name.text).copied();
            if let Some(used) = used.filter(|&used| used != module) {
                let uses = graph.entry(module).or_default();
                uses.entry(used).or_insert_with(|| format!("{}:{}", source.path, name.line));
            }
        }
    }
    graph
}

/// Maps each name that the root imports from one of its modules to that module.
fn add_imports<'a>(root: &[Token<'a>], owners: &mut BTreeMap<&'a str, &'a str>) {
    for statement in root.split(|token| token.text == ";") {
        let mut path = statement.iter().map(|token| token.text).skip_while(|&text| text != "use");
        let first = path.find(|text| !matches!(*text, "use" | "crate" | "self" | "::"));
        let Some(&module) = first.and_then(|first| owners.get(first)) else { continue };
        let path: Vec<&str> = path.chain([","]).collect();
        for pair in path.windows(2).filter(|pair| matches!(pair[1], "," | "}")) {
            if pair[0].starts_with(char::is_alphabetic) && pair[0] != "self" {
                owners.entry(pair[0]).or_insert(module);
            }
        }
    }
}

/// The names that a file looks up in the crate root.
fn names_in_root<'a>(source: &Source<'a>) -> Vec<Token<'a>> {
    let tokens = &source.tokens[..];
    let (mut names, mut inline_module_ends, mut at) = (Vec::new(), Vec::new(), 0);
    while at < tokens.len() {
        inline_module_ends.retain(|&end| end > at);
        if tokens[at].text == "mod" && text_at(tokens, at + 2) == "{" {
            inline_module_ends.push(skip_group(tokens, at + 2));
        }
        let (start, depth) = (at, source.module.len() + inline_module_ends.len());
        while matches!(text_at(tokens, at), "crate" | "super") && text_at(tokens, at + 1) == "::" {
            at += 2;
        }
        if at > start && (tokens[start].text == "crate" || (at - start) / 2 == depth) {
            names.extend(paths(&tokens[at..]).iter().map(|path| path[0]));
        }
        at = at.max(start + 1);
    }
    names
}

/// The tokens from the start of a path, or from the start of each path in a `{…}` list.
fn paths<'a, 'b>(tokens: &'b [Token<'a>]) -> Vec<&'b [Token<'a>]> {
    if text_at(tokens, 0) != "{" {
        return vec![tokens];
    }
    let end = skip_group(tokens, 0);
    let mut paths = Vec::new();
    let mut at = 1;
    while at < end {
        if matches!(tokens[at - 1].text, "{" | ",") {
            paths.push(&tokens[at..]);
        }
        at = skip_group(tokens, at);
    }
    paths
}

/// Searches breadth first. Only modules that sort after `start` are visited, so each cycle is reported once.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut paths, mut seen) = (VecDeque::from([vec![start]]), Vec::new());
    while let Some(path) = paths.pop_front() {
        for &next in graph.get(path.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if next > start && !seen.contains(&next) {
                seen.push(next);
                paths.push_back(longer);
            }
        }
    }
    None
}

#[test]
fn top_level_modules_form_no_cycle() {
    holds(check);
}

/// Checks a crate in which `a` uses `b` and `b` uses `c`, with one more file.
fn check_with(path: &str, code: &str) -> Vec<String> {
    check(&[
        File::new("x/Cargo.toml", ""),
        File::new("x/src/lib.rs", "mod a; mod b; mod c; pub use a::{First, Old as Second}; struct Root;"),
        File::new("x/src/a.rs", "use crate::b::B;"),
        File::new("x/src/b/mod.rs", "use super::c::C; #[cfg(test)] mod tests;"),
        File::new(path, code),
    ])
}

#[test]
fn a_cycle_is_detected() {
    for (path, code) in [
        ("x/src/c.rs", "use crate::a::A;"),
        ("x/src/c.rs", "use crate::{Root, a::{A, B}};"),
        ("x/src/c.rs", "fn f() { super::a::g() }"),
        ("x/src/c.rs", "use crate::First;"),
        ("x/src/c.rs", "use crate::Second;"),
        ("x/src/c.rs", "mod inner { use super::super::a::A; }"),
        ("x/src/c.rs", "#[cfg(test)] fn f(b: u8, c: u8) {} use crate::a::A;"),
        ("x/src/c/inner.rs", "use super::super::a::A;"),
    ] {
        let complaints = check_with(path, code);
        assert!(
            complaints.len() == 1 && complaints[0].contains("a -> b -> c -> a"),
            "{code}: {complaints:?}"
        );
    }
}

#[test]
fn tests_comments_and_inner_modules_form_no_cycle() {
    for (path, code) in [
        ("x/src/c.rs", "/// See [`crate::a`].\nuse crate::{Root, c::{a, b}};"),
        ("x/src/c.rs", "#[cfg(test)] mod tests { use crate::a::A; }"),
        ("x/src/c.rs", "mod inner { use super::a::A; }"),
        ("x/src/c/inner.rs", "use super::a::A;"),
        ("x/src/b/tests.rs", "use crate::a::A;"),
    ] {
        assert_eq!(check_with(path, code), [""; 0], "{code}");
    }
}

#[test]
fn the_modules_of_control_use_only_lower_layers() {
    holds(|files| {
        let page = files.iter().find(|file| file.path == "ARCHITECTURE.md").and_then(File::text).unwrap();
        let section = page.split("\n#").find(|section| section.starts_with("## Inside control")).unwrap();
        let cells = section.lines().filter_map(|line| line.split('|').nth(2));
        let order: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        let position = |module: &str| order.iter().position(|listed| *listed == module);
        let mut complaints = Vec::new();
        for (module, uses) in graph(&sources(files, "control/src/")) {
            for (used, place) in uses {
                if position(module).is_none() || position(used) < position(module) {
                    complaints.push(format!("{place}: ARCHITECTURE.md must list {module} before {used}"));
                }
            }
        }
        complaints
    });
}
