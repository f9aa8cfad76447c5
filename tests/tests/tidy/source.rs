//! Rules for source files: the allowed locations of `unsafe`, module headers, file length and forbidden markers.
use crate::tidy::{File, holds, tokens};

const UNSAFE_PLACES: &[&str] = &["crates/base/sys/", "ebpf/", "crates/base/abi/src/bpf/"];
const LINES_MAX: usize = 900;
/// The markers are split, so that this file does not violate its own rule.
const UNFINISHED: [&str; 2] = [concat!("TO", "DO"), concat!("FIX", "ME")];
const WORKPLACE: &str = concat!("../", "shared");

fn no_unsafe_elsewhere(files: &[File]) -> Vec<String> {
    let elsewhere =
        |file: &&File| file.is_rust() && !UNSAFE_PLACES.iter().any(|place| file.path.starts_with(place));
    let mut complaints = Vec::new();
    for file in files.iter().filter(elsewhere) {
        let words = tokens::words(file.text().unwrap_or_default());
        for (line, _) in words.into_iter().filter(|(_, word)| *word == "unsafe") {
            complaints.push(format!("{}:{line}: unsafe belongs to {}", file.path, UNSAFE_PLACES.join(", ")));
        }
    }
    complaints
}

fn files_have_headers(files: &[File]) -> Vec<String> {
    let headerless = files.iter().filter(|file| file.is_rust() && !file.bytes.starts_with(b"//! "));
    headerless.map(|file| format!("{}:1: begins without `//! `: add a module header", file.path)).collect()
}

fn files_are_short(files: &[File]) -> Vec<String> {
    let lines = |file: &File| file.bytes.iter().filter(|&&byte| byte == b'\n').count();
    let long = files.iter().filter(|file| file.is_rust() && lines(file) > LINES_MAX);
    long.map(|file| format!("{}: {} lines, at most {LINES_MAX}", file.path, lines(file))).collect()
}

fn no_unfinished_markers(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files {
        for (number, line) in file.text().unwrap_or_default().lines().enumerate() {
            let mut words = line.split(|character: char| !character.is_alphanumeric() && character != '_');
            if let Some(word) = words.find(|word| UNFINISHED.contains(word)) {
                complaints.push(format!("{}:{}: {word}", file.path, number + 1));
            }
        }
    }
    complaints
}

/// Shipped code must not depend on a sibling directory that only some checkouts have.
fn only_tests_use_outside_paths(files: &[File]) -> Vec<String> {
    let may = |file: &File| file.path.split('/').any(|part| matches!(part, "tests" | "benches"));
    let violating =
        files.iter().filter(|file| !may(file) && file.text().unwrap_or_default().contains(WORKPLACE));
    violating
        .map(|file| format!("{}: names {WORKPLACE}, which only tests and benches may", file.path))
        .collect()
}

/// The simulator controls only what the member's core gets from its driver.
fn the_member_is_sans_io(files: &[File]) -> Vec<String> {
    const FORBIDDEN: [&str; 8] = [
        "::now()",
        ".elapsed()",
        "fs::",
        "thread::",
        "tokio::net",
        "tokio::spawn",
        "tokio::task",
        "tokio::time",
    ];
    let is_core =
        |file: &&File| file.path.starts_with("crates/fleet/member/src/") && !file.path.ends_with("/tests.rs");
    let mut complaints = Vec::new();
    for file in files.iter().filter(is_core) {
        let code = file.text().unwrap_or_default().lines().take_while(|line| *line != "mod tests {");
        for (number, line) in code.enumerate() {
            if let Some(call) = FORBIDDEN.iter().find(|call| line.contains(*call)) {
                complaints.push(format!("{}:{}: `{call}` belongs to the driver", file.path, number + 1));
            }
        }
    }
    complaints
}

#[test]
fn the_member_uses_no_clock_thread_or_file() {
    holds(the_member_is_sans_io);
    let check = |code| the_member_is_sans_io(&[File::new("crates/fleet/member/src/a.rs", code)]);
    assert_eq!(check("let start = Instant::now();").len(), 1);
    assert!(check("let start = fleet.now();\nmod tests {\nInstant::now()").is_empty());
}

#[test]
fn unsafe_is_only_in_allowed_directories() {
    holds(no_unsafe_elsewhere);
    let code = "//! x\nfn a() {\n    unsafe { b() }\n}\n";
    assert_eq!(no_unsafe_elsewhere(&[File::new("dataplane/src/a.rs", code)]).len(), 1);
    assert_eq!(no_unsafe_elsewhere(&[File::new("crates/base/abi/src/wire/a.rs", code)]).len(), 1);
    assert!(no_unsafe_elsewhere(&[File::new("crates/base/sys/src/a.rs", code)]).is_empty());
    assert!(no_unsafe_elsewhere(&[File::new("cli/src/a.rs", "//! no unsafe\n// unsafe\n")]).is_empty());
}

#[test]
fn every_file_has_a_header() {
    holds(files_have_headers);
    assert_eq!(files_have_headers(&[File::new("a.rs", "use b;\n"), File::new("b.rs", "\n//! x\n")]).len(), 2);
    assert!(files_have_headers(&[File::new("a.rs", "//! A.\n"), File::new("a.md", "b")]).is_empty());
}

#[test]
fn no_file_is_too_long() {
    holds(files_are_short);
    assert_eq!(files_are_short(&[File::new("a.rs", &"\n".repeat(LINES_MAX + 1))]).len(), 1);
    assert!(files_are_short(&[File::new("a.rs", &"\n".repeat(LINES_MAX))]).is_empty());
}

#[test]
fn nothing_is_unfinished() {
    holds(no_unfinished_markers);
    for word in UNFINISHED {
        assert_eq!(no_unfinished_markers(&[File::new("a.md", &format!("ok\n {word}: b\n"))]).len(), 1);
        assert!(no_unfinished_markers(&[File::new("a.md", &format!("MY_{word}S"))]).is_empty());
    }
}

#[test]
fn shipped_files_use_no_outside_paths() {
    holds(only_tests_use_outside_paths);
    assert_eq!(only_tests_use_outside_paths(&[File::new("README.md", WORKPLACE)]).len(), 1);
    assert!(only_tests_use_outside_paths(&[File::new("hde/tests/data.rs", WORKPLACE)]).is_empty());
}
