//! Rules for every Markdown file: the repository paths and identifiers that it names exist, and its relative links lead to a tracked
//! file and, if they have an anchor, to a heading in that file. Links from alert rules to the runbook are checked too.
use std::collections::BTreeSet;

use crate::tidy::{File, holds};

const ALERT_RULES: &str = "configs/prometheus/dwcp.rules.yml";
/// Names of other programs and of the kernel, and names that our code builds at run time.
const FOREIGN_NAMES: &[&str] = &[
    "ControlMaster",
    "DWCP_HOOK_NAME",
    "GLIBC_TUNABLES",
    "IN_CREATE",
    "IN_MOVED_TO",
    "cmd_rsync",
    "copy_file_range",
    "data_classes",
    "dwcp_memory_",
    "entropy_bits_per_byte",
    "go_memstats_",
    "x86_rep_movsb_threshold",
];

fn named_paths_exist(files: &[File]) -> Vec<String> {
    let known = known_paths(files);
    let mut complaints = Vec::new();
    for document in documents(files) {
        for line in lines(document) {
            let names: Vec<&str> = match line.kind {
                Kind::Prose => line.text.split('`').skip(1).step_by(2).collect(),
                // The code map is a block with one path at the start of each line.
                Kind::Code => line.text.split_whitespace().take(1).collect(),
            };
            for name in names {
                if is_path(name, &known) && !known.contains(name.trim_end_matches('/')) {
                    complaints.push(format!("{}:{}: `{name}` does not exist", document.path, line.number));
                }
            }
        }
    }
    complaints
}

/// An identifier exists if it occurs in a file that is not a document. The changelog also names removed ones.
fn identifiers_exist(files: &[File]) -> Vec<String> {
    let sources = files.iter().filter(|file| !file.path.ends_with(".md"));
    let texts = sources.flat_map(|file| [file.path.as_str(), file.text().unwrap_or_default()]);
    let known: BTreeSet<&str> = texts.flat_map(identifiers).collect();
    // A document may give only the start of a name, as in a family of metrics or a filter of tests.
    let is_known = |name: &str| known.range(name..).next().is_some_and(|found| found.starts_with(name));
    let mut complaints = Vec::new();
    for document in documents(files).filter(|document| document.path != "CHANGELOG.md") {
        for line in lines(document).into_iter().filter(|line| line.kind == Kind::Prose) {
            let names = line.text.split('`').skip(1).step_by(2).flat_map(identifiers);
            for name in names.filter(|name| !is_known(name) && !FOREIGN_NAMES.contains(name)) {
                complaints.push(format!("{}:{}: `{name}` does not exist", document.path, line.number));
            }
        }
    }
    complaints
}

/// The words in snake case, and the camel-case ones that start with a capital.
fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    let words = text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    let is_identifier = |word: &&[u8]| match word {
        [b'A'..=b'Z', b'a'..=b'z', rest @ ..] => rest.iter().any(u8::is_ascii_uppercase),
        [b'A'..=b'Z' | b'a'..=b'z', rest @ ..] => rest.contains(&b'_'),
        _ => false,
    };
    words.filter(is_identifier).filter_map(|word| std::str::from_utf8(word).ok())
}

fn links_resolve(files: &[File]) -> Vec<String> {
    let known = known_paths(files);
    let mut complaints = Vec::new();
    for document in documents(files) {
        for line in lines(document).into_iter().filter(|line| line.kind == Kind::Prose) {
            for link in relative_links(line.text) {
                let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
                let target = resolve(&document.path, path).filter(|target| known.contains(target.as_str()));
                let fault = match target {
                    None => "no such file",
                    Some(target) if !anchor.is_empty() && !has_anchor(files, &target, anchor) => {
                        "no such heading"
                    }
                    Some(_) => continue,
                };
                complaints.push(format!("{}:{}: link to {link}: {fault}", document.path, line.number));
            }
        }
    }
    complaints
}

fn alert_links_resolve(files: &[File]) -> Vec<String> {
    let rules = files.iter().find(|file| file.path == ALERT_RULES).and_then(File::text).unwrap_or_default();
    let links: Vec<&str> = rules
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("runbook_url:"))
        .map(|link| link.trim().trim_matches('"'))
        .collect();
    if links.is_empty() {
        return vec![format!("{ALERT_RULES}: no rule has a runbook_url")];
    }
    let resolves =
        |link: &str| link.split_once('#').is_some_and(|(path, anchor)| has_anchor(files, path, anchor));
    let broken = links.into_iter().filter(|link| !resolves(link));
    broken.map(|link| format!("{ALERT_RULES}: link to {link}: no such heading")).collect()
}

fn documents(files: &[File]) -> impl Iterator<Item = &File> {
    files.iter().filter(|file| file.path.ends_with(".md"))
}

struct Line<'a> {
    number: usize,
    kind: Kind,
    text: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Prose,
    /// Inside a fenced code block.
    Code,
}

/// All lines except the fences of code blocks.
fn lines(document: &File) -> Vec<Line<'_>> {
    let mut kind = Kind::Prose;
    let mut lines = Vec::new();
    for (index, text) in document.text().unwrap_or_default().lines().enumerate() {
        if text.trim_start().starts_with("```") {
            kind = if kind == Kind::Prose { Kind::Code } else { Kind::Prose };
        } else {
            lines.push(Line { number: index + 1, kind, text });
        }
    }
    lines
}

/// Tracked files and all directories above them.
fn known_paths(files: &[File]) -> BTreeSet<&str> {
    let mut known = BTreeSet::new();
    for file in files {
        let ends = file.path.match_indices('/').map(|(end, _)| end);
        known.extend(ends.map(|end| &file.path[..end]));
        known.insert(file.path.as_str());
    }
    known
}

/// Distinguishes repository paths from types, commands, routes and media types. A path starts with one of our top-level
/// directories, or ends like a directory or a source file.
fn is_path(name: &str, known: &BTreeSet<&str>) -> bool {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    if !plain || name.starts_with('/') || name.starts_with("..") {
        return false;
    }
    let top = name.split('/').next().unwrap_or_default();
    let ours = name.contains('/') && known.contains(top);
    ours || name.ends_with('/') || [".rs", ".md", ".toml"].iter().any(|ending| name.ends_with(ending))
}

/// The targets of inline links and images, except for URLs and for text inside code spans.
fn relative_links(line: &str) -> Vec<String> {
    let prose: String = line.split('`').step_by(2).collect();
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// The repository path that `link` in `document` refers to, or `None` if it leaves the repository.
fn resolve(document: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(document.to_owned());
    }
    let mut components: Vec<&str> = document.split('/').collect();
    components.pop();
    for component in link.trim_end_matches('/').split('/') {
        match component {
            "." => {}
            ".." => _ = components.pop()?,
            name => components.push(name),
        }
    }
    Some(components.join("/"))
}

fn has_anchor(files: &[File], path: &str, anchor: &str) -> bool {
    documents(files)
        .filter(|document| document.path == path)
        .flat_map(lines)
        .filter(|line| line.kind == Kind::Prose && line.text.starts_with('#'))
        .any(|heading| anchor_of(heading.text) == anchor)
}

/// GitHub's anchor for a heading: lower case, without punctuation, and with hyphens for spaces.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|character| character.is_alphanumeric() || "-_".contains(*character)).collect()
}

#[test]
fn documents_name_only_paths_that_exist() {
    holds(named_paths_exist);
}

#[test]
fn a_missing_path_is_reported_in_any_document() {
    let complaints = |text: &str| {
        named_paths_exist(&[
            File::new("docs/design/page.md", text),
            File::new("cli/src/main.rs", ""),
            File::new("Cargo.toml", ""),
        ])
    };
    for missing in ["cli/src/gone.rs", "cli/gone", "gone.rs", "gone/", "gone.toml"] {
        assert_eq!(complaints(&format!("see `cli/src/main.rs` and `{missing}`")).len(), 1, "{missing}");
        let map = format!("```text\ncli/   the command\n{missing}   removed\n```\n");
        assert_eq!(complaints(&map), [format!("docs/design/page.md:3: `{missing}` does not exist")]);
    }
    assert!(
        complaints("`cli/`, `cli/src`, `Cargo.toml`, `/metrics`, `application/json`, `a::b`, `dwcp send`")
            .is_empty()
    );
}

#[test]
fn documents_name_only_identifiers_that_exist() {
    holds(identifiers_exist);
    let source = || File::new("a.rs", "struct LaneState { bytes_sent: u64 }");
    let complaints = |text: &str| identifiers_exist(&[File::new("page.md", text), source()]);
    assert_eq!(complaints("`LaneState::bytes_sent`, `bytes_*`, `dwcp send` and plain_text"), [""; 0]);
    assert_eq!(complaints("`LaneStatus` and `lane.bytes_lost`").len(), 2);
}

#[test]
fn relative_links_and_anchors_resolve() {
    holds(links_resolve);
}

#[test]
fn a_broken_link_or_anchor_is_reported() {
    let complaints = |text: &str| {
        links_resolve(&[
            File::new("docs/guide/page.md", &format!("# Own title\n{text}")),
            File::new("docs/other.md", "## Drain, stop and `restart`\n```sh\n# comment\n```\n"),
            File::new("README.md", ""),
        ])
    };
    for good in ["#own-title", "../other.md#drain-stop-and-restart", "../../README.md", "./page.md", "../"] {
        assert_eq!(complaints(&format!("[`text`]({good})")), [""; 0]);
    }
    for ignored in ["[a](https://example.net/gone)", "`[a](gone.md)`", "```\n[a](gone.md)\n```"] {
        assert_eq!(complaints(ignored), [""; 0]);
    }
    for (broken, fault) in [
        ("other.md", "no such file"),
        ("../../../README.md", "no such file"),
        ("#drain-stop-and-restart", "no such heading"),
        ("../other.md#own-title", "no such heading"),
        ("../other.md#comment", "no such heading"),
    ] {
        assert_eq!(
            complaints(&format!("[good](#own-title) and ![bad]({broken})")),
            [format!("docs/guide/page.md:2: link to {broken}: {fault}")]
        );
    }
}

#[test]
fn alert_rules_link_to_runbook_headings() {
    holds(alert_links_resolve);
    let complaints = |rules: &str| {
        alert_links_resolve(&[File::new(ALERT_RULES, rules), File::new("docs/runbook.md", "## DWCPDown\n")])
    };
    assert!(complaints("  runbook_url: docs/runbook.md#dwcpdown\n").is_empty());
    assert_eq!(complaints("  runbook_url: docs/runbook.md#dwcpgone\n").len(), 1);
    assert_eq!(complaints("").len(), 1);
}
