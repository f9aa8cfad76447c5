//! Runs shell scripts as hooks.
use std::fs;
use std::path::Path;

use dwcp_testkit::{TIMEOUT, process, until};

use super::*;

/// The script runs in `directory`.
fn hook(directory: &Path, script: &str) -> Hook {
    let text = format!("#!/bin/sh\ncd '{}'\n{script}\n", directory.display());
    fs::write(directory.join("text"), text).unwrap();
    // The child of another test could inherit a descriptor of this process, and the program would then be busy.
    let installed =
        std::process::Command::new("install").args(["text", "hook"]).current_dir(directory).status();
    assert!(installed.unwrap().success());
    Hook { program: Program::new(directory.join("hook"), TIMEOUT, &[]), export: "data".to_owned() }
}

#[tokio::test]
async fn a_failure_has_the_last_lines_of_the_error_output() {
    let directory = tempfile::tempdir().unwrap();
    let script = "seq -f 'frame %g' 20000 >&2; echo 'no column vat_rate' >&2; exit 1";
    let output = hook(directory.path(), script).run().await.unwrap_err().output;
    assert!(
        output.starts_with("frame 199") && output.ends_with("frame 20000\nno column vat_rate"),
        "{output}"
    );
}

#[tokio::test]
async fn a_cancelled_hook_loses_its_background_processes() {
    let directory = tempfile::tempdir().unwrap();
    let running = tokio::spawn(hook(directory.path(), "sleep 600 & echo $! > pid; wait").run());
    let file = directory.path().join("pid");
    let read_pid = move || fs::read_to_string(&file).ok()?.trim().parse::<u32>().ok();
    let pid = tokio::task::spawn_blocking(|| until("the hook has started", read_pid)).await.unwrap();
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    until("the background process has ended", || !process::is_running(pid));
}

#[tokio::test]
async fn a_hook_that_ends_keeps_its_background_processes() {
    let directory = tempfile::tempdir().unwrap();
    let script = "(while [ -e text ]; do sleep 0.05; done; touch survived) &";
    hook(directory.path(), script).run().await.unwrap();
    fs::remove_file(directory.path().join("text")).unwrap();
    until("the background process continues", || directory.path().join("survived").exists());
}
