//! Checks every row and command of `docs/guide/filters.md` against `dwcp sync`, and against rsync.
use std::fs;
use std::process::Command;

use dwcp_testkit::{Host, OutputInTime as _, Permits};
use tempfile::TempDir;

use crate::recipes::container::PATH;
use crate::recipes::page::{blocks, code_spans, rows, section};
use crate::recipes::{is_installed, read};

#[test]
fn dwcp_does_what_the_guide_says() {
    let _permits = Permits::take(2);
    check_guide("dwcp sync");
}

#[test]
fn rsync_does_what_the_guide_says() {
    if is_installed("rsync") {
        check_guide("rsync");
    }
}

fn check_guide(program: &str) {
    let page = read("docs/guide/filters.md").replace("dwcp sync", program);
    let sync = |options: &str| format!("{program} -a {options} src/ dst/");
    for row in rows(section(&page, "Patterns")) {
        let option = format!("--exclude='{}'", code_spans(row[0])[0]);
        check(&sync(&option), "src", &code_spans(row[3]), &code_spans(row[2]));
    }
    for row in rows(section(&page, "Combine rules")) {
        check(&sync(code_spans(row[0])[0]), "src", &code_spans(row[1]), &code_spans(row[2]));
    }
    for row in rows(section(&page, "Rules and deletion")) {
        check(&sync(code_spans(row[0])[0]), "dst", &code_spans(row[2]), &code_spans(row[1]));
    }
    let commands: Vec<&str> = blocks(&page).collect();
    let [dry_run, rule_file] = commands[..] else { panic!("a block has no test: {commands:?}") };
    check(dry_run, "src", &[], &["a.txt"]);
    check(&dry_run.replace("--dry-run", ""), "src", &["a.txt"], &["a.tmp", "cache/a"]);
    check(rule_file, "src", &["audit.log", "a.txt"], &["a.log"]);
}

/// Creates the files of both lists in the directory `side`, runs the script, and checks which of them `dst` has.
fn check(script: &str, side: &str, present: &[&str], absent: &[&str]) {
    let directory = TempDir::new().unwrap();
    let root = directory.path();
    fs::create_dir(root.join("src")).unwrap();
    let mut names = [present, absent].concat();
    assert!(!names.is_empty(), "{script} has no example");
    for name in &names {
        let path = root.join(side).join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }
    let mut shell = Command::new("sh");
    shell.env_clear().env("PATH", format!("{}:{PATH}", Host::default().programs.display()));
    let output = shell.args(["-ec", script]).current_dir(root).output_in_time();
    assert!(output.status.success(), "{script}: {output:?}");
    names.retain(|name| root.join("dst").join(name).exists());
    assert_eq!(names, present, "{script}");
}
